//! Lists, pins and forgets backups. None of this needs the index.

use crate::error::{Error, Result, unless_damaged};
use crate::format::Id;
use crate::layout::Summary;
use crate::parallel::{READERS, read_ahead};
use crate::repository::{FileKind, Repository};
use backup_protocol::{BackupId, Listed, Listing, Reply};
use std::cmp::Reverse;

/// The folder with a file for each pinned backup, which restic ignores.
const PINS_FOLDER: &str = "pins";

fn pin_file(backup: BackupId) -> String {
    format!("{PINS_FOLDER}/{backup}")
}

pub fn list(repository: &Repository) -> Result<Reply> {
    let pins = repository.list(PINS_FOLDER)?;
    let mut listing = Listing::default();
    let read = |id: &Id| unless_damaged(repository.read_document(FileKind::Snapshot, *id));
    read_ahead(READERS, &repository.ids(FileKind::Snapshot)?, read, |id, snapshot| {
        let pinned = pins.size(&pin_file(id.backup())).is_some();
        match snapshot.as_ref().and_then(Summary::of) {
            Some(summary) => listing.backups.push(Listed { pinned, ..summary.into_listed(id.backup()) }),
            None => listing.unreadable.push(id.backup()),
        }
        Ok(())
    })?;
    if !listing.unreadable.is_empty() {
        // Another process may have forgotten them meanwhile.
        let remaining = repository.ids(FileKind::Snapshot)?;
        listing.unreadable.retain(|backup| remaining.iter().any(|id| id.backup() == *backup));
    }
    listing
        .backups
        .sort_by_key(|backup| Reverse((backup.description.sequence, backup.description.created_ms)));
    Ok(Reply::Listing(listing))
}

pub fn pin(repository: &Repository, backup: BackupId) -> Result<Reply> {
    if !repository.ids(FileKind::Snapshot)?.iter().any(|id| id.backup() == backup) {
        return Err(Error::NoBackup(backup));
    }
    repository.write(&pin_file(backup), b"pinned\n".to_vec())?;
    Ok(Reply::Empty)
}

pub fn unpin(repository: &Repository, backup: BackupId) -> Result<Reply> {
    remove_and_check(repository, &pin_file(backup))?;
    Ok(Reply::Empty)
}

pub fn forget(repository: &Repository, backups: &[BackupId]) -> Result<Reply> {
    let mut ids = repository.ids(FileKind::Snapshot)?;
    ids.retain(|id| backups.contains(&id.backup()));
    let pins = repository.list(PINS_FOLDER)?;
    for id in &ids {
        let pin = pin_file(id.backup());
        if pins.size(&pin).is_some() || repository.exists(&pin)? {
            return Err(Error::Pinned(id.backup()));
        }
    }
    ids.into_iter().try_for_each(|id| remove_and_check(repository, &FileKind::Snapshot.name(id)))?;
    Ok(Reply::Empty)
}

fn remove_and_check(repository: &Repository, name: &str) -> Result<()> {
    repository.remove(name)?;
    if repository.exists(name)? { Err(Error::NotStored { path: repository.path(name) }) } else { Ok(()) }
}
