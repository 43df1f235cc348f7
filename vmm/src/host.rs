//! `/dev/kvm`. It is opened once per process, so that the process can open it before it drops privileges.

use kvm_ioctls::Kvm;
use std::sync::OnceLock;

static KVM: OnceLock<Result<Kvm, kvm_ioctls::Error>> = OnceLock::new();

/// Opens KVM now. A failure is reported on first use.
pub fn open_early() {
    KVM.get_or_init(Kvm::new);
}

/// Returns the process's handle of `/dev/kvm`.
pub(crate) fn kvm() -> Result<&'static Kvm, kvm_ioctls::Error> {
    KVM.get_or_init(Kvm::new).as_ref().map_err(|error| *error)
}
