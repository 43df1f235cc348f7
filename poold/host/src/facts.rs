//! Reports host facts to the pool, other than those that the replica server announces: the number of logical CPUs, the
//! CPU features available to guests, huge page memory, the daemon's version and feature level, and any problem that
//! prevents VMs from running. Support for q35 VMs is reported separately, since probing QEMU takes time.

use crate::supervisor::{Ability, Gate, Supervisor, qemu_ability::QemuAbility};
use pool_state::{
    Command,
    command::{Govern, HostCommand},
    limits::TEXT_BYTES_MAX,
    state::{HaPolicy, Host, HostAddresses, Vm},
};
use poold_core::context::NodeContext;
use poold_core::polling::{self, PollTimer};
use proto::{ByteCount, HostCpu};
use std::{collections::BTreeMap, time::Duration};

/// Polling interval for host properties that an operator may change while the daemon runs.
const POLL_INTERVAL: Duration = Duration::from_secs(3);

/// Host facts that don't change while the daemon runs.
struct StaticFacts {
    cpus: u32,
    cpu: HostCpu,
}

/// Keeps this host's hardware facts, such as its CPUs and huge pages, up to date in the pool state by proposing each
/// change.
pub async fn run(context: NodeContext) {
    let cpus = std::thread::available_parallelism().map_or(0, |count| count.get());
    let cpu = kvm_host::host_cpu().unwrap_or_else(|error| {
        tracing::warn!(%error, "can't determine the CPU features that this host offers to guests");
        HostCpu::default()
    });
    let fixed = StaticFacts { cpus: u32::try_from(cpus).unwrap_or(u32::MAX), cpu };
    let me = context.host;
    let mut states = context.consensus.watch();
    loop {
        let state = states.borrow_and_update().clone();
        let known = state.hosts.get(&me);
        let due =
            known.and_then(|host| next_update(&context, host, &fixed).or_else(|| huge_memory_update(host)));
        let is_settled = known.is_some() && due.is_none();
        if let Some(fact) = due {
            context.report(fact).await;
        }
        tokio::select! {
            changed = states.changed(), if !is_settled => if changed.is_err() { return },
            () = polling::next(POLL_INTERVAL) => {}
            () = context.shutdown.cancelled() => return,
        }
    }
}

/// Returns a command that updates one outdated property of this host (CPUs, addresses or version) in the pool state, or
/// `None` if all are current.
fn next_update(
    context: &NodeContext,
    known: &Host,
    StaticFacts { cpus, cpu }: &StaticFacts,
) -> Option<Command> {
    let (host, version, feature_level) = (context.host, env!("CARGO_PKG_VERSION"), context.feature_level);
    if known.cpus != *cpus {
        return Some(Command::Host(HostCommand::SetHostCpus { host, cpus: *cpus }));
    }
    if known.cpu != *cpu {
        return Some(Command::Host(HostCommand::SetHostCpu { host, cpu: *cpu }));
    }
    let addresses = addresses(context);
    if known.addresses != addresses {
        return Some(Command::Host(HostCommand::SetHostAddresses { host, addresses }));
    }
    let differs = (known.version.as_str(), known.feature_level) != (version, feature_level);
    let version = version.to_owned();
    differs.then_some(Command::Govern(Govern::SetHostVersion { host, version, feature_level }))
}

/// Returns the addresses from poold.toml that other hosts need to know.
fn addresses(context: &NodeContext) -> HostAddresses {
    HostAddresses {
        storage: context.storage_address.map(|address| address.to_string()).unwrap_or_default(),
        migration: context.migration_address.map(|address| address.to_string()).unwrap_or_default(),
        migration_ports: context.migration_ports.map(|ports| (ports.first, ports.last)),
    }
}

fn huge_memory_update(known: &Host) -> Option<Command> {
    let memory: ByteCount = kvm_host::huge_memory().total;
    (known.huge_memory != memory)
        .then_some(Command::Host(HostCommand::SetHostHugeMemory { host: known.id, memory }))
}

/// Keeps this host's support for q35 VMs up to date in the pool state.
pub async fn watch_qemu(context: NodeContext) {
    if !context.caught_up().await {
        return;
    }
    let mut ability = QemuAbility::default();
    loop {
        let settings = context.qemu.clone();
        let checked =
            tokio::task::spawn_blocking(move || (ability.check(&settings).bounded(), ability)).await;
        let Ok((qemu, same)) = checked else { return };
        ability = same;
        let (host, state) = (context.host, context.consensus.local());
        if state.hosts.get(&host).is_some_and(|known| known.qemu != qemu) {
            context.report(Command::Host(HostCommand::SetHostQemu { host, qemu })).await;
        }
        tokio::select! {
            () = polling::next(POLL_INTERVAL) => {}
            () = context.shutdown.cancelled() => return,
        }
    }
}

/// Reports to the pool any problem that prevents VMs from running on this host, and allows VM starts when there is
/// none.
pub async fn watch_ability(context: NodeContext, supervisor: Supervisor, mut ability: Ability) {
    let (mut said, mut is_caught_up) = (None, false);
    let mut ticks = PollTimer::every(POLL_INTERVAL);
    loop {
        tokio::select! {
            () = ticks.next() => {}
            () = context.shutdown.cancelled() => return,
        }
        if supervisor.is_closed() {
            ability.invalidate();
        }
        let looked = tokio::task::spawn_blocking(move || (ability.check(), ability)).await;
        let Ok((found, same)) = looked else { return };
        ability = same;
        let found = match supervisor.goes_down() {
            Some(reason) => Err(reason.to_owned()),
            None => found,
        };
        let found = found.map_err(|mut problem| {
            problem.truncate(problem.floor_char_boundary(TEXT_BYTES_MAX));
            problem
        });
        if said.as_ref() != Some(&found) {
            match &found {
                Err(problem) => tracing::error!("no VM can run on this host: {problem}"),
                Ok(program) => tracing::info!(program = %program.display(), "VMs can run on this host"),
            }
            said = Some(found.clone());
        }
        if let Ok(program) = &found {
            supervisor.use_program(program.clone());
        }
        // Catch up with the Raft log first, because the local pool state may not yet include this host's last report.
        is_caught_up = is_caught_up || context.caught_up().await;
        if !is_caught_up {
            return;
        }
        if let Some(report) = next_ability_report(&context, &supervisor, found.err()) {
            match context.try_report(report).await {
                // The pool has recorded whether this host can run VMs. Poll again at once, to send any follow-up report
                // or to start allowing VMs here.
                Ok(()) => ticks.hurry(),
                Err(error) => {
                    tracing::warn!(%error, "can't report to the pool whether this host can run VMs")
                }
            }
        }
    }
}

/// Allows or blocks process starts in the supervisor according to `problem`, and returns the next command to propose.
/// That command reports that this host can't run VMs, that it can again, or that a VM must boot elsewhere.
fn next_ability_report(
    context: &NodeContext,
    supervisor: &Supervisor,
    problem: Option<String>,
) -> Option<Command> {
    let (me, state) = (context.host, context.consensus.local());
    let known = state.hosts.get(&me)?.problem();
    match &problem {
        Some(problem) => supervisor.set_gate(Gate::Closed(problem.clone())),
        None if known.is_none() => supervisor.set_gate(Gate::Open),
        None => {}
    }
    if known != problem.as_deref() {
        let labels = BTreeMap::from([(Host::PROBLEM_LABEL.to_owned(), problem)]);
        return Some(Command::Host(HostCommand::SetHostLabels { host: me, labels }));
    }
    problem?;
    // List the processes on this host. The supervisor already refuses to start new ones, so none can be missing from
    // the list.
    let present = supervisor.present_keys();
    let is_gone = |vm: &&Vm| !present.iter().any(|key| key.is_of(vm.id));
    // While this host shuts down, relocate only VMs with automatic restart; the others wait for its next boot.
    let may_leave = |vm: &&Vm| supervisor.goes_down().is_none() || vm.ha() == HaPolicy::Restart;
    state.vms_on(me).filter(is_gone).filter(may_leave).find_map(|vm| state.relocate_stranded(vm))
}
