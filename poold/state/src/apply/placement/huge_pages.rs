//! Huge pages for guest memory: determines which hosts have enough of them for a VM.
//!
//! Each host reports how much memory its kernel keeps in huge pages. The share reserved by VMs is derived from the pool
//! state, as for normal memory. If another program has taken huge pages in the meantime, the VM's process reports the
//! failed allocation.

use super::reservations::Reserved;
use crate::{
    apply::{Applied, Change},
    outcome::Outcome,
    rejection::MemoryRejection,
    state::{Host, Vm},
};
use types::{ByteCount, HostId};

/// Returns a rejection if the host's unreserved huge pages are fewer than the VM needs.
pub(crate) fn huge_pages_obstacle(
    vm: &Vm,
    needed: ByteCount,
    host: &Host,
    reserved: Reserved,
) -> Option<MemoryRejection> {
    let free = ByteCount(host.huge_memory.0.saturating_sub(reserved.huge_memory.0));
    (needed.0 > 0 && free < needed).then(|| MemoryRejection::HugePagesShort {
        vm: vm.name.clone(),
        host: host.name.clone(),
        total: host.huge_memory,
        free,
        needed,
    })
}

impl Change<'_> {
    pub(crate) fn set_host_huge_memory(&mut self, id: HostId, memory: ByteCount) -> Applied {
        self.check_member(id)?;
        self.host_mut(id)?.huge_memory = memory;
        Ok(Outcome::Host(id))
    }
}
