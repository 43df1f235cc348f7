//! The error type for building and operating a virtual machine.

use crate::boot_error::BootError;
use crate::pci::bus::SlotError;
use crate::state::StateError;
use bootdisk::DiskBootError;
use guest_memory::MemoryError;
use std::io;
use std::time::Duration;
use types::MachineVersion;

/// An error in creating or running a KVM virtual machine.
#[derive(Debug, thiserror::Error)]
pub enum MachineError {
    /// A KVM ioctl failed.
    #[error("KVM failed to {action}: {source}")]
    Kvm {
        action: &'static str,
        #[source]
        source: kvm_ioctls::Error,
    },
    /// A system call failed.
    #[error("{action}: {source}")]
    System {
        action: &'static str,
        #[source]
        source: io::Error,
    },
    /// An operation on guest memory failed.
    #[error(transparent)]
    Memory(#[from] MemoryError),
    /// The kernel, initrd or command line can't be loaded.
    #[error(transparent)]
    Boot(#[from] BootError),
    /// No bootable kernel could be read from the guest's disk.
    #[error(transparent)]
    Disk(#[from] DiskBootError),
    /// The machine state can't be saved or restored.
    #[error(transparent)]
    State(#[from] StateError),
    /// The machine version is newer than this release supports.
    #[error(
        "the guest has booted on machine version {wanted}, and this release builds versions up to {newest}: install the newer release \
         on this host, or choose another host"
    )]
    UnknownVersion { wanted: MachineVersion, newest: MachineVersion },
    /// The machine has more devices than interrupts or slots.
    #[error("{count} devices exceed the limit of {max}")]
    TooManyDevices { count: usize, max: usize },
    /// An operation on a PCI slot failed.
    #[error(transparent)]
    Slot(#[from] SlotError),
    /// Hot-plug needs a PCI bus; with virtio-mmio, the guest discovers devices only at boot.
    #[error(
        "the guest has booted without a PCI bus, so nothing can be hot-plugged: `poolctl vm set --bus pci` gives \
         it one at its next boot"
    )]
    NoPciBus,
    /// The host's CPU lacks features of the VM's CPU profile.
    #[error("this host's processor lacks {}, which the VM's CPU profile requires; choose another profile or host", missing.join(", "))]
    Cpu { missing: Vec<String> },
    /// A vCPU did not stop within the timeout.
    #[error("vCPU {vcpu} did not stop within {timeout:?}")]
    Stuck { vcpu: usize, timeout: Duration },
}

pub(crate) fn kvm(action: &'static str) -> impl FnOnce(kvm_ioctls::Error) -> MachineError {
    move |source| MachineError::Kvm { action, source }
}

pub(crate) fn system(action: &'static str) -> impl FnOnce(io::Error) -> MachineError {
    move |source| MachineError::System { action, source }
}
