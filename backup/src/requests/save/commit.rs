//! The guard, which writes a backup's snapshot file only if the target has everything that it refers to.

use super::plan::numbers;
use crate::error::{Error, Result};
use crate::format::{Id, SnapshotFile};
use crate::layout::{Root, Summary};
use crate::repository::{FileKind, Index, Repository};
use backup_protocol::{BackupId, NewBackup};
use jiff::Timestamp;

/// Returns the backup's ID and the size of the repository.
pub fn commit(
    repository: &Repository,
    backup: &NewBackup,
    tree: Id,
    summary: &Summary,
) -> Result<(BackupId, u64)> {
    let index = Index::load(repository, &repository.inventory()?)?.into_reusable(repository)?;
    check_complete(repository, &index, backup, tree).map_err(|error| match error {
        Error::Damaged { .. } => Error::Incomplete(error.into()),
        other => other,
    })?;
    let created =
        i64::try_from(backup.description.created_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    let file = repository.key.seal_document(&SnapshotFile {
        time: created.unwrap_or_default().to_string(),
        tree,
        paths: vec!["/".into()],
        hostname: backup.description.name.clone(),
        poold: serde_json::json!(summary),
    });
    let id = Id::of(&file);
    let name = FileKind::Snapshot.name(id);
    let result = repository.write(&name, file).and_then(|()| check_listed(repository, &index, &name));
    // A corrupt snapshot file would block pruning.
    if result.is_err()
        && let Err(error) = repository.remove(&name)
    {
        eprintln!("can't remove the snapshot file of the failed backup: {error}");
    }
    Ok((id.backup(), result?))
}

/// Reads the backup's structure as a restore would, and compares it with the request.
fn check_complete(repository: &Repository, index: &Index, backup: &NewBackup, tree: Id) -> Result<()> {
    let root = Root::read(repository, index, tree)?;
    for (part, listed) in backup.description.parts.iter().zip(&backup.pieces) {
        if !root.complete_pieces(repository, index, &part.folder)?.into_keys().eq(numbers(&listed.written)) {
            return Err(Error::damaged(format!("a piece of {}", part.folder)));
        }
    }
    Ok(())
}

/// Checks that the snapshot can be found, and that no pack has gone while this process may have been stopped.
fn check_listed(repository: &Repository, index: &Index, snapshot: &str) -> Result<u64> {
    let inventory = repository.inventory()?;
    if inventory.size(snapshot).is_none() {
        return Err(Error::WrongListing { path: repository.path(snapshot) });
    }
    match index.packs().iter().find(|pack| inventory.size(&pack.name()) != pack.listed_bytes) {
        Some(pack) => Err(Error::Incomplete(Error::damaged(repository.path(&pack.name())).into())),
        None => Ok(inventory.total_bytes()),
    }
}
