//! What a host does when its machine goes down: no guest loses its power if that can be helped.
//!
//! ```text
//!  nothing begins here any more ─▶ VMs move away, live ─▶ the others are shut down ─▶ they boot elsewhere, where they may
//!                                    └── none can, or the time is over ──▲          └─▶ or here, after the next boot
//!  next boot ─▶ the host is back in service, and its VMs come back
//! ```
//! Works without a majority, too: then all VMs are shut down, and start here again.
//!
//! Invariant: a VM that was shut down for this is still wanted. [`Supervisor::go_down`] tells its end from one that somebody asked for.

use crate::supervisor::{StopMode, Subject, Supervisor};
use futures::future::join_all;
use pool_state::{
    Command, PoolState,
    command::HostCommand,
    limits::STOP_TIMEOUT_S_DEFAULT,
    state::{HaPolicy, HostDuty, HostState, Vm},
};
use poold_core::{
    context::{NodeContext, ReportError},
    identity::write_private,
};
use proto::{GuestExit, HostId, ProcessKey, VmId};
use std::{collections::BTreeMap, fs, path::PathBuf, time::Duration};
use tokio::{sync::mpsc, time::Instant};
use tokio_util::sync::CancellationToken;

/// How long the pool may take to accept the drain; without it, VMs are shut down.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(5);

/// Between two looks without a change of the state.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// How long VMs that were shut down may take to get a place elsewhere. Those that get none are recovered when the host is lost.
const PLACE_TIMEOUT: Duration = Duration::from_secs(10);

/// Between two attempts to put the host back into service.
const RETRY: Duration = Duration::from_secs(5);

/// File in the data folder that says what the host was allowed to do before its machine went down.
const NOTE: &str = "evacuated";

/// What an operator lets a host do that has VMs. With any other duty an operator has emptied it, or is about to; that stays as it is.
const IN_SERVICE: [HostDuty; 2] = [HostDuty::Active, HostDuty::Cordoned];

/// What brings a host that was drained back to what it did before.
fn way_back(host: HostId, before: HostDuty) -> Vec<Command> {
    let commands = match before {
        HostDuty::Active => vec![HostCommand::RestoreHost { host }],
        HostDuty::Cordoned => vec![HostCommand::UncordonHost { host }, HostCommand::CordonHost { host }],
        HostDuty::Draining { .. } | HostDuty::Maintenance => Vec::new(),
    };
    commands.into_iter().map(Command::Host).collect()
}

/// Empties this host.
#[derive(Clone)]
pub struct Evacuation {
    context: NodeContext,
    supervisor: Supervisor,
    steps: mpsc::Sender<String>,
}

impl Evacuation {
    /// One that tells its steps in sentences, to whomever still listens.
    #[must_use]
    pub fn new(context: NodeContext, supervisor: Supervisor, steps: mpsc::Sender<String>) -> Self {
        Self { context, supervisor, steps }
    }

    /// Returns when no process is left here.
    pub async fn run(self, move_within: Duration) {
        tracing::warn!(?move_within, "this machine goes down: its VMs leave");
        self.supervisor.go_down();
        self.move_away(Instant::now() + move_within).await;
        let state = self.context.consensus.local();
        stop_in_order(&self.supervisor, &state, |key| self.shut_down(key)).await;
        self.wait_for_places().await;
        self.tell("no VM is left on this host".to_owned());
    }

    fn tell(&self, step: String) {
        tracing::info!("{step}");
        // Whoever has asked may be gone, or slow; the log has it.
        let _ = self.steps.try_send(step);
    }

    async fn move_away(&self, deadline: Instant) {
        let me = self.context.host;
        let mut states = self.context.consensus.watch();
        let state = states.borrow_and_update().clone();
        if Instant::now() >= deadline || !can_move(&state, me) {
            return;
        }
        if let Some(before) = state.hosts.get(&me).map(|host| host.duty).filter(|it| IN_SERVICE.contains(it))
            && let Err(error) = write_private(&self.note(), before.as_str().as_bytes())
        {
            tracing::warn!(%error, "this host stays out of service after the next boot, until `poolctl host restore`");
        }
        let drain = Command::Host(HostCommand::DrainHost { host: me });
        match tokio::time::timeout(ACCEPT_TIMEOUT, self.context.try_report(drain)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => return self.tell(format!("no VM can move away: {error}")),
            Err(_) => return self.tell("no VM can move away: the pool has no majority".to_owned()),
        }
        let mut here = names(&state, me);
        loop {
            let state = states.borrow_and_update().clone();
            let left = names(&state, me);
            for (vm, name) in here.iter().filter(|(vm, _)| !left.contains_key(vm)) {
                let host = state.vms.get(vm).and_then(|vm| vm.placement);
                if let Some(host) = host {
                    self.tell(format!("vm {name} has moved to host {}", state.host_name(host)));
                }
            }
            here = left;
            if !can_move(&state, me) {
                return;
            }
            tokio::select! {
                changed = states.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(LOOK_INTERVAL) => {}
                () = tokio::time::sleep_until(deadline) => {
                    let names = here.values().map(String::as_str).collect::<Vec<_>>().join(", ");
                    return self.tell(format!("not moved in time: vm {names}"));
                }
            }
        }
    }

    async fn shut_down(&self, key: ProcessKey) {
        let state = self.context.consensus.local();
        let Subject::Vm(id) = key.subject else {
            self.supervisor.stop(key, StopMode::PowerOff).await;
            return;
        };
        let vm = state.vms.get(&id).filter(|vm| vm.process_epoch() == key.epoch);
        let Some(vm) = vm else {
            // Of a move that has come or gone: nobody's guest runs in it.
            return self.supervisor.stop(key, StopMode::Kill).await;
        };
        let seconds = vm.stop_timeout_s();
        let exit = self.supervisor.stop_within(key, StopMode::Shutdown, Duration::from_secs(seconds.into()));
        self.tell(match exit.await {
            GuestExit::PowerCut => {
                format!("vm {}: its power was cut, since its guest did not shut itself down", vm.name)
            }
            _ => format!("vm {} is shut down", vm.name),
        });
    }

    /// VMs that may boot elsewhere do so at once, as long as this host can still say that it takes none.
    async fn wait_for_places(&self) {
        let me = self.context.host;
        let waits = |state: &PoolState| {
            let may_leave = |vm: &Vm| vm.ha() == HaPolicy::Restart && state.host_for(vm).is_ok();
            state.vms_on(me).any(may_leave)
        };
        let mut states = self.context.consensus.watch();
        let placed = states.wait_for(|state| !waits(state));
        // Late ones are recovered as those of any lost host.
        let _ = tokio::time::timeout(PLACE_TIMEOUT, placed).await;
    }

    fn note(&self) -> PathBuf {
        self.context.data_dir.join(NOTE)
    }
}

/// Whether a VM of this host moves, or could. One that runs elsewhere already may still need its memory from here.
fn can_move(state: &PoolState, me: HostId) -> bool {
    let leaves =
        state.running_migrations().any(|migration| migration.source == me && migration.is_under_way());
    let can =
        |vm: &Vm| vm.intent.is_some() || vm.is_reported_running() && state.migration_target(vm.id).is_ok();
    leaves || state.vms_on(me).any(can)
}

fn names(state: &PoolState, me: HostId) -> BTreeMap<VmId, String> {
    state.vms_on(me).map(|vm| (vm.id, vm.name.clone())).collect()
}

/// After a boot: puts the host back into service, if its machine alone had taken it out.
pub async fn come_back(context: NodeContext) {
    let path = context.data_dir.join(NOTE);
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
    // An operator may have decided otherwise meanwhile. Asked once: the first command already changes the answer.
    let duty = context.consensus.local().hosts.get(&me).map(|host| host.duty);
    let is_out = duty.is_some_and(|duty| !IN_SERVICE.contains(&duty));
    let commands = before.filter(|_| is_out).map(|before| way_back(me, before)).unwrap_or_default();
    tokio::select! {
        () = propose_in_turn(commands, RETRY, |command| context.try_report(command)) => {}
        () = context.shutdown.cancelled() => return,
    }
    if let Err(error) = fs::remove_file(&path) {
        tracing::warn!(path = %path.display(), %error, "the note of the last shutdown stays");
    }
    tracing::info!(restored = is_out, "this host is back after a shutdown of its machine");
}

/// Proposes each command until it is accepted, and only then the next one.
async fn propose_in_turn<F>(commands: Vec<Command>, pause: Duration, propose: impl Fn(Command) -> F)
where
    F: Future<Output = Result<(), ReportError>>,
{
    for command in commands {
        while let Err(error) = propose(command.clone()).await {
            tracing::warn!(%error, "this host is not back in service yet");
            tokio::time::sleep(pause).await;
        }
    }
}

/// Stops all processes at the same time, except that a VM of an ordered group waits for the VMs that the group starts after it.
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

/// Shuts down all processes of a host whose daemon is down, with the stop order and timeouts of its last `state`. Returns the number of
/// guests whose power was cut.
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
        propose_in_turn(way_back(host, HostDuty::Cordoned), Duration::ZERO, propose).await;
        let expected = [HostCommand::UncordonHost { host }, HostCommand::CordonHost { host }];
        assert_eq!(accepted.into_inner(), expected.map(Command::Host));
    }
}
