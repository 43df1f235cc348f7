//! Alerts about the networks and machine types of guests, and the file systems of containers.

use super::Condition;
use crate::state::{AlertKind, PoolState, Vm};
use std::collections::{BTreeMap, BTreeSet};

const VOLUME_FULL_PERCENT: u32 = 90;

pub(super) fn conditions(state: &PoolState) -> impl Iterator<Item = Condition> {
    let routers = state.private_networks.keys().filter_map(|id| {
        let message = format!("its router does not work: {}", state.router_problem(*id)?);
        Some(Condition::new(
            AlertKind::RouterDown,
            id,
            format!("network {}", state.network_name(*id)),
            message,
        ))
    });
    let of_vm =
        |kind, vm: &Vm, message: String| Condition::new(kind, vm.id, format!("vm {}", vm.name), message);
    let unfiltered = state
        .unfiltered_processes
        .keys()
        .filter_map(|id| state.vms.get(id))
        .filter(|vm| state.has_policy(vm));
    let unfiltered = unfiltered.map(move |vm| {
        of_vm(AlertKind::PolicyUnenforced, vm, "its firewall and NIC options have no effect".into())
    });
    let unfiltered = unfiltered.chain(state.vms.values().filter_map(move |vm| {
        Some(of_vm(AlertKind::PolicyUnenforced, vm, vm.unenforced_policy()?.to_owned()))
    }));
    let full = state
        .vms
        .values()
        .filter_map(move |vm| Some(of_vm(AlertKind::ContainerVolumeFull, vm, state.full_mount(vm)?)));
    routers.chain(unfiltered).chain(full).chain(deprecated_machine_types(state))
}

fn deprecated_machine_types(state: &PoolState) -> impl Iterator<Item = Condition> {
    let deprecated: BTreeSet<_> = state.members().flat_map(|host| &host.qemu.deprecated_types).collect();
    let mut users = BTreeMap::<_, Vec<_>>::new();
    for vm in state.vms.values() {
        if let Some(pc) = vm.running_spec().pc.as_ref().filter(|pc| deprecated.contains(&pc.machine_type)) {
            users.entry(&pc.machine_type).or_default().push(vm.name.as_str());
        }
    }
    users.into_iter().map(|(name, vms)| {
        let newest = state.newest_machine_type().unwrap_or(name);
        let message = format!(
            "{name} is deprecated, and the newest machine type of all hosts is {newest}; affected: {}",
            vms.join(", ")
        );
        Condition::new(AlertKind::MachineTypeDeprecated, name, "pool", message)
    })
}

impl PoolState {
    /// Describes a file system of a running container that is nearly full.
    #[must_use]
    pub fn full_mount(&self, vm: &Vm) -> Option<String> {
        let (spec, usage) = (vm.running_spec(), vm.placement.map(|_| &vm.container.status.used_percent)?);
        let mut mounts =
            spec.mounts().map(|it| (it.path.as_str(), it.volume)).chain(spec.root().map(|root| ("/", root)));
        mounts.find_map(|(path, volume)| {
            let (percent, volume) =
                (usage.get(path).filter(|it| **it >= VOLUME_FULL_PERCENT)?, &self.volumes.get(&volume)?.name);
            Some(format!("{path} is {percent} % full; grow it with `poolctl volume resize {volume} SIZE`"))
        })
    }
}
