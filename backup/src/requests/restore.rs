//! Reads a backup's manifest and parts. Nothing is written, so this works on a read-only target.

use crate::error::{Error, Result, unless_damaged};
use crate::format::{BlobKind, Id};
use crate::layout::{CHUNK_BYTES, GROUP_PIECES, Manifest, Piece, Root, contains};
use crate::parallel::{READERS, read_ahead};
use crate::repository::Repository;
use backup_protocol::{BackupId, DIGEST_BYTES, Event, PIECE_BYTES, ReadOptions, Reply};

pub fn manifest(repository: &Repository, backup: BackupId) -> Result<Reply> {
    let Manifest { description, settings, .. } = Root::open(repository, backup)?.0.manifest;
    Ok(Reply::Manifest { description, settings })
}

pub fn restore(
    repository: &Repository,
    backup: BackupId,
    folder: &str,
    options: &ReadOptions,
) -> Result<Reply> {
    let ((root, index), daemon) = (Root::open(repository, backup)?, &repository.daemon);
    let (mut pieces, lost_groups) = match options.skip_damaged {
        true => root.remaining_pieces(repository, &index, folder)?,
        false => (root.complete_pieces(repository, &index, folder)?, Vec::new()),
    };
    let size_bytes = root.part(folder)?.size_bytes;
    let report = |start: u64, bytes: u64| {
        daemon.send(&Event::Lost(start..size_bytes.min(start + bytes)), &[]).map_err(Error::Daemon)
    };
    let group_bytes = u64::from(GROUP_PIECES) * PIECE_BYTES;
    lost_groups.into_iter().try_for_each(|group| report(u64::from(group) * group_bytes, group_bytes))?;
    pieces.retain(|number, _| options.pieces.as_ref().is_none_or(|wanted| contains(wanted, *number)));
    let pieces = Vec::from_iter(pieces);
    daemon.begin(pieces.iter().map(|(_, piece)| piece.size_bytes).sum())?;
    let read = |(number, piece): &(u32, Piece)| match piece.read(repository, &index) {
        Err(Error::Damaged { .. }) if options.skip_damaged => {
            let mut data = vec![0; piece.size_bytes as usize];
            let offsets = (u64::from(*number) * PIECE_BYTES..).step_by(CHUNK_BYTES);
            for ((id, out), offset) in piece.chunks.iter().zip(data.chunks_mut(CHUNK_BYTES)).zip(offsets) {
                match unless_damaged(index.read(repository, (BlobKind::Data, *id)))? {
                    Some(chunk) if chunk.len() == out.len() => out.copy_from_slice(&chunk),
                    _ => {
                        // On a share that has been unmounted, every file seems to be lost.
                        repository.target.check_readable()?;
                        report(offset, out.len() as u64)?;
                    }
                }
            }
            Ok(data)
        }
        other => other,
    };
    read_ahead(READERS, &pieces, read, |(number, piece), data| {
        daemon
            .send(&Event::Data { offset: u64::from(*number) * PIECE_BYTES }, &data)
            .map_err(Error::Daemon)?;
        daemon.advance(piece.size_bytes)
    })?;
    Ok(Reply::Empty)
}

/// A chunk's ID is the hash of its plain text, so equal pieces have equal digests on all targets.
pub fn digests(repository: &Repository, backup: BackupId, folder: &str) -> Result<Reply> {
    let (root, index) = Root::open(repository, backup)?;
    let mut all = Vec::new();
    for (number, piece) in root.pieces(repository, &index, folder)? {
        let ids: Vec<u8> = piece.chunks.iter().flat_map(|id| id.0).collect();
        all.extend(number.to_le_bytes().into_iter().chain(Id::of(&ids).0).take(DIGEST_BYTES));
    }
    for (offset, data) in (0..).step_by(CHUNK_BYTES).zip(all.chunks(CHUNK_BYTES)) {
        repository.daemon.send(&Event::Data { offset }, data).map_err(Error::Daemon)?;
    }
    Ok(Reply::Empty)
}
