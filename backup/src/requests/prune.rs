//! Frees the space of blobs that no backup uses.
//!
//! ```text
//!  in use ── unused, or its used blobs were copied ──▶ marked ── still unused after the grace period ──▶ removed
//!     ▲────────────── a backup needs it ─────────────────┘
//! ```
//! A marked pack stays in the index files, so a backup that one listing omitted, or that a stale process completed
//! late, can still be restored. New backups don't refer to marked packs. Space is freed before any is taken for
//! copies, since the target may be full.

use super::usage::{Health, Usage};
use crate::error::{Error, Result};
use crate::format::{Blob, Handle, Id, pack};
use crate::repository::{FileKind, Index, Marks, Pack, Packer, Repository, now_ms, repair};
use backup_protocol::{BackupId, Reply};
use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};

/// Unused data that may remain in partly used packs, relative to the used data.
const WASTE_PERCENT_MAX: u64 = 5;

/// The packs that are needed, each with the blobs for which it is. Every used blob is assigned to one pack.
type Needed = HashMap<Id, Vec<Blob>>;

pub fn prune(repository: &Repository, expected: &[BackupId], grace_ms: u64) -> Result<Reply> {
    let snapshots = repository.ids(FileKind::Snapshot)?;
    if let Some(absent) = expected.iter().find(|backup| !snapshots.iter().any(|id| id.backup() == **backup)) {
        return Err(Error::ExpectedBackup(*absent));
    }
    let mut index = Index::load(repository, &repository.inventory()?)?;
    repair::examine(repository, &mut index, |_| false)?;
    let usage = Usage::of(repository, &index, &snapshots)?;
    if let Some((backup, _)) = usage.damaged.iter().find(|(_, health)| *health == Health::Unreadable) {
        return Err(Error::UnreadableBackup(*backup));
    }
    let now_ms = now_ms();
    let old_marks = repository.marks()?;
    let marked_ms = |pack: &Pack| old_marks.get(&pack.id).map(|ms| now_ms.min(*ms));
    let is_due = |pack: &Pack| marked_ms(pack).is_some_and(|ms| now_ms - ms >= grace_ms);
    examine_replacements(repository, &mut index, &usage.blobs, is_due)?;

    let needed = assign(&index, &usage.blobs, |pack| (is_due(pack), marked_ms(pack).is_some()));
    // While data is missing, a damaged pack may be the last trace of it.
    let is_complete = usage.blobs.iter().all(|blob| index.has(*blob));
    let (due, waiting): (Vec<_>, Vec<_>) = (index.packs().iter())
        .filter(|pack| {
            pack.listed_bytes.is_some() && !needed.contains_key(&pack.id) && (pack.is_sound() || is_complete)
        })
        .partition(|pack| is_due(pack));
    if repository.ids(FileKind::Snapshot)? != snapshots {
        return Err(Error::BackupsChanged);
    }
    if !due.is_empty() {
        remove(repository, &index, &needed, &due)?;
    }

    let mut marks: Marks = waiting.iter().map(|pack| (pack.id, marked_ms(pack).unwrap_or(now_ms))).collect();
    if marks != old_marks {
        repository.write_marks(&marks)?;
    }
    let wasteful = wasteful(&index, &needed);
    if !wasteful.is_empty() {
        repack(repository, &wasteful, &needed)?;
        marks.extend(wasteful.iter().map(|pack| (pack.id, now_ms)));
        repository.write_marks(&marks)?;
    }
    if due.is_empty() {
        reindex(repository, &index, &needed, &[])?;
    }
    if snapshots.is_empty() {
        repository.remove_if_empty()?;
    }
    Ok(Reply::Pruned { stored_bytes: repository.inventory()?.total_bytes() })
}

/// Reads the packs with the other copies of the used blobs that are about to lose one copy.
fn examine_replacements(
    repository: &Repository,
    index: &mut Index,
    used: &HashSet<Handle>,
    is_due: impl Fn(&Pack) -> bool,
) -> Result<()> {
    let mut replacements = HashSet::new();
    for pack in index.packs().iter().filter(|pack| is_due(pack)) {
        let handles = pack.blobs.iter().map(Blob::handle).filter(|handle| used.contains(handle));
        replacements.extend(
            handles
                .flat_map(|handle| index.find(handle))
                .map(|(copy, _)| copy.id)
                .filter(|id| *id != pack.id),
        );
    }
    repair::examine(repository, index, |pack| replacements.contains(&pack.id))
}

fn stored_bytes<'a>(blobs: impl IntoIterator<Item = &'a Blob>) -> u64 {
    blobs.into_iter().map(|blob| u64::from(blob.length)).sum()
}

/// Prefers packs that are sound, then those of the lowest `rank`, then those with the least unused data.
fn assign<R: Ord>(index: &Index, used: &HashSet<Handle>, rank: impl Fn(&Pack) -> R) -> Needed {
    let mut packs: Vec<_> = index.packs().iter().collect();
    packs.sort_by_cached_key(|pack| {
        (
            !pack.is_sound(),
            rank(pack),
            stored_bytes(pack.blobs.iter().filter(|blob| !used.contains(&blob.handle()))),
        )
    });
    let mut unassigned = used.clone();
    let claim = |pack: &Pack| {
        let blobs: Vec<_> =
            pack.blobs.iter().filter(|blob| unassigned.remove(&blob.handle())).copied().collect();
        (!blobs.is_empty()).then_some((pack.id, blobs))
    };
    packs.into_iter().filter_map(claim).collect()
}

/// Removes packs. restic expects them to leave the index first, but a full target allows only the opposite order.
fn remove(repository: &Repository, index: &Index, needed: &Needed, due: &[&Pack]) -> Result<()> {
    let remove_packs = || due.iter().try_for_each(|pack| repository.remove(&pack.name()));
    match reindex(repository, index, needed, due) {
        Err(Error::Store(_)) => remove_packs().and_then(|()| reindex(repository, index, needed, due)),
        other => other.and_then(|()| remove_packs()),
    }
}

/// Merges the index files, without the packs that are due or damaged.
fn reindex(repository: &Repository, index: &Index, needed: &Needed, due: &[&Pack]) -> Result<()> {
    let due_ids: HashSet<_> = due.iter().map(|pack| pack.id).collect();
    let kept = index.packs().iter().filter(|pack| pack.is_sound() && !due_ids.contains(&pack.id));
    let damaged: Vec<_> =
        index.packs().iter().filter(|pack| !pack.is_sound() && needed.contains_key(&pack.id)).collect();
    repack(repository, &damaged, needed)?;
    repair::replace_index(repository, index, kept)
}

/// Selects the packs with the largest share of unused data, until the rest is tolerable.
fn wasteful<'a>(index: &'a Index, needed: &Needed) -> Vec<&'a Pack> {
    let waste = |pack: &Pack| stored_bytes(&pack.blobs) - stored_bytes(&needed[&pack.id]);
    let mut packs: Vec<_> =
        index.packs().iter().filter(|pack| pack.is_sound() && needed.contains_key(&pack.id)).collect();
    packs.sort_by_cached_key(|pack| Reverse((waste(pack) * 1000).div_ceil(pack::size(&pack.blobs))));
    let tolerated = stored_bytes(needed.values().flatten()) * WASTE_PERCENT_MAX / 100;
    let mut remaining: u64 = packs.iter().map(|pack| waste(pack)).sum();
    packs.retain(|pack| {
        let is_selected = remaining > tolerated;
        remaining -= waste(pack);
        is_selected
    });
    packs
}

/// Copies the needed blobs of these packs into new ones.
fn repack(repository: &Repository, packs: &[&Pack], needed: &Needed) -> Result<()> {
    repository.daemon.begin(stored_bytes(packs.iter().flat_map(|pack| &needed[&pack.id])))?;
    let packer = Packer::new(repository);
    for pack in packs {
        packer.copy(pack, &needed[&pack.id])?;
        repository.daemon.advance(stored_bytes(&needed[&pack.id]))?;
    }
    packer.finish().map(drop)
}
