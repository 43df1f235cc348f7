//! Reads a backup's manifest and parts. Nothing is written, so this works on a read-only target.

use crate::error::{Error, Result};
use crate::layout::{Manifest, Piece, Root};
use crate::parallel::{READERS, read_ahead};
use crate::repository::Repository;
use backup_protocol::{BackupId, Event, PIECE_BYTES, Reply};

pub fn manifest(repository: &Repository, backup: BackupId) -> Result<Reply> {
    let Manifest { description, settings, .. } = Root::open(repository, backup)?.0.manifest;
    Ok(Reply::Manifest { description, settings })
}

pub fn restore(repository: &Repository, backup: BackupId, folder: &str) -> Result<Reply> {
    let (root, index) = Root::open(repository, backup)?;
    let pieces = Vec::from_iter(root.complete_pieces(repository, &index, folder)?);
    let daemon = &repository.daemon;
    daemon.begin(pieces.iter().map(|(_, piece)| piece.size_bytes).sum())?;
    let read = |(_, piece): &(u32, Piece)| piece.read(repository, &index);
    read_ahead(READERS, &pieces, read, |(number, piece), data| {
        daemon
            .send(&Event::Data { offset: u64::from(*number) * PIECE_BYTES }, &data)
            .map_err(Error::Daemon)?;
        daemon.advance(piece.size_bytes)
    })?;
    Ok(Reply::Empty)
}
