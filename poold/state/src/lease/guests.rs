//! The leader's timers of [guest leases](crate::state::GuestLease), which follow the rules of host leases.

use crate::{command::HostCommand, state::PoolState};
use std::collections::BTreeMap;
use types::{Epoch, VmId, VolumeId};

/// Number of VMs that one entry names at most.
const BATCH_MAX: usize = 1024;

/// A VM process's request for a lease, as forwarded by a replica to which the process is attached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GuestRenewal {
    pub volume: VolumeId,
    pub volume_epoch: Epoch,
    /// Tells the two ends of a handover apart, which share the volume's epoch.
    pub process_epoch: Epoch,
}

#[derive(Debug, Clone, Copy)]
enum Timer {
    /// No lease has been granted after this time.
    Since(u64),
    /// The end of the lease has been proposed.
    Expired,
}

/// The timers of one term of a leader.
#[derive(Debug, Clone, Default)]
pub(super) struct GuestTimers {
    /// Keyed by the VM and the index of its record.
    timers: BTreeMap<(VmId, u64), Timer>,
    /// Processes without a record that have asked since the last tick.
    waiting: BTreeMap<VmId, Epoch>,
}

impl GuestTimers {
    /// Returns whether the lease is granted.
    pub(super) fn renew(&mut self, now_ms: u64, state: &PoolState, renewal: GuestRenewal) -> bool {
        let volume = state.volumes.get(&renewal.volume).filter(|it| it.epoch == renewal.volume_epoch);
        let vm = volume.and_then(|it| state.leasable_vm(it.owner?.vm()?, renewal.process_epoch));
        let Some(vm) = vm else { return false };
        if state.host_of_new_guest_lease(vm.id, renewal.process_epoch).is_some()
            && self.waiting.len() < BATCH_MAX
        {
            self.waiting.insert(vm.id, renewal.process_epoch);
        }
        let Some(lease) = state.guest_lease(vm).filter(|lease| !lease.is_revoked) else { return false };
        let timer = self.timers.entry((vm.id, lease.since)).or_insert(Timer::Since(now_ms));
        let Timer::Since(granted_ms) = timer else { return false };
        *granted_ms = now_ms;
        true
    }

    /// Returns the commands that are due. Silence counts from `from_ms` at the earliest.
    pub(super) fn tick(&mut self, now_ms: u64, state: &PoolState, from_ms: u64) -> Vec<HostCommand> {
        let known = std::mem::take(&mut self.timers);
        let mut expired = BTreeMap::new();
        for key @ (vm, since) in state.guest_leases.iter().map(|(vm, lease)| (*vm, lease.since)) {
            let timer = match known.get(&key).copied().unwrap_or(Timer::Since(now_ms)) {
                Timer::Since(ms) if now_ms < ms.max(from_ms) + state.settings.timing.host_lost_ms => {
                    Timer::Since(ms)
                }
                _ => {
                    expired.extend((expired.len() < BATCH_MAX).then_some((vm, since)));
                    Timer::Expired
                }
            };
            self.timers.insert(key, timer);
        }
        let vms = std::mem::take(&mut self.waiting);
        let begin = (!vms.is_empty()).then_some(HostCommand::BeginGuestLeases { vms });
        begin
            .into_iter()
            .chain((!expired.is_empty()).then_some(HostCommand::EndGuestLeases { vms: expired }))
            .collect()
    }
}
