//! Stores a backup: plans which pieces to request, packs them and their trees, and commits the snapshot.

mod commit;
mod plan;
mod writer;

use crate::error::{Error, Result, unless_damaged};
use crate::format::Node;
use crate::layout::{self, FORMAT, Manifest, Root, Summary};
use crate::repository::{Index, Repository, repair};
use backup_protocol::{BackupId, NewBackup, Reply, Saved};
use plan::PartPlan;
use std::collections::{BTreeMap, HashSet};
use writer::Writer;

pub fn save(repository: &Repository, backup: &NewBackup) -> Result<Reply> {
    plan::validate(backup)?;
    let index = prepare(repository, backup)?;
    let plans = plan_parts(repository, &index, backup)?;
    let read_bytes = plans.iter().map(PartPlan::wanted_bytes).sum();
    repository.daemon.begin(read_bytes)?;

    let writer = Writer::new(repository, index);
    let (mut folders, mut counts, mut unlisted_changes) = (Vec::new(), BTreeMap::new(), 0);
    for (position, mut plan) in plans.into_iter().enumerate() {
        plan.pieces.append(&mut writer.fetch(position, plan.part, &plan.wanted)?);
        unlisted_changes += plan.unlisted_changes();
        counts.insert(plan.part.folder.clone(), plan.pieces.len());
        folders.push(Node::folder(plan.part.folder.clone(), writer.part_tree(plan.pieces)?));
    }
    let (description, settings) = (backup.description.clone(), backup.settings.clone());
    let manifest = Manifest { format: FORMAT, description, settings, pieces: counts };
    let tree = writer.root_tree(folders, &manifest)?;
    let added_bytes = writer.finish()?;

    let summary = Summary { format: FORMAT, description: manifest.description, read_bytes, added_bytes };
    let (id, stored_bytes) = commit::commit(repository, backup, tree, &summary)?;
    Ok(Reply::Saved(Saved { backup: summary.into_listed(id), stored_bytes, unlisted_changes }))
}

/// Creates the repository or takes in the packs of failed attempts, and returns the blobs that need not be sent.
/// A full run that a user requests also reads all packs, so that it can't inherit corruption.
fn prepare(repository: &Repository, backup: &NewBackup) -> Result<Index> {
    let inventory = repository.inventory()?;
    repository.initialize(&inventory)?;
    let mut index = Index::load(repository, &inventory)?;
    if backup.read_all && !backup.trusts_packs {
        repair::examine(repository, &mut index, |_| true)?;
    }
    if index.damaged_files > 0 || index.packs().iter().any(|pack| !pack.is_sound() || !pack.indexed) {
        let examined = repair::examine(repository, &mut index, |_| false);
        // Without the repair, the backup only has to send more.
        if let Err(error) = examined.and_then(|()| repair::repair(repository, &index)) {
            eprintln!("can't repair the index: {error}");
        }
        let unsound: HashSet<_> =
            index.packs().iter().filter(|pack| !pack.is_sound()).map(|pack| pack.id).collect();
        index = Index::load(repository, &repository.inventory()?)?;
        index.edit(|packs| packs.retain(|pack| !unsound.contains(&pack.id)));
    }
    index.into_reusable(repository)
}

fn plan_parts<'a>(
    repository: &Repository,
    index: &Index,
    backup: &'a NewBackup,
) -> Result<Vec<PartPlan<'a>>> {
    let parent = backup.parent.map(|id| read_parent(repository, index, id)).transpose()?.flatten();
    let mut plans = Vec::new();
    for (part, listed) in backup.description.parts.iter().zip(&backup.pieces) {
        let previous = match &parent {
            Some(parent) if listed.changed.is_some() && parent.part(&part.folder).is_ok() => {
                unless_damaged(parent.pieces(repository, index, &part.folder))?
            }
            _ => None,
        };
        plans.push(if backup.read_all {
            PartPlan::full(part, listed, previous)
        } else {
            PartPlan::incremental(part, listed, previous.unwrap_or_default(), index)
        });
    }
    Ok(plans)
}

fn read_parent(repository: &Repository, index: &Index, id: BackupId) -> Result<Option<Root>> {
    match layout::find_tree(repository, id).and_then(|tree| Root::read(repository, index, tree)) {
        Err(error @ (Error::NoBackup(_) | Error::UnknownFormat(_) | Error::Damaged { .. })) => {
            eprintln!("reading all pieces, since the previous backup is not usable: {error}");
            Ok(None)
        }
        other => other.map(Some),
    }
}
