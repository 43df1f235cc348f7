//! Finds damage and the backups that it affects, and keeps it from spreading to later backups.

use super::usage::Usage;
use crate::error::{Error, Result};
use crate::format::BlobKind;
use crate::repository::{FileKind, Index, Pack, Repository, repair};
use backup_protocol::{BackupId, Failure, FailureKind, Reply, Verified};

/// Number of damaged backups that the sentence on the damage names.
const NAMED_BACKUPS_MAX: usize = 5;

/// One of `count` disjoint sets of packs.
#[derive(Clone, Copy)]
pub struct Slice {
    pub number: u32,
    pub count: u32,
}

impl Slice {
    /// Packs of trees are in every slice, since checking the structure reads them anyway.
    fn contains(self, pack: &Pack) -> bool {
        pack.id.prefix() % u64::from(self.count) == u64::from(self.number)
            || pack.blobs.iter().any(|blob| blob.kind == BlobKind::Tree)
    }
}

pub fn verify(repository: &Repository, slice: Slice) -> Result<Reply> {
    if slice.number >= slice.count {
        return Err(Error::invalid(format!("there is no slice {} of {}", slice.number, slice.count)));
    }
    // Snapshots are listed first, so that the packs of one that is being added can't seem to be missing.
    let snapshots = repository.ids(FileKind::Snapshot)?;
    let inventory = repository.inventory()?;
    let key_lost = inventory.has_data() && !repository.is_initialized()?;
    let mut index = Index::load(repository, &inventory)?;
    let examined = repair::examine(repository, &mut index, |pack| slice.contains(pack));
    if let Err(Error::UnreadablePacks { packs, .. }) = &examined
        && let Err(error) = repository.avoid_packs(packs)
    {
        eprintln!("can't mark the unreadable packs: {error}");
    }
    examined?;
    let damaged: Vec<_> =
        Usage::of(repository, &index, &snapshots)?.damaged.iter().map(|(id, _)| *id).collect();
    let damaged_packs = index.packs().iter().filter(|pack| pack.indexed && !pack.is_sound()).count();
    let problem = describe(damaged_packs + index.damaged_files + usize::from(key_lost), &damaged);
    let repaired = match repository.target.check_owned().map_err(Failure::from) {
        Err(failure) if failure.kind == FailureKind::NotOwner => Ok(()),
        Err(failure) => return Err(Error::Reported(failure)),
        Ok(()) if key_lost => {
            repository.write_key_and_config(&inventory).and_then(|()| repair::repair(repository, &index))
        }
        Ok(()) => repair::repair(repository, &index),
    };
    match repaired {
        Ok(()) => Ok(Reply::Verified(Verified {
            damaged,
            problem,
            stored_bytes: repository.inventory()?.total_bytes(),
        })),
        Err(error) if problem.is_empty() => Err(error),
        Err(error) => Err(Error::Unrepaired { problem, source: error.into() }),
    }
}

fn describe(damaged_files: usize, backups: &[BackupId]) -> String {
    let names: Vec<_> = backups.iter().take(NAMED_BACKUPS_MAX).map(BackupId::to_string).collect();
    let names = names.join(", ");
    let effect = match backups.len() {
        0 if damaged_files == 0 => return String::new(),
        0 => "no backup is affected".into(),
        1 => format!("backup {names} can't be restored completely"),
        2..=NAMED_BACKUPS_MAX => format!("backups {names} can't be restored completely"),
        count => format!("{count} backups can't be restored completely, including {names}"),
    };
    match damaged_files {
        0 => effect,
        1 => format!("1 file was missing or corrupt; {effect}"),
        count => format!("{count} files were missing or corrupt; {effect}"),
    }
}
