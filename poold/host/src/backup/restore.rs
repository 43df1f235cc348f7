//! Restores a VM or a disk. The new volumes stay in transfer sessions until one entry completes the restore, so the pool
//! deletes them if anything fails before that.

use super::{
    job::Job,
    reader::BackupReader,
    settings::{FIRMWARE_FOLDER, Manifest, SavedImage},
};
use crate::{
    images::{guest, push},
    transfers::{CHUNK_QUEUE_LEN, forward_and_write},
};
use backup_protocol::{BackupId, Part, ReadOptions, Request};
use pool_state::{
    Outcome,
    command::{BackupCommand, ImageCommand, ImportedDisk, RestoreDetails, RestoredVm, VolumeCommand},
    limits::RESTORE_OUTAGE_MS_MAX,
    state::{RestoreOptions, VolumeLimits, template_volume_name},
};
use poold_core::{progress::Progress, status::unexpected, transfer_sessions::TransferGuard};
use proto::{
    ByteCount, TaskId, VolumeId,
    limits::{CHUNK_BYTES, is_valid_name},
    names::disk_name,
    v1::VolumePiece,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

/// Limits of the list of a volume's damaged ranges, which the pool state stores.
const RANGES_PER_NOTE: usize = 8;
const NOTES_MAX: usize = 8;

struct Restore<'r, 'j> {
    job: &'r mut Job<'j>,
    reader: BackupReader,
    details: RestoreDetails,
    manifest: &'r Manifest,
    options: &'r RestoreOptions,
    progress: Progress,
    /// Total size of the volumes that are complete.
    done_bytes: u64,
    pending: Vec<(VolumeId, TransferGuard)>,
    /// The volumes that have received any data.
    written: BTreeSet<VolumeId>,
}

impl Job<'_> {
    pub(super) async fn manifest(&mut self, backup: BackupId) -> Result<Manifest, Status> {
        Manifest::parse(self.call(Request::Manifest { repository: self.repository(), backup }, &[]).await?)
    }

    pub(super) async fn restore(&mut self, backup: BackupId, options: &RestoreOptions) -> Result<(), Status> {
        let runner = self.runner;
        let mut reader = BackupReader::new(
            runner.context(),
            &self.record.repository,
            backup,
            Duration::from_millis(RESTORE_OUTAGE_MS_MAX),
        );
        let manifest = &Manifest::parse(reader.manifest().await?)?;
        let (state, Manifest { description, settings }) = (self.state(), manifest);
        let plan = state
            .backup_plans
            .values()
            .find(|plan| plan.name == description.plan && settings.volumes.is_empty());
        let details = RestoreDetails {
            unclean: description.not_frozen.is_some(),
            plan: plan.map(|plan| plan.id),
            template: settings.template.clone(),
            ..RestoreDetails::default()
        };
        let disks =
            manifest.disks().filter(|disk| options.folder.as_ref().is_none_or(|only| disk.folder == *only));
        let total_bytes = disks.map(|disk| disk.size_bytes).fold(0, u64::saturating_add);
        let progress = runner.context().progress.begin(self.record.task, total_bytes);
        let mut restore = Restore {
            job: self,
            reader,
            details,
            manifest,
            options,
            progress,
            done_bytes: 0,
            pending: Vec::new(),
            written: BTreeSet::new(),
        };
        let result = restore.run().await;
        if result.is_err() {
            for session in restore.pending {
                // If this fails, the reconciler ends the session.
                let _ = runner.transfers.end_session(&options.name, session, &result).await;
            }
        }
        result
    }
}

impl Restore<'_, '_> {
    async fn run(&mut self) -> Result<(), Status> {
        let Self { manifest, options, .. } = *self;
        let mut disks = Vec::new();
        for (position, part) in manifest.disks().enumerate().collect::<Vec<_>>() {
            let name = match &options.folder {
                None if manifest.settings.template.is_some() => {
                    template_volume_name(&options.name, self.job.state().revision)
                }
                None => self
                    .original_name(part)
                    .unwrap_or_else(|| disk_name(&options.name, position, |name| self.is_reserved(name))),
                Some(only) if part.folder == *only && options.replace_volume.is_some() => {
                    disk_name(&options.name, position, |name| self.is_taken(name))
                }
                Some(only) if part.folder == *only => options.name.clone(),
                Some(_) => continue,
            };
            let disk = self.volume(part, name).await?;
            if let Some(limits) =
                manifest.settings.limits.get(position).filter(|it| **it != VolumeLimits::default())
            {
                self.job
                    .runner
                    .commit(VolumeCommand::LimitVolume { volume: disk.volume, limits: *limits }.into())
                    .await?;
            }
            disks.push(disk);
        }
        let vm = if options.folder.is_none() { Some(Box::new(self.vm(&disks).await?)) } else { None };
        let details = Box::new(self.details.clone());
        self.job
            .report(BackupCommand::Restored { attempt: self.job.record.current(), disks, vm, details })
            .await
    }

    /// Returns a volume's own name if it gets that back and it is free. Using it at once keeps others from taking it.
    fn original_name(&self, part: &Part) -> Option<String> {
        Some(part.name.clone()).filter(|name| self.options.is_original && !self.is_taken(name))
    }

    fn is_reserved(&self, name: &str) -> bool {
        self.is_taken(name) || self.options.is_original && self.manifest.disks().any(|disk| disk.name == name)
    }

    fn is_taken(&self, name: &str) -> bool {
        self.job.state().volumes.values().any(|volume| volume.name == name)
    }

    /// Restores what the VM needs besides its disks.
    async fn vm(&mut self, disks: &[ImportedDisk]) -> Result<RestoredVm, Status> {
        let Self { manifest, options, .. } = *self;
        let mut firmware = None;
        if let Ok(part) = manifest.part(FIRMWARE_FOLDER) {
            let name = Some(format!("{}-firmware", options.name))
                .filter(|it| is_valid_name(it) && !self.is_taken(it));
            let name = name.unwrap_or_else(|| {
                format!("firmware-{}-{}", self.job.record.task.0, self.job.record.attempt)
            });
            firmware = Some(self.volume(part, name).await?);
        }
        for image in manifest.settings.distinct_images() {
            if image.in_pool(&self.job.state()).is_none() {
                self.image(image).await?;
            }
        }
        let state = self.job.state();
        if let Some(image) =
            manifest.settings.distinct_images().iter().find(|it| it.in_pool(&state).is_none())
        {
            return Err(Status::aborted(format!("image {} was deleted during the restore", image.name)));
        }
        let mut vm = manifest.settings.translate(&state, options)?.vm;
        // Guests name their devices after PCI slots.
        if let (Some(bus), Some(old)) = (&mut vm.spec.pci, &manifest.settings.spec) {
            let slot = |volume| old.pci.as_ref()?.disks.get(&volume).copied();
            bus.disks = old
                .disk_volumes()
                .zip(disks)
                .filter_map(|(old, new)| Some((new.volume, slot(old)?)))
                .collect();
        }
        if let Some(old) = &manifest.settings.spec
            && let Some((new, saved)) = vm.spec.container.as_mut().zip(old.container.as_ref())
        {
            guest::ensure(self.job.runner.context(), old).await?;
            let copies: Vec<_> = old.disk_volumes().zip(disks.iter().map(|disk| disk.volume)).collect();
            new.mounts = saved.mounts_of_copies(&copies);
            vm.empty_volumes =
                new.mounts.iter().map(|it| it.volume).filter(|it| !self.written.contains(it)).collect();
        }
        Ok(RestoredVm { firmware, ..vm })
    }

    /// Creates a volume in a transfer session, and fills it.
    async fn volume(&mut self, part: &Part, name: String) -> Result<ImportedDisk, Status> {
        let runner = self.job.runner;
        let session = runner.context().transfer_sessions.begin();
        let (size, host, key) = (ByteCount(part.size_bytes), runner.context().host, session.key());
        let identity = self.manifest.identity(part, &self.job.repository());
        let hosts = self.job.state().members().filter(|host| !host.is_witness()).count();
        let replicas = self.options.replicas.or(identity.replicas.filter(|wanted| *wanted as usize <= hosts));
        let import = VolumeCommand::ImportVolume { name, size, replicas, host, key };
        let outcome = runner.commit(import.into()).await?;
        let Outcome::Volume(volume) = outcome else { return Err(unexpected(outcome)) };
        self.pending.push((volume, session));
        let machine = runner.transfers.wait_until_open(volume, key, Some(TaskId(volume.0))).await?;
        let (sender, queue) = mpsc::channel(CHUNK_QUEUE_LEN);
        forward_and_write(
            self.forward(part, volume, sender),
            machine.volume_write(ReceiverStream::new(queue)),
        )
        .await?;
        self.done_bytes += part.size_bytes;
        self.details.volumes.push((volume, identity));
        if !self.reader.lost.is_empty() {
            // A container must not format a volume that is empty only because its data is lost.
            self.written.insert(volume);
            self.details.notes.extend(describe_loss(&part.name, &self.reader.lost));
        }
        Ok(ImportedDisk { volume, key })
    }

    /// Sends a part's data without its zeros, so that the volume stays thin.
    async fn forward(
        &mut self,
        part: &Part,
        id: VolumeId,
        volume: mpsc::Sender<VolumePiece>,
    ) -> Result<(), Status> {
        self.reader.begin(part, ReadOptions { pieces: None, skip_damaged: self.options.skip_damaged });
        while let Some((offset, piece)) = self.reader.next_piece().await? {
            for (offset, chunk) in (offset..).step_by(CHUNK_BYTES).zip(piece.chunks(CHUNK_BYTES)) {
                for run in images::runs(chunk) {
                    self.written.insert(id);
                    let piece = VolumePiece {
                        offset: offset + run.start as u64,
                        data: chunk[run].to_vec().into(),
                        damaged: false,
                        ..Default::default()
                    };
                    if volume.send(piece).await.is_err() {
                        // The write has failed, and reports the cause.
                        return Ok(());
                    }
                }
            }
            self.progress.reached(self.done_bytes + offset + piece.len() as u64);
        }
        Ok(())
    }

    async fn image(&mut self, image: &SavedImage) -> Result<(), Status> {
        let (runner, part) = (self.job.runner, self.manifest.part(&image.folder())?);
        let failed = |error: &dyn std::error::Error| {
            Status::aborted(format!("can't restore image {}: {error}", image.name))
        };
        let mut writer = runner.images.begin(part.size_bytes).await.map_err(|error| failed(&error))?;
        self.reader.begin(part, ReadOptions::default());
        while let Some((_, piece)) = self.reader.next_piece().await? {
            writer.write(&piece).await.map_err(|error| failed(&error))?;
        }
        let blake3 = writer.finish(Some(image.blake3)).await.map_err(|error| failed(&error))?;
        let (context, state, size) = (runner.context(), self.job.state(), ByteCount(part.size_bytes));
        let holders = push(&runner.images, &context.clients, &state, context.host, blake3).await;
        let holders = holders.map_err(|error| failed(&error))?;
        // A recovered pool still lists the images that it has lost.
        if let Some(lost) = state
            .images
            .values()
            .filter(|it| (it.blake3, it.firmware) == (blake3, image.firmware))
            .min_by_key(|it| it.name != image.name)
        {
            for host in holders {
                runner.commit(ImageCommand::AddImageHolder { image: lost.id, host }.into()).await?;
            }
            return Ok(());
        }
        let is_taken = state.images.values().any(|other| other.name == image.name && other.blake3 != blake3);
        let name = if is_taken {
            format!("{:.32}-{:.8}", image.name, blake3.to_string())
        } else {
            image.name.clone()
        };
        let create = match image.firmware {
            Some(support) => ImageCommand::CreateFirmwareImage { name, blake3, size, holders, support },
            None => ImageCommand::CreateImage { name, blake3, size, holders },
        };
        match runner.commit(create.into()).await {
            // Another restore may have created the image meanwhile.
            Err(status) if image.in_pool(&*context.read().await?).is_none() => Err(status),
            _ => Ok(()),
        }
    }
}

/// Lists the damaged ranges of a volume, which are given by their starts and ends, in notes of limited length.
fn describe_loss(volume: &str, lost: &BTreeMap<u64, u64>) -> Vec<String> {
    let ranges = Vec::from_iter(lost);
    let runs = ranges
        .chunk_by(|one, next| one.1 == next.0)
        .map(|run| format!("{}-{}", run[0].0, run[run.len() - 1].1 - 1));
    let (runs, bytes): (Vec<_>, _) =
        (runs.collect(), ByteCount(lost.iter().map(|(start, end)| end - start).sum()));
    tracing::warn!(volume, bytes = runs.join(", "), "a restore has skipped damaged data");
    let mut notes = vec![format!("{bytes} of {volume} are damaged in the backup, and now read as zeros")];
    notes.extend(
        runs.chunks(RANGES_PER_NOTE)
            .take(NOTES_MAX)
            .map(|runs| format!("{volume} has lost bytes {}", runs.join(", "))),
    );
    notes.extend(
        (runs.len() > RANGES_PER_NOTE * NOTES_MAX)
            .then(|| format!("the log of the task's host lists all {} ranges", runs.len())),
    );
    notes
}
