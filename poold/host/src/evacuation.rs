//! Evacuates a host whose machine shuts down or reboots, so that no guest is powered off if that can be avoided.
//!
//! ```text
//!  refuse new VMs ─▶ live-migrate VMs ─▶ shut down the others ─▶ they boot elsewhere, if allowed
//!                     └── no target, or timeout ──▲          └─▶ or here, after the next boot
//!  next boot ─▶ the host exits maintenance, and its VMs return
//! ```
//! Evacuation also works without quorum: all VMs are then shut down, and later restart on this host.
//!
//! Invariant: a VM shut down by an evacuation keeps its desired state, running. [`Supervisor::go_down`] distinguishes
//! its exit from a requested shutdown.

use crate::supervisor::{StopMode, Subject, Supervisor};
use futures::future::join_all;
use pool_state::{
    Command, PoolState,
    command::HostCommand,
    limits::STOP_TIMEOUT_S_DEFAULT,
    state::{HaPolicy, HostMaintenance, HostState, Vm},
};
use poold_core::{
    context::{NodeContext, ReportError},
    identity::write_private,
};
use proto::{GuestExit, HostId, ProcessKey, VmId};
use std::{collections::BTreeMap, fs, path::PathBuf, time::Duration};
use tokio::{sync::mpsc, time::Instant};
use tokio_util::sync::CancellationToken;

/// Timeout for the pool to accept the request to drain this host. If it expires, VMs are shut down instead of migrated.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval at which an evacuation polls while the pool state does not change.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Time that an evacuation waits for the VMs that it shut down to be placed on other hosts. Any that are left are
/// restarted elsewhere once this host is declared down.
const PLACE_TIMEOUT: Duration = Duration::from_secs(10);

/// Delay between attempts to take the host out of maintenance.
const RETRY: Duration = Duration::from_secs(5);

/// File in the data directory that records the host's maintenance state from before the evacuation.
const MARKER_FILE: &str = "evacuated";

/// The maintenance states in which a host runs VMs. An evacuation leaves any other state unchanged, because it results
/// from an operator's drain.
const IN_SERVICE: [HostMaintenance; 2] = [HostMaintenance::Active, HostMaintenance::Cordoned];

/// Returns the commands that restore a drained host to its previous maintenance state.
fn restore_commands(host: HostId, before: HostMaintenance) -> Vec<Command> {
    let commands = match before {
        HostMaintenance::Active => vec![HostCommand::RestoreHost { host }],
        HostMaintenance::Cordoned => {
            vec![HostCommand::UncordonHost { host }, HostCommand::CordonHost { host }]
        }
        HostMaintenance::Draining { .. } | HostMaintenance::Maintenance => Vec::new(),
    };
    commands.into_iter().map(Command::Host).collect()
}

/// Migrates or shuts down all VMs of this host before its machine goes down.
#[derive(Clone)]
pub struct Evacuation {
    context: NodeContext,
    supervisor: Supervisor,
    steps: mpsc::Sender<String>,
}

impl Evacuation {
    /// Creates an evacuation that sends progress messages to `steps` for as long as there is a receiver.
    #[must_use]
    pub fn new(context: NodeContext, supervisor: Supervisor, steps: mpsc::Sender<String>) -> Self {
        Self { context, supervisor, steps }
    }

    /// Evacuates this host until no VM process is left on it. VMs that haven't migrated within `move_within` are shut
    /// down.
    pub async fn run(self, move_within: Duration) {
        tracing::warn!(?move_within, "this machine is shutting down; evacuating its VMs");
        self.supervisor.go_down();
        self.migrate_away(Instant::now() + move_within).await;
        let state = self.context.consensus.local();
        stop_in_order(&self.supervisor, &state, |key| self.shut_down(key)).await;
        self.wait_for_placement().await;
        let (state, voters) = (self.context.consensus.local(), self.context.consensus.voters());
        if state.members().count() > 1 {
            let obstacles = pool_state::shutdown::obstacles(&state, &voters, &[self.context.host]);
            obstacles
                .into_iter()
                .for_each(|text| self.report_step(format!("warning: with this host off, {text}")));
        }
        self.report_step("no VM is left on this host".to_owned());
    }

    fn report_step(&self, step: String) {
        tracing::info!("{step}");
        // Drop the progress message if the client is gone or slow; it has been logged anyway.
        let _ = self.steps.try_send(step);
    }

    async fn migrate_away(&self, deadline: Instant) {
        let me = self.context.host;
        let mut states = self.context.consensus.watch();
        let state = states.borrow_and_update().clone();
        if Instant::now() >= deadline || !(can_migrate(&state, me) || self.can_hand_over_vote(&state)) {
            return;
        }
        if let Some(before) = state.hosts.get(&me).map(|host| host.duty).filter(|it| IN_SERVICE.contains(it))
            && let Err(error) = write_private(&self.marker_path(), before.as_str().as_bytes())
        {
            tracing::warn!(%error, "can't write the evacuation marker; after the next boot this host stays in maintenance \
             until `poolctl host restore`");
        }
        let drain = Command::Host(HostCommand::DrainHost { host: me });
        match tokio::time::timeout(ACCEPT_TIMEOUT, self.context.try_report(drain)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => return self.report_step(format!("no VM can be migrated: {error}")),
            Err(_) => return self.report_step("no VM can be migrated: the pool has no quorum".to_owned()),
        }
        let mut here = names(&state, me);
        // If the vote stays, the evacuation warns at its end.
        let _ =
            tokio::time::timeout(ACCEPT_TIMEOUT, states.wait_for(|state| !self.can_hand_over_vote(state)))
                .await;
        loop {
            let state = states.borrow_and_update().clone();
            let left = names(&state, me);
            for (vm, name) in here.iter().filter(|(vm, _)| !left.contains_key(vm)) {
                let host = state.vms.get(vm).and_then(|vm| vm.placement);
                if let Some(host) = host {
                    self.report_step(format!("vm {name} has migrated to host {}", state.host_name(host)));
                }
            }
            here = left;
            if !can_migrate(&state, me) {
                return;
            }
            tokio::select! {
                changed = states.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(POLL_INTERVAL) => {}
                () = tokio::time::sleep_until(deadline) => {
                    let names = here.values().map(String::as_str).collect::<Vec<_>>().join(", ");
                    return self.report_step(format!("not migrated in time: vm {names}"));
                }
            }
        }
    }

    fn can_hand_over_vote(&self, state: &PoolState) -> bool {
        let voters = self.context.consensus.voters();
        // The list is empty while a sole voter hands over.
        (voters.is_empty() || voters.contains(&self.context.host))
            && state
                .members()
                .any(|it| it.is_up() && IN_SERVICE.contains(&it.duty) && !voters.contains(&it.id))
    }

    async fn shut_down(&self, key: ProcessKey) {
        let state = self.context.consensus.local();
        let Subject::Vm(id) = key.subject else {
            self.supervisor.stop(key, StopMode::PowerOff).await;
            return;
        };
        let vm = state.vms.get(&id).filter(|vm| vm.process_epoch() == key.epoch);
        let Some(vm) = vm else {
            // Kill the process outright: it is a leftover migration source or an unstarted target, so no guest runs in
            // it.
            return self.supervisor.stop(key, StopMode::Kill).await;
        };
        let seconds = vm.stop_timeout_s();
        let exit = self.supervisor.stop_within(key, StopMode::Shutdown, Duration::from_secs(seconds.into()));
        self.report_step(match exit.await {
            GuestExit::PowerCut => {
                format!("vm {}: its power was cut because the guest did not shut down", vm.name)
            }
            _ => format!("vm {} is shut down", vm.name),
        });
    }

    /// Waits until this host's restartable VMs are placed on other hosts. They are placed at once only if this host can
    /// still tell the pool that it accepts no VMs.
    async fn wait_for_placement(&self) {
        let me = self.context.host;
        let waits = |state: &PoolState| {
            let may_leave = |vm: &Vm| vm.ha() == HaPolicy::Restart && state.host_for(vm).is_ok();
            state.vms_on(me).any(may_leave)
        };
        let mut states = self.context.consensus.watch();
        let placed = states.wait_for(|state| !waits(state));
        // Ignore a timeout: VMs that aren't placed elsewhere in time are recovered by HA once this host is declared
        // down.
        let _ = tokio::time::timeout(PLACE_TIMEOUT, placed).await;
    }

    fn marker_path(&self) -> PathBuf {
        self.context.data_dir.join(MARKER_FILE)
    }
}

/// Returns whether a VM of this host is migrating or could migrate. A VM in post-copy runs elsewhere already, but still
/// needs its memory from this host.
fn can_migrate(state: &PoolState, me: HostId) -> bool {
    let leaves =
        state.running_migrations().any(|migration| migration.source == me && migration.is_under_way());
    let can =
        |vm: &Vm| vm.intent.is_some() || vm.is_reported_running() && state.migration_target(vm.id).is_ok();
    leaves || state.vms_on(me).any(can)
}

fn names(state: &PoolState, me: HostId) -> BTreeMap<VmId, String> {
    state.vms_on(me).map(|vm| (vm.id, vm.name.clone())).collect()
}

/// Takes the host out of maintenance after a boot, if only the evacuation had put it there.
pub async fn restore_after_boot(context: NodeContext) {
    let path = context.data_dir.join(MARKER_FILE);
    let Ok(word) = fs::read_to_string(&path) else { return };
    let before = IN_SERVICE.into_iter().find(|duty| duty.as_str() == word.trim());
    if !context.caught_up().await {
        return;
    }
    let me = context.host;
    let mut states = context.consensus.watch();
    let up = states.wait_for(|state| state.hosts.get(&me).is_some_and(|host| host.state == HostState::Up));
    tokio::select! {
        up = up => if up.is_err() { return },
        () = context.shutdown.cancelled() => return,
    }
    // Return the host to service only if it is still in maintenance, since an operator may have changed its state
    // meanwhile. Read the state only once, because the first restore command changes it.
    let duty = context.consensus.local().hosts.get(&me).map(|host| host.duty);
    let is_out = duty.is_some_and(|duty| !IN_SERVICE.contains(&duty));
    let commands = before.filter(|_| is_out).map(|before| restore_commands(me, before)).unwrap_or_default();
    tokio::select! {
        () = propose_in_order(commands, RETRY, |command| context.try_report(command)) => {}
        () = context.shutdown.cancelled() => return,
    }
    if let Err(error) = fs::remove_file(&path) {
        tracing::warn!(path = %path.display(), %error, "can't remove the marker file of the last evacuation");
    }
    tracing::info!(restored = is_out, "this host has started again after a system shutdown");
}

/// Proposes `commands` to the pool one after another, retrying each after `pause` until it is accepted.
async fn propose_in_order<F>(commands: Vec<Command>, pause: Duration, propose: impl Fn(Command) -> F)
where
    F: Future<Output = Result<(), ReportError>>,
{
    for command in commands {
        while let Err(error) = propose(command.clone()).await {
            tracing::warn!(%error, "this host can't exit maintenance yet; retrying");
            tokio::time::sleep(pause).await;
        }
    }
}

/// Stops all processes concurrently, except that the VMs of a group with a start order stop in reverse order.
async fn stop_in_order<F: Future>(
    supervisor: &Supervisor,
    state: &PoolState,
    stop: impl Fn(ProcessKey) -> F,
) -> Vec<F::Output> {
    let processes: Vec<(ProcessKey, CancellationToken)> =
        supervisor.processes().into_iter().map(|process| (process.key, CancellationToken::new())).collect();
    let ends = processes.iter().map(|(key, stopped)| {
        let first: Vec<Subject> = match key.subject {
            Subject::Vm(id) => state.stops_after(id).map(|vm| Subject::Vm(vm.id)).collect(),
            Subject::Volume(_) => Vec::new(),
        };
        let first = processes.iter().filter(move |(other, _)| first.contains(&other.subject));
        let first = join_all(first.map(|(_, stopped)| stopped.cancelled()));
        let stop = &stop;
        async move {
            first.await;
            let end = stop(*key).await;
            stopped.cancel();
            end
        }
    });
    join_all(ends).await
}

/// Shuts down all processes of a host whose daemon is down, using the stop order and timeouts in `state`, the last
/// known pool state. Returns the number of guests that were powered off forcibly.
pub async fn shut_down_without_daemon(supervisor: &Supervisor, state: &PoolState) -> usize {
    let stop = |key: ProcessKey| {
        let (mode, vm) = match key.subject {
            Subject::Vm(id) => (StopMode::Shutdown, state.vms.get(&id)),
            Subject::Volume(_) => (StopMode::PowerOff, None),
        };
        let seconds = vm.map_or(STOP_TIMEOUT_S_DEFAULT, Vm::stop_timeout_s);
        supervisor.stop_within(key, mode, Duration::from_secs(seconds.into()))
    };
    let ends = stop_in_order(supervisor, state, stop).await;
    ends.into_iter().filter(|exit| *exit == GuestExit::PowerCut).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{
        cell::{Cell, RefCell},
        future::ready,
    };

    #[tokio::test]
    async fn a_cordoned_host_is_cordoned_again_although_the_majority_fails_in_between() {
        let host = HostId(3);
        let (proposals, accepted) = (Cell::new(0), RefCell::new(Vec::new()));
        let propose = |command: Command| {
            proposals.set(proposals.get() + 1);
            if matches!(proposals.get(), 2 | 3) {
                return ready(Err(ReportError::Lagging { index: 1 }));
            }
            accepted.borrow_mut().push(command);
            ready(Ok(()))
        };
        propose_in_order(restore_commands(host, HostMaintenance::Cordoned), Duration::ZERO, propose).await;
        let expected = [HostCommand::UncordonHost { host }, HostCommand::CordonHost { host }];
        assert_eq!(accepted.into_inner(), expected.map(Command::Host));
    }
}
