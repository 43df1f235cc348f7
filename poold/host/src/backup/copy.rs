//! Copies a plan's backups to its second target. The targets have different keys, so a copy is a backup of its own,
//! with the time of the original. Only the pieces that differ from the previous copy are read.

use super::{
    expiry,
    job::{Job, listed_ids},
    process::unexpected_reply,
    reader::BackupReader,
    source::{Content, Source, add_pieces},
};
use crate::retention;
use backup_protocol::{BackupId, Description, Listed, NewBackup, PartPieces, Reply};
use pool_state::{
    command::BackupCommand,
    state::{BackupPlan, RepositoryKey},
};
use poold_core::status::found;
use proto::BackupPlanId;
use std::{sync::Arc, time::Duration};
use tonic::{Code, Status};

/// Returns the backups to copy, oldest first: those since the last copy that the copies' retention would keep.
fn due(plan: &BackupPlan, originals: &[Listed], present: &[Listed]) -> Vec<BackupId> {
    let copied_ms: Vec<_> = present
        .iter()
        .map(|it| &it.description)
        .filter(|it| it.plan == plan.name)
        .map(|it| it.created_ms)
        .collect();
    let is_new = |original: &&Listed| !copied_ms.contains(&original.description.created_ms);
    let new: Vec<_> =
        originals.iter().filter(|it| it.description.plan == plan.name).take_while(is_new).collect();
    let times: Vec<_> = new.iter().map(|it| it.description.created_ms).collect();
    let reasons =
        retention::reasons(&times, &plan.copy.map(|copy| copy.keep).unwrap_or_default(), &plan.timezone);
    // The original of the last copy may have expired, while older ones remain.
    let last_ms = copied_ms.first().copied().filter(|ms| Some(ms) < times.first());
    let kept = new
        .into_iter()
        .zip(reasons)
        .filter(|(it, reasons)| !reasons.is_empty() && Some(it.description.created_ms) > last_ms);
    kept.map(|(it, _)| it.id).rev().collect()
}

/// Returns the sequence number that places a copy after the earlier copies, but before later backups that were taken
/// directly. Backups with equal numbers are ordered by time.
fn sequence(copy: &Description, present: &[Listed]) -> u64 {
    let all = || present.iter().map(|it| &it.description);
    match all().take_while(|it| it.plan != copy.plan && it.created_ms > copy.created_ms).last() {
        Some(later) => later.sequence,
        None => all().next().map_or(1, |newest| newest.sequence.saturating_add(1)),
    }
}

impl Job<'_> {
    pub(super) async fn copy(&mut self, plan: BackupPlanId, from: &RepositoryKey) -> Result<(), Status> {
        let state = self.state();
        let (plan, source) = (found(state.backup_plan(plan))?, found(state.backup_repository(from))?);
        let originals = self.runner.targets.list(from).await?;
        if let Some(id) = source
            .base
            .as_ref()
            .map(|base| base.backup)
            .filter(|id| originals.backups.iter().all(|it| it.id != *id))
        {
            return Err(Status::aborted(format!("the first target does not list backup {id}")));
        }
        let (mut stored_bytes, mut damage) = (self.repository_in(&state)?.stored_bytes, None);
        for backup in due(plan, &originals.backups, &self.list().await?.backups) {
            match self.copy_one(from, backup).await {
                // A damaged backup must not hold up the later ones.
                Err(status) if status.code() == Code::DataLoss => {
                    *self = Job::start(self.runner, self.record).await?;
                    damage = Some(status);
                }
                result => stored_bytes = result?,
            }
        }
        damage.map_or(Ok(()), Err)?;
        let (listing, now) = (self.list().await?, self.state());
        self.report(BackupCommand::Copied {
            attempt: self.record.current(),
            listed: listed_ids(&listing),
            expired: expiry::expired(&now, self.repository_in(&now)?, &listing.backups, &plan.name),
            stored_bytes,
            last_ms: listing.backups.first().map_or(0, |newest| newest.description.created_ms),
            from_ms: source.last_ms,
        })
        .await?;
        self.delete_expired().await
    }

    /// Returns the size of the repository afterwards.
    async fn copy_one(&mut self, from: &RepositoryKey, backup: BackupId) -> Result<u64, Status> {
        let listing = self.list().await?;
        let open = |key, id| BackupReader::new(self.runner.context(), key, id, Duration::ZERO);
        let (mut reader, parent) = (open(from, backup), listing.backups.first());
        let Reply::Manifest { description, settings } = reader.manifest().await? else {
            return Err(unexpected_reply());
        };
        let mut pieces = Vec::new();
        for part in &description.parts {
            // Without the previous digests, all pieces are read, but still only missing ones are sent.
            let previous = match parent {
                Some(parent) => {
                    open(&self.record.repository, parent.id).digests(part).await.unwrap_or_default()
                }
                None => Default::default(),
            };
            let (mut written, mut changed) = (Vec::new(), Vec::new());
            for (number, digest) in reader.digests(part).await? {
                add_pieces(&mut written, part.piece(number));
                if previous.get(&number) != Some(&digest) {
                    add_pieces(&mut changed, part.piece(number));
                }
            }
            pieces.push(PartPieces { written, changed: Some(changed) });
        }
        let reader = Arc::new(tokio::sync::Mutex::new(reader));
        let sources: Vec<_> = description
            .parts
            .iter()
            .map(|part| Source { part: part.clone(), content: Content::Backup(reader.clone()) })
            .collect();
        let description = Description { sequence: sequence(&description, &listing.backups), ..description };
        let backup = Box::new(NewBackup {
            description,
            settings,
            pieces,
            parent: parent.map(|it| it.id),
            read_all: false,
            trusts_packs: true,
        });
        Ok(self.store(backup, &sources, &listing).await?.stored_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(plan: &str, created_ms: u64, sequence: u64) -> Listed {
        let (name, not_frozen, parts) = Default::default();
        let description = Description {
            content: backup_protocol::BackupContent::Vm,
            name,
            created_ms,
            sequence,
            plan: plan.into(),
            not_frozen,
            parts,
        };
        Listed { id: BackupId(sequence), description, read_bytes: 0, added_bytes: 0, pinned: false }
    }

    #[test]
    fn copy_follows_earlier_copies_and_precedes_later_direct_backups() {
        let present = [listed("", 40, 3), listed("other", 30, 2), listed("p", 10, 1)];
        let place = |created_ms| sequence(&listed("p", created_ms, 9).description, &present);
        assert_eq!([5, 20, 35, 50].map(place), [2, 2, 3, 4]);
    }
}
