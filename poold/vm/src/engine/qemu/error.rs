//! Errors of the QEMU engine.

use crate::engine::EngineError;
use qemu::firmware::FirmwareError;
use qemu::nvram::NvramDamaged;
use qemu::qmp::QmpError;
use std::io;
use storage::nbd::ExportError;

/// Failure of an operation on a q35 machine.
#[derive(Debug, thiserror::Error)]
pub enum QemuError {
    #[error("can't {action}: {source}")]
    Io { action: &'static str, source: io::Error },
    #[error(transparent)]
    Memory(#[from] guest_memory::MemoryError),
    #[error("post-copy on q35 needs /dev/userfaultfd, which Linux has since 6.1: choose another policy")]
    NoUserfaultfd,
    #[error(transparent)]
    Qmp(#[from] QmpError),
    #[error(transparent)]
    Firmware(#[from] FirmwareError),
    #[error(transparent)]
    Nvram(#[from] NvramDamaged),
    #[error("can't access the firmware volume: {0}")]
    FirmwareVolume(#[from] ExportError),
    #[error("the firmware image's UEFI variable store is invalid: run `poolctl firmware import` again")]
    VariableStore,
    #[error("QEMU's keeper process has exited or does not answer")]
    KeeperGone,
    #[error("{cause}")]
    KeeperRefused { cause: String },
    #[error("QEMU did not start: {cause}")]
    Launch { cause: String },
    #[error("the saved description of the VM's devices is invalid, or from a newer release")]
    SavedState,
    #[error("the guest has not released the previous device in this slot: reboot the VM")]
    SlotTaken,
    #[error("KVM has stopped the guest after an internal error")]
    Internal,
    #[error(
        "the UEFI variable store is damaged, or too full for the new certificates: use `--update-keys=off`"
    )]
    KeyUpdate,
    #[error(
        "the screen is frozen while a disk has no free space: delete volumes or snapshots, or add a disk"
    )]
    ScreenWithoutSpace,
}

/// Returns a function that wraps an I/O error of `action`.
pub(super) fn failed<E: Into<io::Error>>(action: &'static str) -> impl FnOnce(E) -> QemuError {
    move |source| QemuError::Io { action, source: source.into() }
}

impl From<QemuError> for EngineError {
    fn from(error: QemuError) -> Self {
        Self::Hypervisor(Box::new(error))
    }
}

impl From<QmpError> for EngineError {
    fn from(error: QmpError) -> Self {
        QemuError::from(error).into()
    }
}
