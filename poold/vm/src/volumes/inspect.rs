//! Checks whether a volume can boot as a VM's first disk. The content is untrusted, so a sandboxed thread parses it
//! while other threads read the blocks.

use crate::confine;
use crate::request::Content;
use bootdisk::{Disk, FirmwareBoot, Obstacle, Processor, ReadDone, Verdict};
use proto::pc::{DiskModel, Firmware, GuestOs, NicModel};
use proto::v1::{BootInspection, PcSpec};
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
        let verdict = confine::enter_thread()
            .map(|()| describe(&bootdisk::inspect(disk.clone(), &cmdline), bootdisk::firmware_boot(disk)));
        // Ignore a send error, which means that the caller no longer waits for the inspection's result.
        let _ = sender.send(verdict);
    };
    let failed = |cause: String| Status::internal(format!("the volume can't be inspected: {cause}"));
    let started = std::thread::Builder::new().name("inspect".to_owned()).spawn(look);
    started.map_err(|error| failed(error.to_string()))?;
    let verdict = answer.await.map_err(|_| failed("the inspection thread has exited".to_owned()))?;
    verdict.map_err(|error| failed(error.to_string()))
}

fn describe(verdict: &Verdict, firmware: Option<FirmwareBoot>) -> BootInspection {
    match verdict {
        Verdict::Boots(found) => {
            let pc = firmware.map(|boot| q35_settings(GuestOs::Linux, &boot));
            BootInspection { boots: true, found: found.to_string(), pc, ..BootInspection::default() }
        }
        Verdict::Refused(obstacle) => {
            let pc = match obstacle {
                Obstacle::Processor { processor: Processor::Other(_), .. } => None,
                Obstacle::NotLinux { system: "Windows" } => {
                    firmware.map(|boot| q35_settings(GuestOs::Windows, &boot))
                }
                _ => firmware.map(|boot| q35_settings(GuestOs::Other, &boot)),
            };
            let (found, remedy) = (obstacle.to_string(), obstacle.remedy().to_owned());
            BootInspection { boots: false, found, remedy, needs_q35: pc.is_some(), pc }
        }
    }
}

fn q35_settings(os: GuestOs, boot: &FirmwareBoot) -> PcSpec {
    let firmware = if *boot == FirmwareBoot::Bios { Firmware::Bios } else { Firmware::Uefi };
    // A system from another hypervisor may lack virtio drivers.
    let is_foreign = os != GuestOs::Linux;
    PcSpec {
        os: Some(os.to_string()),
        firmware: Some(firmware.to_string()),
        disk_model: is_foreign.then(|| DiskModel::Sata.to_string()),
        nic_model: is_foreign.then(|| NicModel::E1000e.to_string()),
        ..PcSpec::default()
    }
}
