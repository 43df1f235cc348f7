//! Restores a VM or a disk. The new volumes stay in transfer sessions until one entry completes the restore, so the pool
//! deletes them if anything fails before that.

use super::{
    job::Job,
    process::unexpected_reply,
    settings::{FIRMWARE_FOLDER, Manifest, SavedImage},
};
use crate::{
    images::{guest, push},
    transfers::{CHUNK_QUEUE_LEN, forward_and_write},
};
use backup_protocol::{BackupId, Event, Part, Request};
use pool_state::{
    Outcome,
    command::{BackupCommand, ImageCommand, ImportedDisk, RestoredVm, VolumeCommand},
    state::{RestoreOptions, VolumeLimits},
};
use poold_core::{progress::Progress, status::unexpected, transfer_sessions::TransferGuard};
use proto::{
    ByteCount, TaskId, VolumeId,
    limits::{CHUNK_BYTES, is_valid_name},
    names::disk_name,
    v1::VolumePiece,
};
use std::collections::BTreeSet;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

struct Restore<'r, 'j> {
    job: &'r mut Job<'j>,
    backup: BackupId,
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
        let (runner, manifest) = (self.runner, &self.manifest(backup).await?);
        let disks =
            manifest.disks().filter(|disk| options.folder.as_ref().is_none_or(|only| disk.folder == *only));
        let total_bytes = disks.map(|disk| disk.size_bytes).fold(0, u64::saturating_add);
        let progress = runner.context().progress.begin(self.record.task, total_bytes);
        let mut restore = Restore {
            job: self,
            backup,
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
                None => disk_name(&options.name, position, |name| self.is_taken(name)),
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
        self.job.report(BackupCommand::Restored { attempt: self.job.record.current(), disks, vm }).await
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
        let import = VolumeCommand::ImportVolume { name, size, replicas: self.options.replicas, host, key };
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
        Ok(ImportedDisk { volume, key })
    }

    /// Sends a part's data without its zeros, so that the volume stays thin.
    async fn forward(
        &mut self,
        part: &Part,
        id: VolumeId,
        volume: mpsc::Sender<VolumePiece>,
    ) -> Result<(), Status> {
        self.request(part).await;
        while let Some((offset, piece)) = self.next_piece().await? {
            for (offset, chunk) in (offset..).step_by(CHUNK_BYTES).zip(piece.chunks(CHUNK_BYTES)) {
                for run in images::runs(chunk) {
                    self.written.insert(id);
                    let piece = VolumePiece {
                        offset: offset + run.start as u64,
                        data: chunk[run].to_vec(),
                        damaged: false,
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
        self.request(part).await;
        while let Some((_, piece)) = self.next_piece().await? {
            writer.write(&piece).await.map_err(|error| failed(&error))?;
        }
        let blake3 = writer.finish(Some(image.blake3)).await.map_err(|error| failed(&error))?;
        let (context, state, size) = (runner.context(), self.job.state(), ByteCount(part.size_bytes));
        let holders = push(&runner.images, &context.clients, &state, context.host, blake3).await;
        let holders = holders.map_err(|error| failed(&error))?;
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

    async fn request(&mut self, part: &Part) {
        let (repository, folder) = (self.job.repository(), part.folder.clone());
        self.job.process.input.send(&Request::Restore { repository, backup: self.backup, folder }).await;
    }

    /// Returns the offset and the data of the requested part's next piece, or `None` once the part is complete.
    async fn next_piece(&mut self) -> Result<Option<(u64, Vec<u8>)>, Status> {
        loop {
            match self.job.process.events.next().await? {
                (Event::Data { offset }, data) => return Ok(Some((offset, data))),
                (Event::Done(_), _) => return Ok(None),
                (Event::Progress { .. }, _) => {}
                _ => return Err(unexpected_reply()),
            }
        }
    }
}
