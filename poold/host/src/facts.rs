//! What this host tells the pool of itself besides what its replica server announces: its logical CPUs, what its processor can
//! be to guests, the memory that its kernel keeps in huge pages, the version of its daemon with the feature level that it
//! supports, and what keeps VMs from running here.

use crate::supervisor::{Ability, Gate, Supervisor};
use pool_state::{
    Command,
    command::{Govern, HostCommand},
    features::Feature,
    limits::TEXT_BYTES_MAX,
    state::{HaPolicy, Host, HostAddresses, Vm},
};
use poold_core::config::HostConfig;
use poold_core::context::NodeContext;
use poold_core::looks::{self, Looks};
use proto::{ByteCount, HostCpu, LaterFeatures};
use std::{collections::BTreeMap, time::Duration};

/// Between two looks at what an operator may change while the daemon runs.
const LOOK_INTERVAL: Duration = Duration::from_secs(3);

/// What does not change while the daemon runs.
struct Fixed {
    cpus: u32,
    cpu: HostCpu,
}

/// Proposes each fact once it differs from the state.
pub async fn run(context: NodeContext) {
    let cpus = std::thread::available_parallelism().map_or(0, |count| count.get());
    let cpu = vmm::host_cpu().unwrap_or_else(|error| {
        tracing::warn!(%error, "what guests could see of this host's processor is unknown");
        HostCpu::default()
    });
    let fixed = Fixed { cpus: u32::try_from(cpus).unwrap_or(u32::MAX), cpu };
    let me = context.host;
    let mut states = context.consensus.watch();
    let mut configured = HostConfig::load(&context.data_dir).ok().flatten().map(|config| config.host_name);
    loop {
        let state = states.borrow_and_update().clone();
        let known = state.hosts.get(&me);
        if let Some((host, configured)) = known.and_then(|host| Some((host, configured.take()?)))
            && host.name != configured
        {
            tracing::warn!(
                "poold.toml calls this host {configured}, and the pool {}: a name can't be changed there; write host_name = \"{}\"",
                host.name,
                host.name
            );
        }
        let told = told(&fixed, state.settings.feature_level);
        let due = known.and_then(|host| due(&context, host, &told).or_else(|| huge_memory_due(host)));
        let is_settled = known.is_some() && due.is_none();
        if let Some(fact) = due {
            context.report(fact).await;
        }
        tokio::select! {
            changed = states.changed(), if !is_settled => if changed.is_err() { return },
            () = looks::next(LOOK_INTERVAL) => {}
            () = context.shutdown.cancelled() => return,
        }
    }
}

/// As far as every daemon of the pool knows such facts.
fn told(Fixed { cpus, cpu }: &Fixed, level: u32) -> Fixed {
    let mut cpu = *cpu;
    if level < Feature::ConsistentCpus.level() {
        cpu.features = cpu.features.without_mitigations();
    }
    if level < Feature::LaterCpus.level() {
        cpu.features.later = LaterFeatures::default();
    }
    Fixed { cpus: *cpus, cpu }
}

/// The first fact that the state lacks.
fn due(context: &NodeContext, known: &Host, Fixed { cpus, cpu }: &Fixed) -> Option<Command> {
    let (host, version, feature_level) = (context.host, env!("CARGO_PKG_VERSION"), context.feature_level);
    if known.cpus != *cpus {
        return Some(Command::Host(HostCommand::SetHostCpus { host, cpus: *cpus }));
    }
    if known.cpu != *cpu {
        return Some(Command::Host(HostCommand::SetHostCpu { host, cpu: *cpu }));
    }
    let addresses = addresses(context);
    // Only then does every host know what they are for.
    if known.addresses != addresses && context.consensus.local().has_feature(Feature::HostAddresses) {
        return Some(Command::Host(HostCommand::SetHostAddresses { host, addresses }));
    }
    let differs = (known.version.as_str(), known.feature_level) != (version, feature_level);
    let version = version.to_owned();
    differs.then_some(Command::Govern(Govern::SetHostVersion { host, version, feature_level }))
}

/// What the other hosts must know of the addresses in poold.toml.
fn addresses(context: &NodeContext) -> HostAddresses {
    HostAddresses {
        storage: context.storage_address.map(|address| address.to_string()).unwrap_or_default(),
        migration: context.migration_address.map(|address| address.to_string()).unwrap_or_default(),
        migration_ports: context.migration_ports.map(|ports| (ports.first, ports.last)),
    }
}

fn huge_memory_due(known: &Host) -> Option<Command> {
    let memory: ByteCount = vmm::huge_memory().total;
    (known.huge_memory != memory)
        .then_some(Command::Host(HostCommand::SetHostHugeMemory { host: known.id, memory }))
}

/// Tells the pool what keeps VMs from running here, and lets them begin when nothing does.
pub async fn watch_ability(context: NodeContext, supervisor: Supervisor, mut ability: Ability) {
    let (mut said, mut is_caught_up) = (None, false);
    let mut looks = Looks::every(LOOK_INTERVAL);
    loop {
        tokio::select! {
            () = looks.next() => {}
            () = context.shutdown.cancelled() => return,
        }
        if supervisor.is_closed() {
            ability.doubt();
        }
        let looked = tokio::task::spawn_blocking(move || (ability.look(), ability)).await;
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
                Err(problem) => tracing::error!("no VM can run at this host: {problem}"),
                Ok(program) => tracing::info!(program = %program.display(), "VMs can run at this host"),
            }
            said = Some(found.clone());
        }
        if let Ok(program) = &found {
            supervisor.use_program(program.clone());
        }
        // What this host said last may be newer than what it knows of the state.
        is_caught_up = is_caught_up || context.caught_up().await;
        if !is_caught_up {
            return;
        }
        if let Some(report) = due_of_ability(&context, &supervisor, found.err()) {
            match context.try_report(report).await {
                // The next one, or the gate, which opens when the pool knows.
                Ok(()) => looks.hurry(),
                Err(error) => tracing::warn!(%error, "the pool does not know yet whether VMs can run here"),
            }
        }
    }
}

/// Sets the gate, and returns what the pool must be told: a problem, that there is none, or that a VM must boot elsewhere.
fn due_of_ability(
    context: &NodeContext,
    supervisor: &Supervisor,
    problem: Option<String>,
) -> Option<Command> {
    let (me, state) = (context.host, context.consensus.local());
    let known = state.hosts.get(&me)?.problem();
    if !state.has_feature(Feature::AbleHosts) {
        supervisor.set_gate(Gate::Unwatched);
        return None;
    }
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
    // Behind the closed gate: what is not there now does not come.
    let present = supervisor.present_keys();
    let is_gone = |vm: &&Vm| !present.iter().any(|key| key.is_of(vm.id));
    // Those that nobody is to start elsewhere wait for the next boot of this machine.
    let may_leave = |vm: &&Vm| supervisor.goes_down().is_none() || vm.ha() == HaPolicy::Restart;
    state.vms_on(me).filter(is_gone).filter(may_leave).find_map(|vm| state.way_out(vm))
}
