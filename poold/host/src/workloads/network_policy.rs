//! Sends each VM process the options and firewall rules of its NICs, and the names of its neighbours.

use crate::supervisor::{MachineError, ProcessKey, Supervisor};
use pool_state::PoolState;
use pool_state::state::{NicSpec, Vm};
use poold_core::context::NodeContext;
use proto::{MacAddress, traffic::format_all, v1};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::{sync::watch, time::sleep};

/// The shortest pause between two updates of a process, which bounds the work while the state changes constantly.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub fn of_nic(state: &PoolState, vm: &Vm, nic: &NicSpec) -> v1::NicPolicy {
    let groups = state.firewall_of(vm, nic.network).into_iter();
    let firewall = groups.map(|it| v1::PeerGroup {
        prefixes: format_all(it.prefixes),
        inbound: format_all(it.inbound),
        outbound: format_all(it.outbound),
    });
    v1::NicPolicy { options: Some((&vm.options_of(nic).enforced()).into()), firewall: firewall.collect() }
}

/// Keeps a task for each configured VM process, so that one that hangs delays no other.
pub async fn run(context: NodeContext, supervisor: Supervisor) {
    let (mut changes, mut tasks) = (supervisor.changed(), BTreeMap::<_, watch::Sender<_>>::new());
    loop {
        let mut previous = std::mem::take(&mut tasks);
        for process in supervisor.processes().into_iter().filter(|it| it.key.subject.vm().is_some()) {
            let Some(status) = process.status.filter(|it| it.is_configured) else { continue };
            let plugged = previous.remove(&(process.key, process.pid)).unwrap_or_else(|| {
                let (sender, plugged) = watch::channel(Vec::new());
                tokio::spawn(follow(context.clone(), supervisor.clone(), process.key, plugged));
                sender
            });
            plugged.send_if_modified(|macs| std::mem::replace(macs, status.nic_macs) != *macs);
            tasks.insert((process.key, process.pid), plugged);
        }
        drop(previous);
        let Some(Ok(())) = context.shutdown.run_until_cancelled(changes.changed()).await else { return };
    }
}

/// Updates one process until `plugged` closes. A hot-plugged NIC may have an older policy, so it causes an update too.
async fn follow(
    context: NodeContext,
    supervisor: Supervisor,
    key: ProcessKey,
    mut plugged: watch::Receiver<Vec<MacAddress>>,
) {
    let (mut states, mut sent) = (context.consensus.watch(), None);
    // The last state for which `sent` is known to be right.
    let mut resolved: Option<Arc<PoolState>> = None;
    loop {
        let state = states.borrow_and_update().clone();
        let previous = resolved.take().filter(|_| sent.is_some());
        let vm = key.subject.vm().and_then(|id| state.vms.get(&id));
        let mut has_failed = false;
        if previous.is_some_and(|it| !it.network_policies_may_differ(&state)) {
            resolved = Some(state.clone());
        } else if let Some(vm) = vm
            && let Some(machine) = supervisor.machine(key)
        {
            let nics = vm
                .running_spec()
                .nics
                .iter()
                .filter_map(|nic| Some((nic.mac?.to_string(), of_nic(&state, vm, nic))));
            let policy = v1::NetworkPolicy { nics: nics.collect(), hosts: state.container_hosts(vm) };
            resolved = Some(state.clone());
            if sent.as_ref() != Some(&policy) {
                let result = machine.set_network_policy(policy.clone()).await;
                (has_failed, sent) = (result.is_err(), result.is_ok().then_some(policy));
                if let Err(error @ (MachineError::Refused { .. } | MachineError::Failed { .. })) = result {
                    tracing::warn!(%error, "a network policy is not in force");
                }
            }
        }
        drop(state);
        sleep(INTERVAL_MIN).await;
        tokio::select! {
            changed = plugged.changed() => if changed.is_ok() { sent = None } else { return },
            Ok(()) = states.changed() => {}
            () = sleep(RETRY_INTERVAL), if has_failed => {}
        }
    }
}
