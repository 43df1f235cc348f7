//! Runs an engine's save, keeps the saved VM paused, and resumes it if the save fails or is abandoned.

use super::{Progress, TransferCounts};
use crate::volumes::LastSequences;
use futures::future::BoxFuture;
use migrate::VmError;
use proto::VolumeId;
use proto::process::MemoryPhase;
use std::sync::Arc;
use storage::owner::{ActivateError, ActivationStart, VolumeConfig, VolumeError, VolumeHandle};
use tokio::sync::watch;
use tokio_util::task::TaskTracker;

/// Maximum number of pre-copy rounds when saving a running VM's memory. More would not help a guest that dirties pages
/// faster than they can be written to the volume.
const ROUNDS_MAX: u64 = 6;

/// Number of dirty pages at which the guest is paused: 64 MiB, which takes a few tenths of a second to write.
const LAST_PAGES: u64 = 16 << 10;

/// Returns whether to pause the guest after a pre-copy round that began with `before` dirty pages and ended with `left`.
/// Rounds count from 1.
pub fn is_last_round(round: u64, before: u64, left: u64) -> bool {
    round >= ROUNDS_MAX || left <= LAST_PAGES || left > before / 4 * 3
}

/// An engine's part in one attempt to save a VM.
pub trait Saver: Send + Sync {
    /// Writes the VM durably to the job's volume, and leaves it paused and drained. The future may be dropped at any time.
    fn save(self: Arc<Self>, job: &SaveJob) -> BoxFuture<'_, Result<LastSequences, SaveError>>;

    /// Makes blocking calls that outlive the future of `save` end soon.
    fn interrupt_calls(&self) {}

    /// Undoes a save at any step, so that the VM runs as before. Blocks.
    fn abandon(&self) -> Result<(), VmError>;
}

/// Reasons why a VM could not be saved. The VM keeps running.
#[derive(Debug, thiserror::Error)]
pub enum SaveError {
    /// An operation on the VM failed.
    #[error(transparent)]
    Vm(#[from] VmError),
    /// A write to the memory volume failed.
    #[error("the VM's memory can't be written: {0}")]
    Write(#[from] VolumeError),
    /// The volume to which the VM's memory is to be saved can't be opened.
    #[error("the VM's memory volume can't be opened: {0}")]
    Activate(#[from] ActivateError),
    /// The memory volume is too small for this VM.
    #[error("the VM's memory volume has {has} bytes, but {needed} are needed")]
    TooSmall { has: u64, needed: u64 },
    /// A blocking task panicked or was cancelled.
    #[error("the VM's memory can't be read: {0}")]
    Work(#[from] tokio::task::JoinError),
}

/// Handle to a memory save that is in progress or finished.
pub struct Saving {
    pub volume: VolumeId,
    pub handle: VolumeHandle,
    pub progress: watch::Receiver<Progress>,
    pub counts: Arc<TransferCounts>,
    end: Arc<watch::Sender<bool>>,
}

impl Saving {
    /// Starts saving the VM's memory and state to a volume. Must be called within the async runtime.
    pub fn begin(vm: Arc<dyn Saver>, config: VolumeConfig) -> Self {
        let (volume, handle) = (config.volume, VolumeHandle::open(config.clone()));
        let (publish, progress) = watch::channel(Progress::of(MemoryPhase::Saving));
        let (end, ended) = watch::channel(false);
        let counts = Arc::<TransferCounts>::default();
        let calls = BlockingCalls::default();
        let job = SaveJob { calls, volume: handle.clone(), counts: counts.clone() };
        tokio::spawn(job.run(vm, config, publish, ended));
        Self { volume, handle, progress, counts, end: Arc::new(end) }
    }

    /// Aborts saving the guest's memory. The guest has resumed when the returned future completes.
    pub fn end(&self) -> BoxFuture<'static, ()> {
        let (end, mut progress) = (self.end.clone(), self.progress.clone());
        Box::pin(async move {
            end.send_replace(true);
            let is_over =
                |progress: &Progress| !matches!(progress.phase, MemoryPhase::Saving | MemoryPhase::Saved);
            // Wait for the save to end. An error only means that its task has already exited.
            drop(progress.wait_for(is_over).await);
        })
    }
}

/// Completes when the pool abandons the memory save. Stays pending if the process is ending instead, since the VM must
/// not resume then.
async fn given_up(ended: &mut watch::Receiver<bool>) {
    let is_gone = ended.wait_for(|ended| *ended).await.is_err();
    if is_gone {
        std::future::pending::<()>().await;
    }
}

/// Tracks blocking calls into the VM. A call keeps running even if its caller stops waiting for it.
#[derive(Default)]
pub struct BlockingCalls(TaskTracker);

impl BlockingCalls {
    pub async fn make<T: Send + 'static>(
        &self,
        call: impl FnOnce() -> Result<T, VmError> + Send + 'static,
    ) -> Result<T, SaveError> {
        Ok(self.0.spawn_blocking(call).await??)
    }

    /// Waits until all blocking calls into the VM have finished.
    async fn end(&self) {
        self.0.close();
        self.0.wait().await;
    }
}

/// The active memory volume and the counters of one save.
pub struct SaveJob {
    pub calls: BlockingCalls,
    pub volume: VolumeHandle,
    pub counts: Arc<TransferCounts>,
}

impl SaveJob {
    /// Fails if the volume has fewer than `needed` bytes.
    pub fn check_size(&self, needed: u64) -> Result<(), SaveError> {
        let has = self.volume.size_bytes();
        if has < needed { Err(SaveError::TooSmall { has, needed }) } else { Ok(()) }
    }

    async fn run(
        self,
        vm: Arc<dyn Saver>,
        config: VolumeConfig,
        publish: watch::Sender<Progress>,
        mut ended: watch::Receiver<bool>,
    ) {
        let save = async {
            self.volume.activate(config, ActivationStart::Recover).await?;
            vm.clone().save(&self).await
        };
        let saved = tokio::select! {
            saved = save => Some(saved),
            () = given_up(&mut ended) => None,
        };
        let mut error = String::new();
        match saved {
            Some(Ok(disks)) => {
                tracing::info!("the VM is saved and paused");
                publish.send_replace(Progress { disks, ..Progress::of(MemoryPhase::Saved) });
                given_up(&mut ended).await;
            }
            Some(Err(cause)) => error = cause.to_string(),
            None => {}
        }
        vm.interrupt_calls();
        // Wait for outstanding calls into the VMM. A late call could start dirty tracking that is never stopped, or
        // clear dirty bits that the next migration needs.
        self.calls.end().await;
        // Call `abandon` even if the VM isn't paused yet: it also keeps a pause that is still in progress from stopping
        // the VM later.
        let resumed = self.calls.make(move || vm.abandon()).await;
        self.volume.close().await;
        publish.send_replace(match resumed {
            Ok(()) => {
                tracing::info!(error, "suspend abandoned; the VM continues to run");
                Progress::with_error(MemoryPhase::Abandoned, error)
            }
            Err(cause) => {
                let error = format!("the VM can't resume after an abandoned suspend ({error}): {cause}");
                Progress::with_error(MemoryPhase::Lost, error)
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;
    use std::sync::mpsc::channel;

    #[tokio::test]
    async fn a_call_that_nobody_waits_for_ends_before_the_machine_goes_on() {
        let (calls, (go_on, told)) = (BlockingCalls::default(), channel::<()>());
        let mut call = Box::pin(calls.make(move || {
            let _ = told.recv();
            Ok(())
        }));
        assert!((&mut call).now_or_never().is_none());
        drop(call);
        let mut end = Box::pin(calls.end());
        assert!((&mut end).now_or_never().is_none(), "it may still clear bits");
        drop(go_on);
        end.await;
    }
}
