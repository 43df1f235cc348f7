//! Sends each VM process the options and firewall rules of its NICs, and the names of its neighbours.

use super::policy_message::{Firewalls, NicPolicy};
use crate::supervisor::{MachineError, ProcessKey, Supervisor};
use pool_state::{PoolState, command::FirewallCommand, features::Feature, state::Vm};
use poold_core::{context::NodeContext, sync::lock};
use proto::{MacAddress, v1};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

/// The shortest pause between two updates of a process, which bounds the work while the state changes constantly.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

const TOO_LARGE: &str = "its firewall names too many addresses, so the rules with the most peers allow nothing: use subnets or \
                         fewer different selectors";

#[derive(PartialEq, Eq)]
struct Policy {
    nics: Vec<(MacAddress, NicPolicy)>,
    hosts: String,
}

impl Policy {
    /// Returns the message, without the addresses that the process has from the policy `before`.
    fn message(&self, before: Option<&Self>) -> v1::NetworkPolicy {
        let known =
            before.iter().flat_map(|policy| &policy.nics).flat_map(|(_, nic)| nic.digests()).collect();
        let nics = self.nics.iter().map(|(mac, nic)| (mac.to_string(), nic.message(&known)));
        v1::NetworkPolicy { nics: nics.collect(), hosts: self.hosts.clone() }
    }
}

/// Keeps a task for each configured VM process, so that one that hangs delays no other.
pub async fn run(context: NodeContext, supervisor: Supervisor) {
    let (mut changes, mut tasks) = (supervisor.changed(), BTreeMap::<_, watch::Sender<_>>::new());
    let firewalls = Arc::new(Mutex::default());
    loop {
        let mut previous = std::mem::take(&mut tasks);
        for process in supervisor.processes().into_iter().filter(|it| it.key.subject.vm().is_some()) {
            let Some(status) = process.status.filter(|it| it.is_configured) else { continue };
            let plugged = previous.remove(&(process.key, process.pid)).unwrap_or_else(|| {
                let (sender, plugged) = watch::channel(Vec::new());
                tokio::spawn(follow(
                    context.clone(),
                    supervisor.clone(),
                    firewalls.clone(),
                    process.key,
                    plugged,
                ));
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
    firewalls: Arc<Mutex<Firewalls>>,
    key: ProcessKey,
    mut plugged: watch::Receiver<Vec<MacAddress>>,
) {
    let (mut states, mut sent) = (context.consensus.watch(), None);
    // The last state for which `sent` is known to be right.
    let mut resolved: Option<Arc<PoolState>> = None;
    let mut problem: Option<String> = None;
    let mut keeps_peers = false;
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
            let nics = vm.running_spec().nics.iter();
            let nics = nics.filter_map(|nic| Some((nic.mac?, lock(&firewalls).of_nic(&state, vm, nic))));
            let policy = Policy { nics: nics.collect(), hosts: state.container_hosts(vm) };
            problem = policy.nics.iter().any(|(_, nic)| !nic.is_complete).then(|| TOO_LARGE.to_owned());
            resolved = Some(state.clone());
            if sent.as_ref() != Some(&policy) {
                let message = policy.message(sent.as_ref().filter(|_| keeps_peers));
                let result = machine.set_network_policy(message).await;
                keeps_peers = result.as_ref().is_ok_and(|status| status.keeps_peers);
                (has_failed, sent) = (result.is_err(), result.is_ok().then_some(policy));
                if let Err(error @ (MachineError::Refused { .. } | MachineError::Failed { .. })) = result {
                    tracing::warn!(%error, "a network policy is not in force");
                    problem = Some(format!(
                        "its process keeps an older firewall; migrate or restart it: {:.200}",
                        error.to_string()
                    ));
                }
            }
        }
        let is_current = |vm: &&Vm| vm.placement == Some(context.host) && vm.process_epoch() == key.epoch;
        if let Some(vm) = vm.filter(is_current).filter(|vm| vm.unenforced_policy() != problem.as_deref())
            && state.has_feature(Feature::ProtectionReports)
        {
            let report =
                FirewallCommand::PolicyProblem { vm: vm.id, epoch: key.epoch, problem: problem.clone() };
            // The next policy must not wait for a quorum. The state shows whether the report has to be repeated.
            let _ = timeout(RETRY_INTERVAL, context.report(report.into())).await;
            has_failed = true;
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
