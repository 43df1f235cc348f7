//! A backup run: lists what has changed, lets the process store it, and applies the retention.

use super::{
    expiry,
    job::{Job, listed_ids},
    process::unexpected_reply,
    settings::{FIRMWARE_FOLDER, SavedImage, Settings},
    source::{Content, Source, VolumeReader, add_pieces, unreadable},
};
use backup_protocol::{
    BackupContent, DISK_PREFIX, Description, Listed, Listing, NewBackup, Part, PartPieces, Pieces, Reply,
    Request, Saved,
};
use pool_state::{
    PoolState,
    command::BackupCommand,
    state::{BackupRepository, BackupSource, Capture},
};
use poold_core::{clock::pool_ms, consensus::backup, status::found};
use proto::BackupPlanId;
use std::sync::Arc;
use tonic::Status;

/// The folder of the pool state in its backups.
const STATE_FOLDER: &str = "state";

impl Job<'_> {
    pub(super) async fn save(&mut self, plan: Option<BackupPlanId>, read_all: bool) -> Result<(), Status> {
        let (state, listing) = (self.state(), self.list().await?);
        let repository = self.repository_in(&state)?;
        let base = repository.base.as_ref();
        let parent = base.and_then(|base| listing.backups.iter().find(|backup| backup.id == base.backup));
        // A template's disks never change, so it needs no base.
        let is_constant = repository.content == BackupContent::Template && self.record.trusts_target;
        let (parent, read_all) =
            if is_constant { (listing.backups.first(), false) } else { (parent, read_all) };
        let capture = self.record.capture.as_ref();
        let (settings, parts, plan) = match capture {
            _ if repository.content == BackupContent::Pool => {
                (Settings::default(), vec![pool_state(state.clone()).await?], expiry::pool_state_plan(&state))
            }
            Some(capture) => {
                let source = state.backup_repositories.get(&self.record.repository).and_then(|it| it.source);
                let settings = Settings::of(&state, source, capture)?;
                let mut parts = self.disks(&state, capture, parent).await?;
                for image in settings.distinct_images() {
                    parts.push(self.image(image).await?);
                }
                let plan = plan.and_then(|plan| state.backup_plans.get(&plan));
                (settings, parts, plan.map(|plan| plan.name.clone()).unwrap_or_default())
            }
            None => return Err(Status::aborted("the run has no snapshot")),
        };
        let (sources, pieces): (Vec<Source>, _) = parts.into_iter().unzip();
        let description = Description {
            content: repository.content,
            name: repository.name.clone(),
            created_ms: capture.map_or_else(pool_ms, |capture| capture.created_ms),
            sequence: listing
                .backups
                .first()
                .map_or(1, |newest| newest.description.sequence.saturating_add(1)),
            plan,
            not_frozen: capture.and_then(|capture| capture.not_frozen.clone()),
            parts: sources.iter().map(|source| source.part.clone()).collect(),
        };
        let settings = serde_json::to_value(settings).map_err(|error| Status::internal(error.to_string()))?;
        let backup = Box::new(NewBackup {
            description,
            settings,
            pieces,
            parent: parent.map(|it| it.id),
            read_all,
            trusts_packs: self.record.trusts_target,
        });
        let saved = self.store(backup, &sources, &listing).await?;
        self.finish(saved).await
    }

    /// Adds a backup to the repository. Its volumes enter the pool's index first, so that no lookup can miss it.
    pub(super) async fn store(
        &mut self,
        backup: Box<NewBackup>,
        sources: &[Source],
        listing: &Listing,
    ) -> Result<Saved, Status> {
        self.report_volumes(listing, Some(&backup.description)).await?;
        match self.call(Request::Save { repository: self.repository(), backup }, sources).await? {
            Reply::Saved(saved) => Ok(saved),
            _ => Err(unexpected_reply()),
        }
    }

    /// Records the backup, and deletes the expired backups of its plan if the pool agrees.
    async fn finish(
        &mut self,
        Saved { backup, stored_bytes, unlisted_changes }: Saved,
    ) -> Result<(), Status> {
        let listing: Listing = self.list().await?;
        if listing.backups.iter().all(|listed| listed.id != backup.id) {
            return Err(Status::aborted("the target has lost the backup that it has just stored"));
        }
        let state = self.state();
        let expired =
            expiry::expired(&state, self.repository_in(&state)?, &listing.backups, &backup.description.plan);
        let (attempt, backup, listed) = (self.record.current(), backup.id, listed_ids(&listing));
        self.report(BackupCommand::Saved {
            attempt,
            backup,
            listed,
            expired,
            stored_bytes,
            unlisted_changes,
        })
        .await?;
        self.delete_expired().await
    }

    pub(super) fn repository_in<'s>(&self, state: &'s PoolState) -> Result<&'s BackupRepository, Status> {
        state
            .backup_repositories
            .get(&self.record.repository)
            .ok_or_else(|| Status::not_found("the target was removed"))
    }

    async fn disks(
        &self,
        state: &PoolState,
        capture: &Capture,
        parent: Option<&Listed>,
    ) -> Result<Vec<(Source, PartPieces)>, Status> {
        let firmware = capture.spec.as_ref().and_then(|spec| spec.firmware_volume());
        let base = self.repository_in(state)?.base.as_ref().zip(parent);
        let mut parts = Vec::new();
        for (position, disk) in capture.disks.iter().enumerate() {
            let is_firmware = Some(disk.volume) == firmware;
            let part = Part {
                folder: if is_firmware {
                    FIRMWARE_FOLDER.to_owned()
                } else {
                    format!("{DISK_PREFIX}{position}")
                },
                name: found(state.volume(disk.volume))?.name.clone(),
                size_bytes: found(state.snapshot(disk.snapshot))?.size.0,
                identity: state.backup_path(BackupSource::Volume(disk.volume)),
            };
            // Changes mean something only if the parent has the same volume in this folder.
            let since = base.and_then(|(base, parent)| {
                let mut before = base.disks.iter().zip(&parent.description.parts);
                before.find(|(old, stored)| old.volume == disk.volume && stored.folder == part.folder)
            });
            let reader = Box::new(VolumeReader::new(&self.runner.transfers, disk.volume));
            let list = |since| reader.list(Some(disk.snapshot), since, part.size_bytes);
            let written = list(None).await.map_err(|status| unreadable(&part, &status))?.pieces;
            let changed = match since {
                // If the changes can't be listed, everything is read.
                Some((old, _)) => list(Some(old.snapshot)).await.ok().map(|changed| changed.pieces),
                None => parent
                    .filter(|it| {
                        it.description.content == BackupContent::Template
                            && it.description.parts.contains(&part)
                    })
                    .map(|_| Vec::new()),
            };
            parts.push((
                Source { part, content: Content::Snapshot(reader, disk.snapshot) },
                PartPieces { written, changed },
            ));
        }
        Ok(parts)
    }

    async fn image(&self, image: &SavedImage) -> Result<(Source, PartPieces), Status> {
        let failed = |error| Status::aborted(format!("can't read image {}: {error}", image.name));
        self.runner.images.verify(image.blake3).await.map_err(failed)?;
        let (file, size_bytes) = self.runner.images.read(image.blake3).await.map_err(failed)?;
        let part =
            Part { folder: image.folder(), name: image.name.clone(), size_bytes, identity: String::new() };
        // The folder is named after the content, which therefore never changes.
        Ok(dense(part, Content::File(Arc::new(file.into_std().await)), Some(Vec::new())))
    }
}

async fn pool_state(state: Arc<PoolState>) -> Result<(Source, PartPieces), Status> {
    let name = state.settings.name.clone();
    let encoded = tokio::task::spawn_blocking(move || backup::encode(&state)).await;
    let encoded = encoded.map_err(|panic| Status::internal(panic.to_string()))?;
    let bytes = encoded.map_err(|error| Status::internal(format!("can't encode the pool state: {error}")))?;
    let part = Part {
        folder: STATE_FOLDER.to_owned(),
        name,
        size_bytes: bytes.len() as u64,
        identity: String::new(),
    };
    Ok(dense(part, Content::Memory(bytes.into()), None))
}

/// Describes a part that has no holes.
fn dense(part: Part, content: Content, changed: Option<Pieces>) -> (Source, PartPieces) {
    let mut written = Vec::new();
    add_pieces(&mut written, 0..part.size_bytes);
    (Source { part, content }, PartPieces { written, changed })
}
