//! Runs the routers of private networks that the pool has placed on this host.
//!
//! Two routers of a network never pass frames at once:
//! - A router's [`gate`] is open only within its host's lease, and a router is recovered only after that lease.
//! - After any gap in the lease, the gate reopens only when a linearizable read has confirmed the placement.
//! - In a move, the target prepares its router with a closed gate, and gets it after the source has closed its own.

mod config;
mod dns;
mod gate;
mod instance;
mod links;

use super::Networks;
use crate::lease::LeaseClient;
use config::RouterConfig;
use gate::Gate;
use instance::Instance;
use links::Links;
use pool_state::state::{PrivateNetwork, Router, Unfenced};
use pool_state::{PoolState, command::PrivateCommand};
use poold_core::{clock::boottime_ns, context::NodeContext};
use proto::{MacAddress, NetworkId};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::{io, time::Duration};
use tokio::time::{Instant, sleep, timeout};

/// The gate is extended this many times within a lease.
const RENEWALS_PER_LEASE: u64 = 5;
/// The pause between passes while the router announces itself, and the longest one.
const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(200);
const PASS_INTERVAL_MAX: Duration = Duration::from_secs(2);
/// The shortest pause, which bounds the work while the state changes constantly.
const PASS_INTERVAL_MIN: Duration = Duration::from_millis(20);
const ANNOUNCE_TIME: Duration = Duration::from_secs(1);
const PROBE_INTERVAL: Duration = Duration::from_secs(15);

/// Keeps a task for each router that is, or should be, on this host.
pub async fn run(networks: &Networks, lease: &LeaseClient) {
    let (context, mut tasks) = (networks.context(), BTreeMap::new());
    let (mut states, ours) = (context.consensus.watch(), networks.ours(&context.consensus.local()));
    let (mut left, links) = (instance::existing(&ours), Arc::new(Links::default()));
    loop {
        let state = states.borrow_and_update().clone();
        let here = state
            .private_networks
            .iter()
            .filter(|(_, it)| [it.router.host, it.router.next].contains(&Some(context.host)));
        tasks.retain(|_, task: &mut tokio::task::JoinHandle<_>| !task.is_finished());
        for id in here.map(|(id, _)| *id).chain(left.drain(..)) {
            tasks.entry(id).or_insert_with(|| {
                let instance = Arc::new(Mutex::new(Instance::new(&ours, id)));
                let task = RouterTask {
                    id,
                    networks: networks.clone(),
                    context: context.clone(),
                    lease: lease.clone(),
                    links: links.clone(),
                    applied: Instant::now(),
                    instance,
                    progress: Progress::default(),
                };
                tokio::spawn(context.shutdown.clone().run_until_cancelled_owned(task.run()))
            });
        }
        if let Ok(Err(_)) =
            timeout(if tasks.is_empty() { Duration::MAX } else { PASS_INTERVAL_MAX }, states.changed()).await
        {
            return;
        }
    }
}

#[derive(Default)]
struct Progress {
    configured: Option<(RouterConfig, Instant)>,
    /// The confirmed epoch, and the end of the unbroken series of leases since its confirmation.
    confirmed: Option<(u64, u64)>,
    renewed: Option<Instant>,
    opened: Option<Instant>,
    /// The last ARP probe, with the machine that answered.
    probed: Option<(Instant, Option<MacAddress>)>,
}

struct RouterTask {
    id: NetworkId,
    networks: Networks,
    context: NodeContext,
    lease: LeaseClient,
    links: Arc<Links>,
    /// The end of the last pass, which may have changed the router's links.
    applied: Instant,
    instance: Arc<Mutex<Instance>>,
    progress: Progress,
}

fn renewal_interval(state: &PoolState) -> Duration {
    Duration::from_millis(state.settings.timing.lease_ttl_ms / RENEWALS_PER_LEASE).min(PASS_INTERVAL_MAX)
}

impl RouterTask {
    async fn run(mut self) {
        self.lease.await_sole_machine().await;
        let (mut states, me) = (self.context.consensus.watch(), Some(self.context.host));
        loop {
            let state = states.borrow_and_update().clone();
            let result = match state.private_networks.get(&self.id) {
                Some(private) if private.router.host == me && private.router.next.is_some() => {
                    self.release(&private.router).await
                }
                Some(private) if private.router.host == me => {
                    self.serve(&state, private).await;
                    Ok(())
                }
                Some(private) if private.router.next == me => self.configure(&state).await,
                _ => match self.with_instance(Instance::destroy).await {
                    Ok(()) => return self.lease.note_router(self.id, None),
                    failed => failed,
                },
            };
            if let Err(error) = result {
                tracing::warn!(network = %self.id, %error, "can't prepare or stop a router");
            }
            if self.with_instance(|it| Ok(it.is_fenced())).await.is_ok_and(|is_fenced| is_fenced) {
                self.lease.note_router(self.id, Some(state.revision));
            }
            let pause = if self.is_announcing() { ANNOUNCE_INTERVAL } else { renewal_interval(&state) };
            let _ = tokio::join!(sleep(PASS_INTERVAL_MIN), timeout(pause, states.changed()));
        }
    }

    fn is_announcing(&self) -> bool {
        self.progress.opened.is_some_and(|at| at.elapsed() < ANNOUNCE_TIME)
    }

    async fn with_instance<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Instance) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let instance = self.instance.clone();
        tokio::task::spawn_blocking(move || {
            work(&mut instance.lock().unwrap_or_else(PoisonError::into_inner))
        })
        .await?
    }

    /// Proposes a report without delaying the next renewal. It is repeated until the state shows it.
    async fn report(&self, command: PrivateCommand) {
        let _ =
            timeout(renewal_interval(&self.context.consensus.local()), self.context.report(command.into()))
                .await;
    }

    async fn release(&mut self, router: &Router) -> io::Result<()> {
        self.progress = Progress::default();
        self.with_instance(|it| it.set_gate(Gate::Closed).or_else(|_| it.destroy())).await?;
        self.report(PrivateCommand::RouterReleased { network: self.id, epoch: router.epoch }).await;
        Ok(())
    }

    async fn configure(&mut self, state: &PoolState) -> io::Result<()> {
        let config = RouterConfig::of(state, self.id, self.context.host, self.networks.defaults().dns);
        let config = config.ok_or_else(|| io::Error::other("the network's settings are incomplete"))?;
        let last = self.progress.configured.as_ref();
        if last.is_some_and(|(last, at)| *last == config && at.elapsed() < PASS_INTERVAL_MAX) {
            return Ok(());
        }
        // While its links stay as they are, any listing since the last pass shows whether they are intact.
        let mut outdated = self.applied;
        if last.is_none_or(|(last, _)| last.topology != config.topology) {
            self.networks.converge(&[]).await.map_err(io::Error::other)?;
            (self.progress.probed, outdated) = (None, Instant::now());
        }
        let links = self.links.listed_after(outdated).await?;
        let applied = self.with_instance(move |it| it.apply(&config, &links).map(|()| config)).await;
        self.applied = Instant::now();
        self.progress.configured = Some((applied?, self.applied));
        Ok(())
    }

    async fn serve(&mut self, state: &PoolState, private: &PrivateNetwork) {
        let (router, configured) = (&private.router, self.configure(state).await);
        let problem = match configured.and(self.renew(state, router).await) {
            Ok(Gate::Closed) => return,
            Ok(_) => match self.claim_addresses(private).await {
                Ok(false) => return,
                claimed => claimed.err(),
            },
            Err(error) => Some(error),
        };
        let problem = problem.map(|error| format!("{:.120}", error.to_string()));
        if !router.is_reported || router.problem != problem {
            self.report(PrivateCommand::RouterStatus { network: self.id, epoch: router.epoch, problem })
                .await;
        }
    }

    /// Extends the gate to the end of the lease. Returns `Closed` if the router may not run.
    async fn renew(&mut self, state: &PoolState, router: &Router) -> io::Result<Gate> {
        let is_unfenced = state.unfenced.get(&self.context.host) == Some(&Unfenced::Active);
        // The lease is read first: the host can't be declared down between a later confirmation and its end.
        let deadline_ns = if is_unfenced { u64::MAX } else { self.lease.deadline_ns() };
        let is_unbroken = self
            .progress
            .confirmed
            .is_some_and(|(epoch, until_ns)| epoch == router.epoch && boottime_ns() < until_ns);
        if !is_unbroken {
            let read =
                self.context.consensus.read_linearizable().await.ok().filter(|_| boottime_ns() < deadline_ns);
            let is_placed = |now: &PoolState| {
                now.private_networks.get(&self.id).is_some_and(|it| it.router == *router)
                    && now.unfenced.get(&self.context.host) == state.unfenced.get(&self.context.host)
            };
            if !read.is_some_and(|now| is_placed(&now)) {
                return Ok(Gate::Closed);
            }
        }
        self.progress.confirmed = Some((router.epoch, deadline_ns));
        let gate = if is_unfenced { Gate::Open } else { Gate::Until(deadline_ns) };
        let is_due =
            is_unfenced || self.progress.renewed.is_none_or(|at| at.elapsed() >= renewal_interval(state) / 2);
        let was_open = self
            .with_instance(move |it| {
                let is_leased = matches!(it.gate, Some(Gate::Until(end_ns)) if boottime_ns() < end_ns);
                let was_open = is_leased || it.gate == Some(Gate::Open);
                if is_due || !is_leased { it.set_gate(gate).map(|()| was_open) } else { Ok(true) }
            })
            .await;
        self.progress.renewed = is_due.then(Instant::now).or(self.progress.renewed);
        self.progress.opened = (!was_open?).then(Instant::now).or(self.progress.opened);
        Ok(gate)
    }

    /// Announces the router and probes its exit's address. Returns whether it has all its addresses.
    async fn claim_addresses(&mut self, private: &PrivateNetwork) -> io::Result<bool> {
        let Some(topology) = self.progress.configured.as_ref().map(|(it, _)| it.topology.clone()) else {
            return Ok(false);
        };
        let is_claimed = topology.interfaces().all(|it| it.is_claimed);
        if self.is_announcing() {
            return self.with_instance(move |it| it.announce(&topology)).await.map(|()| is_claimed);
        }
        let Some((_, ip)) = private.exit.lan() else { return Ok(true) };
        if self.progress.probed.is_none_or(|(at, _)| at.elapsed() >= PROBE_INTERVAL) {
            self.progress.probed =
                Some((Instant::now(), self.with_instance(move |it| it.probe(&topology)).await?));
        }
        if let Some((_, Some(other))) = self.progress.probed {
            return Err(io::Error::other(format!(
                "{other} also has its address {ip}; choose another one with --exit"
            )));
        }
        if !is_claimed {
            self.report(PrivateCommand::ExitProbed { network: self.id, ip }).await;
        }
        Ok(is_claimed)
    }
}
