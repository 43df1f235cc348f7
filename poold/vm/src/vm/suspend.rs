//! Suspend and resume: saves a VM's memory and state to a volume, or restores them from one.
//!
//! ```text
//!  suspend   SaveMemory ─▶ saving ──────────▶ saved: paused ──────── the pool commits ──▶ the daemon ends this process
//!                             └── fails, or EndSave ──▶ abandoned: the guest resumes ◀── EndSave ──┘
//!  resume    Start ──▶ loaded: paused ── the pool marks the memory as used, UseMemory ──▶ filling ──▶ complete
//! ```
//! Invariants: a saved VM resumes only after the pool has abandoned the suspend. A loaded VM runs only after the Raft
//! entry that prevents any other process from loading the same memory, so memory is never combined with disks that
//! another instance has changed.

use super::machine::with_gate;
use super::migration::role::{MigrationRole, failed};
use super::spec::stored_memory::{StoredMemory, volume_of};
use super::{Event, Process, Starting};
use crate::engine::arrival;
use crate::engine::suspend::load::{Loading, Restore};
use crate::engine::suspend::save::Saving;
use crate::engine::suspend::{Progress, TransferCounts};
use crate::frame::Run as _;
use crate::frame::gate::Hold;
use crate::request::{Refusal, Reply};
use crate::volumes::attachment::Attachment;
use futures::future::BoxFuture;
use proto::process::MemoryPhase;
use proto::{ProcessPhase, Sequence, VolumeId, v1};
use std::sync::atomic::Ordering;

/// This process's job of saving VM memory to a volume or loading it from one.
pub(super) enum MemoryVolumeJob {
    Saving(Saving),
    Loading(Loading),
}

impl MemoryVolumeJob {
    fn volume(&self) -> VolumeId {
        match self {
            Self::Saving(saving) => saving.volume,
            Self::Loading(loading) => loading.volume,
        }
    }

    fn progress(&self) -> Progress {
        match self {
            Self::Saving(saving) => saving.progress.borrow().clone(),
            Self::Loading(loading) => loading.progress(),
        }
    }

    fn counts(&self) -> &TransferCounts {
        match self {
            Self::Saving(saving) => &saving.counts,
            Self::Loading(loading) => &loading.counts,
        }
    }

    pub(super) fn status(&self) -> v1::StoredMemoryStatus {
        let Progress { phase, error, disks } = self.progress();
        let disk = |(volume, last): (VolumeId, Sequence)| v1::VolumeSequence {
            volume_id: volume.0,
            sequence: last.0,
        };
        v1::StoredMemoryStatus {
            volume_id: self.volume().0,
            phase: phase.word().to_owned(),
            error,
            disks: disks.into_iter().map(disk).collect(),
            done_bytes: self.counts().done.load(Ordering::Relaxed),
            left_bytes: self.counts().left.load(Ordering::Relaxed),
        }
    }

    /// Updates the replica set of the volume that holds the VM's saved memory, if `volumes` has an attachment for it at
    /// its current epoch.
    pub(super) fn update(
        &self,
        volumes: &[Attachment],
        replica_socket: &std::path::Path,
    ) -> Option<BoxFuture<'static, ()>> {
        let new = volumes.iter().find(|new| new.volume == self.volume())?;
        let handle = match self {
            Self::Saving(saving) => saving.handle.clone(),
            Self::Loading(loading) => loading.handle()?,
        };
        let config = new.volume_config(replica_socket);
        (handle.status().epoch == new.epoch)
            .then(|| Box::pin(async move { handle.update(config).await }) as BoxFuture<'static, ()>)
    }
}

impl Process {
    /// Returns whether the VM is being saved, or is saved and paused.
    pub(super) fn is_saving(&self) -> bool {
        let phase = self.stored.as_ref().map(|stored| stored.progress().phase);
        matches!(phase, Some(MemoryPhase::Saving | MemoryPhase::Saved))
    }

    /// Returns whether the VM's devices must not change, because it is being saved or is restored but has not resumed
    /// yet.
    pub(super) fn is_stored(&self) -> bool {
        let phase = self.stored.as_ref().map(|stored| stored.progress().phase);
        self.is_saving() || matches!(phase, Some(MemoryPhase::Loading | MemoryPhase::Loaded))
    }

    /// Returns whether part of the guest's memory is still in a volume or on the source of an incoming migration.
    pub(super) fn is_filling(&self) -> bool {
        let is_loading =
            matches!(&self.stored, Some(MemoryVolumeJob::Loading(loading)) if !loading.is_over());
        is_loading || matches!(&self.part, Some(MigrationRole::Incoming(incoming)) if incoming.awaits_pages())
    }

    pub(super) fn save_memory(&mut self, request: &v1::SaveMemoryRequest) -> Result<(), Refusal> {
        let volume = volume_of(request.volume.as_ref())?;
        // A second request to save to the same volume is a retry after a lost reply, so report success. It can't be a
        // new save, because the volume of an abandoned save is never reused.
        if matches!(&self.stored, Some(MemoryVolumeJob::Saving(saving)) if saving.volume == volume.volume) {
            return Ok(());
        }
        let is_busy = self.is_saving() || self.is_filling() || self.is_leaving();
        if self.frame.phase() != ProcessPhase::Live || is_busy {
            return Err(self.wrong_state("SaveMemory"));
        }
        let vm = self.vm("SaveMemory")?;
        let Some(engine) = vm.engine.clone() else { return Err(self.wrong_state("SaveMemory")) };
        tracing::info!(volume = %volume.volume, "saving the VM's memory");
        let config = volume.volume_config(&vm.spec.replica_socket);
        let saving = Saving::begin(engine.saver(self.departure(vm, None)), config);
        self.forward(saving.progress.clone(), || Event::MemoryProgressed);
        self.stored = Some(MemoryVolumeJob::Saving(saving));
        Ok(())
    }

    /// Abandons the suspend, as decided by the pool.
    pub(super) fn end_save(&self) -> Option<BoxFuture<'static, ()>> {
        match &self.stored {
            Some(MemoryVolumeJob::Saving(saving)) => Some(saving.end()),
            _ => None,
        }
    }

    /// Unpauses a guest whose memory was restored after a suspend. The pool has already marked the saved memory as
    /// used, so no other process can resume from it.
    pub(super) fn use_memory(&self, reply: Reply) {
        let is_live = self.frame.phase() == ProcessPhase::Live;
        let (Some(MemoryVolumeJob::Loading(loading)), Some(vm), true) = (&self.stored, &self.vm, is_live)
        else {
            return self.answer(reply, Err(self.wrong_state("UseMemory")));
        };
        if loading.is_used() {
            return self.answer(reply, Ok(()));
        }
        let gate = vm.gate.clone();
        self.spawn(async move {
            let released = with_gate(&gate, |gate| gate.release(Hold::Stored)).await;
            Event::MemoryUsed(reply, released.map_err(|error| failed("UseMemory", &error)))
        });
    }

    pub(super) fn memory_used(&self, reply: Reply, used: Result<(), Refusal>) {
        if let (Ok(()), Some(MemoryVolumeJob::Loading(loading))) = (&used, &self.stored)
            && !loading.is_used()
        {
            loading.note_used();
            tracing::info!("the guest resumed from suspend");
            if let Some(agent) = self.vm.as_ref().and_then(|vm| vm.agent.clone()) {
                tokio::spawn(agent.set_clock());
            }
        }
        self.answer(reply, used);
    }

    /// Returns the future that starts the VM from memory saved in a volume.
    pub(super) fn start_from_saved_memory(&mut self, memory: StoredMemory) -> Result<Starting, Refusal> {
        let engine_config = self.engine_config("Start")?;
        let vm = self.vm("Start")?;
        let config = memory.volume.volume_config(&vm.spec.replica_socket);
        let generation = vm.spec.generation;
        let (volumes, gate) = (vm.volumes.clone(), vm.gate.clone());
        let restore = Restore { volumes, known: memory.disks, gate, config: engine_config, generation };
        let (loading, restoring) =
            arrival::restore(restore, config).map_err(|error| failed("Start", &error))?;
        self.forward(loading.watch(), || Event::MemoryProgressed);
        self.stored = Some(MemoryVolumeJob::Loading(loading));
        Ok(Box::pin(async move { restoring.await.map_err(|error| error.to_string()) }))
    }

    pub(super) fn on_memory_progress(&mut self) {
        let Some(progress) = self.stored.as_ref().map(MemoryVolumeJob::progress) else { return };
        if progress.phase == MemoryPhase::Lost {
            tracing::error!(error = progress.error, "the guest can't resume: its saved memory is lost");
            self.frame.fail(progress.error);
        }
    }
}
