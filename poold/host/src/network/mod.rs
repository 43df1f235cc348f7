//! Host networking: sets up the bridges, VLANs and NAT of the pool's networks, and the taps of this host's VMs.
//!
//! ```text
//!  applied state ─▶ wanted ─┐
//!  kernel: links ─▶ seen ───┼─▶ plan (pure) ─▶ steps ─▶ kernel        again until nothing is left to do
//!  VM processes ─▶ taps ────┘
//! ```
//! - [`plan`]: computes the steps from the desired configuration and the existing links ([`link`]).
//! - [`kernel`]: manages links, addresses and routes through rtnetlink. [`tap`]: creates the tap devices of VMs.
//! - [`firewall`]: maintains the [`nat`] table, the forwarding sysctl ([`routing`]) and the [`iptables`] rules.
//!   [`forward`] searches the [`ruleset`] for other programs' chains that drop guest traffic.
//! - [`changes`]: netlink notifications, which avoid a new [`listing`] of unchanged links.
//! - [`report`]: this host's network status for the pool. [`neighbours`]: detects conflicts with a VM's address through
//!   [`arp`].
//!
//! Reconciliation is level-triggered: anything that an operator or a reboot removes is restored, and anything that the
//! pool no longer needs is removed. The pool's links carry an alias that names pool and host; a link without it is
//! never removed. The daemon opens a tap and attaches it to its bridge, but then only the VM process holds it, so the
//! tap lives exactly as long as that process.

mod arp;
mod changes;
mod conntrack;
mod firewall;
mod forward;
mod interfaces;
mod iptables;
mod kernel;
mod link;
mod link_name;
mod listeners;
mod listing;
mod namespace;
mod nat;
mod neighbours;
mod netfilter;
mod overlap;
mod overlay;
mod plan;
mod programs;
mod report;
mod resolvers;
mod router;
mod routing;
mod ruleset;
#[cfg(test)]
mod sandbox;
mod tap;
mod trunks;
mod udp_flows;

pub use forward::forward_drops;
pub use interfaces::host_interfaces;
pub use overlap::check_subnet_here;
pub use plan::Problem;
pub use tap::{TapError, name as tap_name};

use crate::supervisor::{Privilege, ProcessKey, Supervisor};
use firewall::{Findings, Firewall, FirewallInputs};
use kernel::{Kernel, KernelError};
use link::{Link, LinkOwner};
use listing::Listing;
use plan::DesiredNetworks;
use pool_state::{
    Command, PoolState,
    command::{NetworkCommand, PrivateCommand},
    state::{HostNetwork, NetworkFault, Unready, Vm},
};
use poold_core::context::NodeContext;
use poold_core::polling::{self, PollTimer};
use proto::{MacAddress, NetworkId};
use resolvers::name_servers;
use routing::Routing;
use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
    os::fd::OwnedFd,
    path::Path,
    sync::{Arc, PoisonError},
    time::{Duration, Instant},
};
use tokio::sync::Mutex;

/// Interval between reconciliation passes, which bounds how long an external change persists.
const PASS_INTERVAL: Duration = Duration::from_secs(3);

/// Interval between checks for network status changes to report. It is shorter than the time that a fault must persist,
/// so that a lasting fault is reported promptly.
const REPORT_INTERVAL: Duration = Duration::from_millis(1500);

/// The problem reported for every network on this host if the daemon does not run as root.
const NOT_ROOT: &str = "poold does not run as root there, so it can't create taps and bridges";

/// Failure to prepare the networks of a VM.
#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    /// The network can't be set up on this host.
    #[error("network {network} is not ready on this host: {problem}")]
    NotReady {
        /// Name of the network that is not ready.
        network: String,
        /// The reason why the network is not ready, and the remedy.
        problem: Problem,
    },
    /// The daemon does not run as root.
    #[error("VMs with networks need poold to run as root: it creates taps and bridges")]
    NotRoot,
    /// An rtnetlink request has failed.
    #[error(transparent)]
    Kernel(#[from] KernelError),
    /// A tap device can't be opened.
    #[error(transparent)]
    Tap(#[from] TapError),
    /// The firewall task was cancelled because the daemon is shutting down.
    #[error("the firewall rules were not set: {0}")]
    Interrupted(#[from] tokio::task::JoinError),
}

/// The inputs from which this host's network status report is built.
#[derive(Debug, PartialEq)]
struct ReportInputs {
    revision: u64,
    findings: Findings,
    name_servers: Vec<IpAddr>,
    links: Arc<[Link]>,
}

struct Shared {
    context: NodeContext,
    privilege: Privilege,
    /// The host's firewall rules. This lock also serializes the network reconciliation passes.
    backends: Arc<Mutex<Backends>>,
    last_pass: std::sync::Mutex<Pass>,
    listing: Listing,
}

/// The result of a reconciliation pass.
#[derive(Default)]
struct Pass {
    /// Problems with the firewall and the network links that this reconciliation pass found.
    findings: Findings,
    mtus: BTreeMap<NetworkId, u32>,
    /// The key of this host's WireGuard interface.
    public_key: Option<[u8; 32]>,
}

/// Host-dependent settings of guest NICs.
#[derive(Debug, Clone, Default)]
pub struct HostDefaults {
    /// Name servers for NAT networks that have none of their own.
    pub dns: Vec<Ipv4Addr>,
    /// The MTU of each network on this host, which the pool state may not have yet.
    pub mtus: BTreeMap<NetworkId, u32>,
}

/// Handle of this host's networks. Clones share their state.
#[derive(Clone)]
pub struct Networks {
    shared: Arc<Shared>,
}

impl Networks {
    /// Creates the handle for the host's networks, without changing the host's network configuration.
    pub fn new(context: NodeContext, privilege: Privilege, boot_id: &str) -> Self {
        let firewall =
            Firewall::new(Routing::new(&context.data_dir, Path::new("/"), boot_id), &context.data_dir);
        let backends =
            Backends { firewall, overlay: Default::default(), trunks: Default::default(), began: None };
        let (backends, last_pass) = (Arc::new(Mutex::new(backends)), std::sync::Mutex::default());
        Self { shared: Arc::new(Shared { context, privilege, backends, last_pass, listing: Listing::new() }) }
    }

    /// Returns the NIC settings for a VM whose taps have just been opened.
    #[must_use]
    pub fn defaults(&self) -> HostDefaults {
        HostDefaults { dns: nat::guest_dns(&name_servers()), mtus: self.last_pass().mtus.clone() }
    }

    /// Reconciles the host's networks and reports their status to the pool until the node stops.
    pub async fn run(self, supervisor: Supervisor, lease: crate::lease::LeaseClient) {
        if self.shared.context.caught_up().await {
            // Run status reporting in its own loop, so that it doesn't stall reconciliation when it blocks without
            // quorum.
            let routers = async {
                if self.shared.privilege != Privilege::None {
                    self.context().shutdown.run_until_cancelled(router::run(&self, &lease)).await;
                }
            };
            tokio::join!(self.reconcile_loop(&supervisor), self.report_loop(), routers);
        }
    }

    async fn reconcile_loop(&self, supervisor: &Supervisor) {
        if self.shared.privilege == Privilege::None {
            return;
        }
        let context = &self.shared.context;
        let mut states = context.consensus.watch();
        let mut last: Option<(DesiredNetworks, Instant)> = None;
        loop {
            let state = states.borrow_and_update().clone();
            let keys: Vec<_> = supervisor.processes().iter().map(|process| process.key).collect();
            let wanted = DesiredNetworks::of(&state, &keys).at_host(&state, context.host);
            let is_idle = wanted.is_empty() && !self.last_pass().findings.is_limiting;
            let is_due = match &last {
                Some((known, due)) if *known == wanted => !is_idle && *due <= Instant::now(),
                _ => true,
            };
            if is_due {
                match self.converge(&keys).await {
                    Ok(()) => last = Some((wanted, polling::due(PASS_INTERVAL).into_std())),
                    Err(error) => {
                        tracing::warn!(%error, "reconciling the networks of this host failed");
                    }
                }
            }
            tokio::select! {
                changed = states.changed() => if changed.is_err() { return },
                () = polling::next(PASS_INTERVAL) => {}
                () = context.shutdown.cancelled() => return,
            }
        }
    }

    /// Periodically reports the host's own networks and the readiness of the pool's networks.
    async fn report_loop(&self) {
        let context = &self.shared.context;
        let mut steady = report::ReportDebouncer::default();
        let mut last = None::<(ReportInputs, HostNetwork)>;
        let mut ticks = PollTimer::every(REPORT_INTERVAL);
        loop {
            tokio::select! {
                () = ticks.next() => {}
                () = context.shutdown.cancelled() => return,
            }
            let state = context.consensus.local();
            let new_key = self
                .last_pass()
                .public_key
                .filter(|key| state.tunnels.get(&context.host).is_none_or(|it| it.public_key != *key));
            if let Some(public_key) = new_key {
                context.report(PrivateCommand::TunnelKey { host: context.host, public_key }.into()).await;
            }
            let known = state.hosts.get(&context.host);
            let Some(known) = known.map(|host| &host.network) else { continue };
            let links = self.links().await;
            let Ok(links) =
                links.inspect_err(|error| tracing::debug!(%error, "can't inspect the networks of this host"))
            else {
                continue;
            };
            let basis = ReportInputs {
                revision: state.revision,
                findings: self.last_pass().findings.clone(),
                name_servers: name_servers(),
                links,
            };
            let unchanged = last.take().filter(|(before, _)| *before == basis);
            let found = unchanged.map_or_else(|| self.status(&state, &basis), |(_, found)| found);
            if let Some(network) = steady.update(Instant::now(), known, &found) {
                context.report(self.report(network)).await;
            }
            last = Some((basis, found));
        }
    }

    fn report(&self, network: HostNetwork) -> Command {
        Command::Network(NetworkCommand::HostNetwork { host: self.shared.context.host, network })
    }

    async fn links(&self) -> Result<Arc<[Link]>, KernelError> {
        self.shared.listing.links().await
    }

    fn status(&self, state: &PoolState, basis: &ReportInputs) -> HostNetwork {
        let (ours, wanted) =
            (self.ours(state), DesiredNetworks::of(state, &[]).at_host(state, self.context().host));
        let mut found =
            report::current_status(&ours, &wanted, &basis.links, &basis.findings, basis.name_servers.clone());
        if self.shared.privilege == Privilege::None {
            let missing = Unready { fault: NetworkFault::Missing, reason: NOT_ROOT.to_owned() };
            found.unready = state.networks.keys().map(|network| (*network, missing.clone())).collect();
        }
        found
    }

    fn context(&self) -> &NodeContext {
        &self.shared.context
    }

    fn ours(&self, state: &PoolState) -> LinkOwner {
        LinkOwner { pool_id: state.settings.pool_id.clone(), host: self.shared.context.host }
    }

    /// Immediately reports a network that prevents a VM from starting here, so that the VM can start elsewhere.
    async fn report_missing(&self, state: &PoolState, id: NetworkId, problem: &Problem) {
        let known = state.hosts.get(&self.shared.context.host).map(|host| host.network.clone());
        let missing = Unready { fault: NetworkFault::Missing, reason: problem.to_string() };
        if let Some(mut network) = known {
            network.unready.insert(id, missing);
            self.shared.context.report(self.report(network)).await;
        }
    }

    /// Opens a tap for each NIC of the VM's process, attached to its bridge but without carrier.
    ///
    /// # Errors
    /// Fails if a network is not ready on this host, or on a kernel error.
    pub async fn taps(
        &self,
        state: &PoolState,
        vm: &Vm,
        key: ProcessKey,
    ) -> Result<Vec<OwnedFd>, NetworkError> {
        if vm.running_spec().nics.is_empty() {
            return Ok(Vec::new());
        }
        if self.shared.privilege == Privilege::None {
            return Err(NetworkError::NotRoot);
        }
        // Set up the bridges first, so that a problem is reported before any tap is created.
        self.converge(&[]).await?;
        self.check_ready(state, vm).await?;
        let mut taps = Vec::new();
        for (number, _) in vm.running_spec().plugged_nics() {
            taps.push(tap::open(&tap::name(key, number)?)?);
        }
        self.converge(&[key]).await?;
        self.check_ready(state, vm).await?;
        Ok(taps)
    }

    /// Opens taps for hot-plugged NICs that the VM's process does not have yet, attached to their bridges but without
    /// carrier.
    ///
    /// # Errors
    /// Fails in the same cases as [`Self::taps`].
    pub async fn hotplug_taps(
        &self,
        state: &PoolState,
        vm: &Vm,
        key: ProcessKey,
        present: &[MacAddress],
    ) -> Result<Vec<(MacAddress, OwnedFd)>, NetworkError> {
        let nics = vm.running_spec().plugged_nics().filter_map(|(number, nic)| Some((number, nic.mac?)));
        // Skip NICs that are being hot-unplugged: the VM process may already have dropped one before the pool state
        // records that.
        let leaving: Vec<MacAddress> = vm.nics_to_release().collect();
        let missing: Vec<_> =
            nics.filter(|(_, mac)| !present.contains(mac) && !leaving.contains(mac)).collect();
        if missing.is_empty() {
            return Ok(Vec::new());
        }
        if self.shared.privilege == Privilege::None {
            return Err(NetworkError::NotRoot);
        }
        self.converge(&[]).await?;
        self.check_ready(state, vm).await?;
        let mut taps = Vec::new();
        for (number, mac) in missing {
            taps.push((mac, tap::open(&tap::name(key, number)?)?));
        }
        self.converge(&[key]).await?;
        Ok(taps)
    }

    async fn check_ready(&self, state: &PoolState, vm: &Vm) -> Result<(), NetworkError> {
        for nic in &vm.running_spec().nics {
            let problem = self.last_pass().findings.problems.get(&nic.network).cloned();
            if let Some(problem) = problem {
                self.report_missing(state, nic.network, &problem).await;
                let network = state.networks.get(&nic.network).map(|network| network.name.clone());
                let network = network.unwrap_or_else(|| nic.network.to_string());
                return Err(NetworkError::NotReady { network, problem });
            }
        }
        Ok(())
    }

    /// Reconciles links and firewall until they match the desired configuration.
    async fn converge(&self, keys: &[ProcessKey]) -> Result<(), NetworkError> {
        let asked = Instant::now();
        let mut backends = self.shared.backends.clone().lock_owned().await;
        // Hundreds of routers may ask at once, and one pass serves all that have waited for it.
        if keys.is_empty() && backends.began.is_some_and(|began| began > asked) {
            return Ok(());
        }
        let began = Instant::now();
        // A caller's older state would remove the links of newer networks.
        let state = &self.context().consensus.unfiltered();
        let (ours, wanted) =
            (self.ours(state), DesiredNetworks::of(state, keys).at_host(state, self.context().host));
        let listed = self.links().await?;
        let (links, planned) = Kernel::connect()?.converge(&ours, &wanted, listed.clone()).await?;
        if !Arc::ptr_eq(&links, &listed) {
            self.shared.listing.forget().await;
        }
        let (mut pass, mut backends) =
            tokio::task::spawn_blocking(move || (backends.apply(&ours, wanted, &links), backends)).await?;
        pass.findings.problems.extend(planned.problems);
        self.record_pass(state, pass);
        backends.began = Some(began);
        Ok(())
    }

    /// Records the result of a network reconciliation pass and logs any new problems.
    fn record_pass(&self, state: &PoolState, pass: Pass) {
        let mut last = self.last_pass();
        for (network, problem) in &pass.findings.problems {
            if last.findings.problems.get(network) != Some(problem) {
                let name = state.networks.get(network).map_or("?", |network| network.name.as_str());
                tracing::warn!(network = name, %problem, "a network is not ready on this host");
            }
        }
        *last = pass;
    }

    fn last_pass(&self) -> std::sync::MutexGuard<'_, Pass> {
        // Ignore lock poisoning: the result of the last reconciliation pass is only replaced whole, so it is always
        // consistent.
        self.shared.last_pass.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The parts of a pass that run programs, and therefore block.
struct Backends {
    firewall: Firewall,
    overlay: overlay::Overlay,
    trunks: trunks::Trunks,
    /// The start of the last complete pass.
    began: Option<Instant>,
}

impl Backends {
    fn apply(&mut self, ours: &LinkOwner, mut wanted: DesiredNetworks, links: &[Link]) -> Pass {
        let taken_ports = listeners::withhold_forwards(&mut wanted.nat);
        let overlay = self.overlay.apply(ours, &wanted.overlay, links);
        let dns = if wanted.nat.networks.is_empty() { Vec::new() } else { nat::guest_dns(&name_servers()) };
        let mut findings = self.firewall.apply(FirewallInputs::new(ours, &wanted, links, dns));
        findings
            .problems
            .extend(overlay.missing.into_iter().map(|(id, problem)| (id, Problem::Failed(problem))));
        findings.drops.extend(taken_ports.into_iter().chain(overlay.degraded));
        for (id, tap, vlans) in &wanted.trunks {
            findings.drops.extend(
                self.trunks
                    .apply(tap, vlans, links)
                    .err()
                    .map(|error| (*id, format!("can't add VLANs to {tap}: {error}"))),
            );
        }
        Pass { findings, mtus: report::mtus(&wanted, links), public_key: self.overlay.public_key }
    }
}
