//! Accounting of the host resources that VMs reserve.

use crate::{spec::VmSpec, state::Vm};
use types::ByteCount;

/// Resources that VMs have reserved on a host, including VMs that are migrating to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Reserved {
    /// Total guest memory that VMs have reserved on the host.
    pub memory: ByteCount,
    /// The part of the reserved memory that is backed by huge pages.
    pub huge_memory: ByteCount,
    /// Number of reserved vCPUs.
    pub vcpus: u64,
}

impl Reserved {
    /// Returns the resources that a VM with this configuration needs.
    #[must_use]
    pub fn by(spec: &VmSpec) -> Self {
        let huge_memory = if spec.pages.is_huge() { spec.memory } else { ByteCount(0) };
        let memory =
            spec.container.as_ref().map_or(spec.memory, |it| it.reserved(spec.memory).max(huge_memory));
        Self { memory, huge_memory, vcpus: spec.vcpus.into() }
    }

    /// Returns a VM's reservation on its host: enough for both its running configuration and the one for its next boot.
    #[must_use]
    pub fn of(vm: &Vm) -> Self {
        let (now, next) = (Self::by(vm.running_spec()), Self::by(&vm.spec));
        Self {
            memory: now.memory.max(next.memory),
            huge_memory: now.huge_memory.max(next.huge_memory),
            vcpus: now.vcpus.max(next.vcpus),
        }
    }
}
