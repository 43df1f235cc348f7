//! Checks whether a volume can boot as a VM's first disk. The content is untrusted, so a sandboxed thread parses it
//! while other threads read the blocks.

use crate::confine;
use crate::request::Content;
use bootdisk::{Disk, ReadDone, Verdict};
use proto::v1::BootInspection;
use std::sync::Arc;
use storage::nbd::Export;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tonic::Status;

/// Adapter through which the sandboxed thread reads the volume.
struct InspectedVolume {
    volume: Arc<dyn Export>,
    runtime: Handle,
}

impl Disk for InspectedVolume {
    fn bytes(&self) -> u64 {
        self.volume.size_bytes()
    }

    fn read(&self, offset: u64, len: usize, done: ReadDone) {
        let volume = self.volume.clone();
        self.runtime.spawn(async move {
            let Ok(len) = u32::try_from(len) else { return done(Err("a read exceeds 4 GiB".into())) };
            done(volume.read(offset, len).await.map_err(|error| error.to_string().into()));
        });
    }
}

/// Inspects a volume that is not being written. `cmdline` is appended to the kernel command line found on it.
///
/// # Errors
/// The inspection thread can't be started or sandboxed.
pub async fn inspect(content: &Content, cmdline: String) -> Result<BootInspection, Status> {
    let disk = Arc::new(InspectedVolume { volume: content.0.clone(), runtime: Handle::current() });
    let (sender, answer) = oneshot::channel();
    let look = move || {
        let verdict = confine::enter_thread().map(|()| bootdisk::inspect(disk, &cmdline));
        // Ignore a send error, which means that the caller no longer waits for the inspection's result.
        let _ = sender.send(verdict);
    };
    let failed = |cause: String| Status::internal(format!("the volume can't be inspected: {cause}"));
    let started = std::thread::Builder::new().name("inspect".to_owned()).spawn(look);
    started.map_err(|error| failed(error.to_string()))?;
    let verdict = answer.await.map_err(|_| failed("the inspection thread has exited".to_owned()))?;
    Ok(match verdict.map_err(|error| failed(error.to_string()))? {
        Verdict::Boots(found) => {
            BootInspection { boots: true, found: found.to_string(), remedy: String::new() }
        }
        Verdict::Refused(obstacle) => {
            BootInspection { boots: false, found: obstacle.to_string(), remedy: obstacle.remedy().to_owned() }
        }
    })
}
