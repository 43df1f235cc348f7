//! Selects the one backup that a reference means.

use super::lookup::{Catalogue, Found, catalogue, live_source};
use super::reference::Selector;
use backup_protocol::BackupContent;
use pool_state::PoolState;
use poold_core::status::{ambiguous, detailed};
use poold_host::backup::Targets;
use std::collections::{BTreeMap, BTreeSet};
use tonic::{Code, Status};

/// Finds one backup. An older one never silently stands in for one that can't be read.
pub(super) async fn backup(targets: &Targets, text: &str, on: &str) -> Result<Found, Status> {
    let (source, selector) = Selector::parse(text)?;
    let Catalogue { mut backups, problems, .. } = catalogue(targets, source, on).await?;
    backups.retain(|it| selector.matches(it.backup.id, it.backup.description.created_ms));
    let state = targets.context.consensus.local();
    let means_own_object = on.is_empty() && live_source(&state, source).is_ok();
    Matches { text, selector, backups: &backups, means_own_object }.check(&state)?;
    let best = backups.into_iter().next();
    let (object, list) =
        (format!("backup {text}"), format!("`poolctl backup list {source}` shows the backups"));
    match (best, problems.first()) {
        (Some(best), None) => Ok(best),
        (Some(best), Some(_)) if matches!(selector, Selector::Id(_)) => Ok(best),
        (None, None) => {
            Err(detailed(Code::NotFound, "BACKUP_NOT_FOUND", &object, &list, "there is no such backup"))
        }
        (best, Some(problem)) => {
            let remedy = best.map_or(list, |best| {
                format!("the newest one that can be read is {source}@{}", best.backup.id)
            });
            Err(detailed(Code::FailedPrecondition, "BACKUP_LIST_INCOMPLETE", &object, &remedy, problem))
        }
    }
}

/// A reference to a backup, and the backups that it fits, newest first.
struct Matches<'a> {
    text: &'a str,
    selector: Selector<'a>,
    backups: &'a [Found],
    /// Whether the name is that of an object in this pool, and no target was named.
    means_own_object: bool,
}

impl Matches<'_> {
    /// Refuses the reference if the newest of its backups may not be the one that the user means.
    fn check(&self, state: &PoolState) -> Result<(), Status> {
        let object = format!("backup {}", self.text);
        if matches!(self.selector, Selector::Id(_)) {
            // The copies of a backup on other targets have its ID.
            let ids: BTreeSet<_> = self.backups.iter().map(|found| found.backup.id).collect();
            if ids.len() <= 1 {
                return Ok(());
            }
            return Err(ambiguous(&object, "several IDs begin so", self.backups.iter().map(exact_reference)));
        }
        // If this pool's object has the newest backup, both readings of the name select that one.
        let is_own = |found: &Found| state.other_pool_of(&found.repository).is_none();
        if self.means_own_object && self.backups.first().is_some_and(is_own) {
            return Ok(());
        }
        // The map keeps the last entry of each pool, which is its newest backup.
        let newest: BTreeMap<_, _> =
            self.backups.iter().rev().map(|found| (state.other_pool_of(&found.repository), found)).collect();
        let cause = match newest.keys().collect::<Vec<_>>()[..] {
            [Some(_)] if self.means_own_object => {
                "this pool has an object of that name, but the backups are another pool's"
            }
            [] | [_] => return Ok(()),
            _ => "objects of that name were backed up by several pools",
        };
        let candidates = newest.iter().map(|(other_pool, found)| {
            let pool = if other_pool.is_some() { "another" } else { "this" };
            let target = state.backup_target_name(found.repository.key.target);
            format!("{} (from {pool} pool, on target {target})", exact_reference(found))
        });
        Err(ambiguous(&object, cause, candidates))
    }
}

/// Returns the reference that means only this backup.
fn exact_reference(found: &Found) -> String {
    let (repository, id) = (&found.repository, found.backup.id);
    match &found.disk {
        Some(disk) => format!("{}/{}@{id}", repository.key.path, disk.folder),
        None if repository.content == BackupContent::Pool => format!("pool/@{id}"),
        None => format!("{}/{}@{id}", repository.content.as_str(), repository.name),
    }
}
