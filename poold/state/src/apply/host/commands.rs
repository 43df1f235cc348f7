//! Handler and audit action of each host and disk command.

use crate::{
    apply::{
        Applied, Change,
        audit::{Action, host},
    },
    command::{DiskCommand, HostCommand},
    state::PoolState,
};

impl Change<'_> {
    pub(crate) fn dispatch_host(&mut self, command: &HostCommand) -> Applied {
        match command {
            HostCommand::JoinHost(join) => self.join_host(join),
            HostCommand::UpdateHost(update) => self.update_host(update),
            HostCommand::HostLost { host } => self.host_lost(*host),
            HostCommand::HostReturned { host } => self.host_returned(*host),
            HostCommand::RemoveHost { host, mode } => self.remove_host(*host, *mode),
            HostCommand::RetireHost { host, copies } => self.retire_host(*host, *copies),
            HostCommand::SetHostStore { host, store } => self.set_host_store(*host, *store),
            HostCommand::SetHostCpu { host, cpu } => self.set_host_cpu(*host, cpu),
            HostCommand::SetHostCpus { host, cpus } => self.set_host_cpus(*host, *cpus),
            HostCommand::SetHostHugeMemory { host, memory } => self.set_host_huge_memory(*host, *memory),
            HostCommand::SetHostLabels { host, labels } => self.set_host_labels(*host, labels),
            HostCommand::CordonHost { host } => self.cordon_host(*host),
            HostCommand::UncordonHost { host } => self.uncordon_host(*host),
            HostCommand::DrainHost { host } => self.drain_host(*host),
            HostCommand::RestoreHost { host } => self.restore_host(*host),
            HostCommand::ConfirmDead { host } => self.confirm_dead(*host),
            HostCommand::HostSilent { host, silent_ms } => self.host_silent(*host, *silent_ms),
            HostCommand::HostResponded { host } => self.host_heard(*host),
            HostCommand::SetHostQemu { host, qemu } => self.set_host_qemu(*host, qemu),
            HostCommand::SetImpairment { host, impairment, is_present } => {
                self.set_impairment(*host, *impairment, *is_present)
            }
            HostCommand::UpdateFencing { host } => self.update_fencing(*host),
            HostCommand::FencingRestored { host, since } => self.fencing_restored(*host, *since),
            HostCommand::BeginGuestLeases { vms } => self.begin_guest_leases(vms),
            HostCommand::EndGuestLeases { vms } => self.end_guest_leases(vms),
            HostCommand::RecoverGuests { host } => self.recover_guests(*host),
            HostCommand::SetLink { name, addresses } => self.set_link(name, addresses),
            HostCommand::SetLinkFaults { host, faults } => self.set_link_faults(*host, faults),
            HostCommand::SetStuckProcesses { host, processes } => self.set_stuck_processes(*host, processes),
            HostCommand::SetWitness { host } => self.set_witness(*host),
            HostCommand::CountStart { host, start, attempt } => self.count_start(*host, *start, *attempt),
            HostCommand::SetHostAddresses { host, addresses } => self.set_host_addresses(*host, addresses),
        }
    }

    pub(crate) fn dispatch_disk(&mut self, command: &DiskCommand) -> Applied {
        match command {
            DiskCommand::AddDisk { host, path } => self.add_disk(*host, path),
            DiskCommand::DiskServes(report) => self.disk_serves(report),
            DiskCommand::SetDiskSpace { disk, space } => self.set_disk_space(*disk, *space),
            DiskCommand::DiskFailed { disk, problem } => self.disk_failed(*disk, problem),
            DiskCommand::RemoveDisk { disk, copies } => self.remove_disk(*disk, *copies),
            DiskCommand::UseDisk { disk } => self.use_disk(*disk),
        }
    }
}

/// Returns the action and object for the audit log, or `None` if the command is not audited.
pub(crate) fn describe_host(state: &PoolState, command: &HostCommand) -> Option<Action> {
    Some(match command {
        HostCommand::JoinHost(join) => ("host.join", format!("host {}", join.facts.name)),
        HostCommand::RemoveHost { host: id, .. } | HostCommand::RetireHost { host: id, .. } => {
            ("host.remove", host(state, *id))
        }
        HostCommand::SetHostLabels { host: id, .. } => ("host.label", host(state, *id)),
        HostCommand::CordonHost { host: id } => ("host.cordon", host(state, *id)),
        HostCommand::UncordonHost { host: id } => ("host.uncordon", host(state, *id)),
        HostCommand::DrainHost { host: id } => ("host.drain", host(state, *id)),
        HostCommand::RestoreHost { host: id } => ("host.restore", host(state, *id)),
        HostCommand::ConfirmDead { host: id } => ("host.confirm-dead", host(state, *id)),
        HostCommand::RecoverGuests { host: id } => ("ha.recover", host(state, *id)),
        HostCommand::SetLink { name, .. } => ("link.set", format!("link {name}")),
        _ => return None,
    })
}
