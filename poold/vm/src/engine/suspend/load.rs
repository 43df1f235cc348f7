//! Inputs, progress and errors of restoring a suspended VM.

use super::{Progress, TransferCounts};
use crate::engine::{Engine, EngineConfig, EngineError};
use crate::frame::fence::SharedGate;
use crate::volumes::{DiskError, LastSequences, VolumeSet};
use futures::future::BoxFuture;
use proto::process::MemoryPhase;
use proto::{Sequence, VolumeId};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use storage::owner::{ActivateError, VolumeError, VolumeHandle};
use tokio::sync::watch;

/// The VM into which saved memory is loaded.
pub struct Restore {
    pub volumes: VolumeSet,
    /// Last write of each volume at the suspend.
    pub known: LastSequences,
    pub gate: SharedGate<dyn Engine>,
    pub config: EngineConfig,
    /// VM generation ID. The guest is notified if it differs from the saved one.
    pub generation: [u8; 16],
}

/// Yields the restored VM, which is paused.
pub type Restoring = BoxFuture<'static, Result<Arc<dyn Engine>, LoadError>>;

/// Reasons why a suspended VM can't be restored.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// One of the VM's disks could not be activated.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The memory volume can't be opened.
    #[error("the VM's memory volume can't be opened: {0}")]
    Activate(#[from] ActivateError),
    /// The volume with the VM's saved memory can't be read.
    #[error("the VM's memory can't be read: {0}")]
    Read(#[from] VolumeError),
    /// The volume holds no valid saved state, or that of a different VM.
    #[error(transparent)]
    State(Box<dyn std::error::Error + Send + Sync>),
    /// The VMM could not build the VM or load the state.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// A disk has been written since the VM was suspended.
    #[error(
        "{volume} has changed since the VM was suspended (write {found} is its last, and was {known}): the saved memory is \
         no longer valid; boot the VM with `poolctl vm resume VM --discard-memory`"
    )]
    DiskChanged { volume: VolumeId, known: Sequence, found: Sequence },
    /// The VM has a different number of disks than when it was suspended.
    #[error("the VM was suspended with {known} disks, and has {found}")]
    OtherDisks { known: usize, found: usize },
    /// Loading the VM's saved memory from its volume has failed and can't be retried.
    #[error("{0}")]
    Lost(String),
    /// The loader thread has ended unexpectedly.
    #[error("the memory loader thread has exited")]
    Gone,
}

/// Progress of the thread that loads a suspended VM's memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stage {
    Reading,
    /// All guest pages are loaded. Also used if the VM failed to start, so that no pages are needed; that failure is
    /// reported separately.
    Done,
    Lost(String),
}

/// Progress of restoring a VM from its saved memory, as seen by the VM process's main task.
pub struct Loading {
    pub volume: VolumeId,
    pub counts: Arc<TransferCounts>,
    pub(in crate::engine) handle: Arc<OnceLock<VolumeHandle>>,
    stage: watch::Receiver<Stage>,
    is_loaded: AtomicBool,
    is_used: AtomicBool,
}

impl Loading {
    /// Returns the progress of a new load, and the sender through which the loader reports its end.
    pub fn new(volume: VolumeId) -> (Self, watch::Sender<Stage>) {
        let (publish, stage) = watch::channel(Stage::Reading);
        let (counts, handle, is_loaded, is_used) = Default::default();
        (Self { volume, counts, handle, stage, is_loaded, is_used }, publish)
    }

    /// Returns the memory volume once it is open.
    pub fn handle(&self) -> Option<VolumeHandle> {
        self.handle.get().cloned()
    }

    pub fn watch(&self) -> watch::Receiver<Stage> {
        self.stage.clone()
    }

    /// Records that a suspended VM's memory has been restored, so that the pool may mark the saved copy as used.
    pub fn note_loaded(&self) {
        self.is_loaded.store(true, Ordering::SeqCst);
    }

    /// Records that the guest has resumed from its saved memory.
    pub fn note_used(&self) {
        self.is_used.store(true, Ordering::SeqCst);
    }

    pub fn is_used(&self) -> bool {
        self.is_used.load(Ordering::SeqCst)
    }

    /// Returns whether loading has ended, successfully or not.
    pub fn is_over(&self) -> bool {
        *self.stage.borrow() != Stage::Reading
    }

    pub fn progress(&self) -> Progress {
        if !self.is_loaded.load(Ordering::SeqCst) {
            return Progress::of(MemoryPhase::Loading);
        }
        match (&*self.stage.borrow(), self.is_used()) {
            (Stage::Lost(error), _) => Progress::with_error(MemoryPhase::Lost, error.clone()),
            (Stage::Reading | Stage::Done, false) => Progress::of(MemoryPhase::Loaded),
            (Stage::Reading, true) => Progress::of(MemoryPhase::Filling),
            (Stage::Done, true) => Progress::of(MemoryPhase::Complete),
        }
    }
}

/// Checks that the disks are exactly as they were at the suspend, because the guest's memory caches their content.
pub fn check_disks(known: &LastSequences, found: &LastSequences) -> Result<(), LoadError> {
    if known.len() != found.len() {
        return Err(LoadError::OtherDisks { known: known.len(), found: found.len() });
    }
    for &(volume, found) in found {
        let Some(&(_, known)) = known.iter().find(|(disk, _)| *disk == volume) else {
            return Err(LoadError::DiskChanged { volume, known: Sequence(0), found });
        };
        if known != found {
            return Err(LoadError::DiskChanged { volume, known, found });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_never_meets_disks_that_have_changed() {
        let disks = |last: &[(u64, u64)]| {
            last.iter().map(|(volume, last)| (VolumeId(*volume), Sequence(*last))).collect::<Vec<_>>()
        };
        let known = disks(&[(3, 44), (4, 7)]);
        assert!(check_disks(&known, &disks(&[(4, 7), (3, 44)])).is_ok());
        for (found, expected) in [
            (disks(&[(3, 45), (4, 7)]), "write 45 is its last, and was 44"),
            (disks(&[(3, 43), (4, 7)]), "write 43 is its last"),
            (disks(&[(3, 44), (5, 7)]), "has changed"),
            (disks(&[(3, 44)]), "with 2 disks, and has 1"),
        ] {
            let error = check_disks(&known, &found).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
