//! Lists, pins and forgets backups.

use crate::error::{Error, Result, unless_damaged};
use crate::format::Id;
use crate::layout::{Root, Summary};
use crate::parallel::{READERS, read_ahead};
use crate::repository::{FileKind, Index, Repository};
use backup_protocol::{BackupId, Description, Listed, Listing, Reply};
use std::cmp::Reverse;

/// The folder with a file for each pinned backup, which restic ignores.
const PINS_FOLDER: &str = "pins";

fn pin_file(backup: BackupId) -> String {
    format!("{PINS_FOLDER}/{backup}")
}

pub fn list(repository: &Repository) -> Result<Reply> {
    let pins = repository.list(PINS_FOLDER)?;
    let (mut listing, mut rewritten) = (Listing::default(), Vec::new());
    let read = |id: &Id| unless_damaged(repository.read_document(FileKind::Snapshot, *id));
    read_ahead(READERS, &repository.ids(FileKind::Snapshot)?, read, |id, snapshot| {
        let pinned = pins.size(&pin_file(id.backup())).is_some();
        match snapshot.as_ref().and_then(Summary::of) {
            Some(summary) => listing.backups.push(Listed { pinned, ..summary.into_listed(id.backup()) }),
            None => match snapshot.filter(|it| it.poold.is_null()) {
                Some(snapshot) => rewritten.push((id.backup(), snapshot.tree, pinned)),
                None => listing.unreadable.push(id.backup()),
            },
        }
        Ok(())
    })?;
    if !rewritten.is_empty() {
        let index = Index::load(repository, &repository.inventory()?)?;
        for (id, tree, pinned) in rewritten {
            let Some(root) = unless_damaged(Root::read(repository, &index, tree))? else {
                listing.unreadable.push(id);
                continue;
            };
            // restic has given the backup a new ID, which has lost any pin, so no retention applies to it.
            let description = Description { plan: String::new(), ..root.manifest.description };
            listing.backups.push(Listed { id, description, read_bytes: 0, added_bytes: 0, pinned });
        }
    }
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
