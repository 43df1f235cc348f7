//! Runs the routers of private networks that the pool has placed on this host. [`RouterGate`] decides when they pass frames.

mod config;
mod dns;
mod gate;
mod instance;

use super::Networks;
use crate::lease::LeaseClient;
use config::RouterConfig;
use instance::Instance;
use pool_state::lease::{Gate, RouterCommand, RouterEvent, RouterGate};
use pool_state::state::PrivateNetwork;
use pool_state::{PoolState, command::PrivateCommand};
use poold_core::{clock::boottime_ns, context::NodeContext, sync::lock};
use proto::{MacAddress, NetworkId};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::{io, time::Duration};
use tokio::sync::{Semaphore, SemaphorePermit, watch};
use tokio::time::{Instant, sleep, timeout};

/// The gate is extended this many times within a lease.
const RENEWALS_PER_LEASE: u64 = 5;
/// The pause between passes while the router announces itself, and the longest one.
const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(200);
const PASS_INTERVAL_MAX: Duration = Duration::from_secs(2);
/// The shortest pause, which bounds the work while the state changes constantly.
const PASS_INTERVAL_MIN: Duration = Duration::from_millis(20);
/// The names of thousands of VMs take milliseconds to list, so the pause is also at least this multiple of that time.
const PAUSE_FACTOR: u32 = 50;
/// Interval at which the settings are applied although nothing shows a change.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);
const ANNOUNCE_TIME: Duration = Duration::from_secs(1);
const PROBE_INTERVAL: Duration = Duration::from_secs(15);
/// Number of routers that are set up at once. Each takes threads and processes, and a host may get hundreds together.
const SETUPS_MAX: usize = 8;

/// Keeps a task for each router that is, or should be, on this host, and tells it of the changes that concern it.
pub async fn run(networks: &Networks, lease: &LeaseClient) {
    let context = networks.context();
    let mut states = context.consensus.watch();
    let mut older = states.borrow().clone();
    let ours = networks.ours(&older);
    let mut left = instance::existing(&ours);
    let setups = Arc::new(Semaphore::new(SETUPS_MAX));
    let mut tasks = BTreeMap::<NetworkId, watch::Sender<()>>::new();
    loop {
        let state = states.borrow_and_update().clone();
        tasks.retain(|_, task| !task.is_closed());
        if !tasks.is_empty() {
            let changed = state.routers_changed_since(&older);
            changed.iter().filter_map(|id| tasks.get(id)).for_each(|task| task.send_replace(()));
        }
        let here = state
            .private_networks
            .iter()
            .filter(|(_, it)| [it.router.host, it.router.next].contains(&Some(context.host)));
        for id in here.map(|(id, _)| *id).chain(left.drain(..)) {
            tasks.entry(id).or_insert_with(|| {
                let (sender, changes) = watch::channel(());
                let task = RouterTask {
                    id,
                    networks: networks.clone(),
                    context: context.clone(),
                    lease: lease.clone(),
                    setups: setups.clone(),
                    gate: RouterGate::new(id, context.host),
                    instance: Arc::new(Mutex::new(Instance::new(&ours, id))),
                    progress: Progress::default(),
                };
                tokio::spawn(context.shutdown.clone().run_until_cancelled_owned(task.run(changes)));
                sender
            });
        }
        older = state;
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
    /// Whether `configured` is known to match the state.
    is_current: bool,
    /// The time that the settings took to compute in the last pass.
    effort: Duration,
    opened: Option<Instant>,
    /// The last ARP probe, with the machine that answered.
    probed: Option<(Instant, Option<MacAddress>)>,
}

struct RouterTask {
    id: NetworkId,
    networks: Networks,
    context: NodeContext,
    lease: LeaseClient,
    setups: Arc<Semaphore>,
    gate: RouterGate,
    instance: Arc<Mutex<Instance>>,
    progress: Progress,
}

fn renewal_interval(state: &PoolState) -> Duration {
    Duration::from_millis(state.settings.timing.lease_ttl_ms / RENEWALS_PER_LEASE).min(PASS_INTERVAL_MAX)
}

impl RouterTask {
    async fn run(mut self, mut changes: watch::Receiver<()>) {
        self.lease.await_sole_machine().await;
        loop {
            let state = self.context.consensus.local();
            let pass = RouterEvent::Pass { state: &state, lease_ns: self.lease.deadline_ns() };
            let mut commands = VecDeque::from(self.gate.handle(boottime_ns(), pass));
            let (mut wanted, mut gate_error, mut error) = (Gate::Closed, None, None);
            while let Some(command) = commands.pop_front() {
                match command {
                    RouterCommand::Configure => error = self.configure(&state).await.err(),
                    RouterCommand::ReadPlacement => {
                        let read = self.context.consensus.read_linearizable().await.ok();
                        commands.extend(self.gate.handle(boottime_ns(), RouterEvent::Read(read.as_deref())));
                    }
                    RouterCommand::SetGate(gate) => (wanted, gate_error) = (gate, self.set_gate(gate).err()),
                    RouterCommand::Release { epoch } => error = self.release(epoch).await.err(),
                    RouterCommand::Remove => match self.with_instance(Instance::destroy).await {
                        Ok(()) => return self.lease.note_router(self.id, None),
                        Err(failure) => error = Some(failure),
                    },
                }
            }
            if lock(&self.instance).follows_lease() {
                self.lease.note_router(self.id, Some(state.revision));
            }
            // A router that has just been created again has a closed gate, whatever was set before.
            let is_recreated = error.is_none() && wanted.is_open(boottime_ns()) && !self.is_open();
            match state.private_networks.get(&self.id).filter(|it| it.router.host == Some(self.context.host))
            {
                Some(_) if is_recreated && self.set_gate(wanted).is_ok() => continue,
                Some(private) if private.router.next.is_none() => {
                    self.serve(private, error.or(gate_error)).await
                }
                _ if let Some(error) = error => {
                    tracing::warn!(network = %self.id, %error, "can't prepare or stop a router");
                }
                _ => {}
            }
            let pause = if self.is_announcing() { ANNOUNCE_INTERVAL } else { renewal_interval(&state) };
            drop(state);
            let pause_min = (std::mem::take(&mut self.progress.effort) * PAUSE_FACTOR).max(PASS_INTERVAL_MIN);
            let ((), changed) = tokio::join!(sleep(pause_min.min(pause)), timeout(pause, changes.changed()));
            self.progress.is_current &= changed.is_err();
        }
    }

    fn is_open(&self) -> bool {
        lock(&self.instance).gate.is_some_and(|gate| gate.is_open(boottime_ns()))
    }

    fn is_announcing(&self) -> bool {
        self.progress.opened.is_some_and(|at| at.elapsed() < ANNOUNCE_TIME)
    }

    /// A router that passes frames must not wait for others, or it would miss the extension of its gate.
    async fn turn(&self) -> Option<SemaphorePermit<'_>> {
        if self.is_open() { None } else { self.setups.acquire().await.ok() }
    }

    async fn with_instance<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Instance) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let _turn = self.turn().await;
        self.in_turn(work).await
    }

    async fn in_turn<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Instance) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let instance = self.instance.clone();
        tokio::task::spawn_blocking(move || work(&mut lock(&instance))).await?
    }

    /// Proposes a report without delaying the next renewal. It is repeated until the state shows it.
    async fn report(&self, command: PrivateCommand) {
        let _ =
            timeout(renewal_interval(&self.context.consensus.local()), self.context.report(command.into()))
                .await;
    }

    fn set_gate(&mut self, gate: Gate) -> io::Result<()> {
        let was_open = self.is_open();
        lock(&self.instance).set_gate(gate)?;
        if !was_open && self.is_open() {
            self.progress.opened = Some(Instant::now());
        }
        Ok(())
    }

    async fn release(&mut self, epoch: u64) -> io::Result<()> {
        self.progress = Progress::default();
        if self.set_gate(Gate::Closed).is_err() {
            self.with_instance(Instance::destroy).await?;
        }
        self.report(PrivateCommand::RouterReleased { network: self.id, epoch }).await;
        Ok(())
    }

    async fn configure(&mut self, state: &PoolState) -> io::Result<()> {
        let links = self.networks.links().await.map_err(io::Error::other)?;
        let last = self.progress.configured.as_ref();
        let intact = last.filter(|(last, at)| {
            at.elapsed() < RECHECK_INTERVAL && lock(&self.instance).is_intact(&last.topology, &links)
        });
        // While links are being added, each waiting router would keep a listing of its own.
        drop(links);
        if intact.is_some() && self.progress.is_current {
            return Ok(());
        }
        let begun = Instant::now();
        let config = RouterConfig::of(state, self.id, self.context.host, self.networks.defaults().dns);
        let config = config.ok_or_else(|| io::Error::other("the network's settings are incomplete"))?;
        self.progress.effort = begun.elapsed();
        if intact.is_none_or(|(last, _)| *last != config) {
            if last.is_none_or(|(last, _)| last.topology != config.topology) {
                self.networks.converge(&[]).await.map_err(io::Error::other)?;
                self.progress.probed = None;
            }
            self.progress.is_current = false;
            let turn = self.turn().await;
            let links = self.networks.links().await.map_err(io::Error::other)?;
            let applied = self.in_turn(move |it| it.apply(&config, &links).map(|()| config)).await?;
            drop(turn);
            self.progress.configured = Some((applied, Instant::now()));
        }
        self.progress.is_current = true;
        Ok(())
    }

    /// Announces a router that passes frames, and reports that it works or why it does not.
    async fn serve(&mut self, private: &PrivateNetwork, error: Option<io::Error>) {
        let problem = match error {
            None if !self.is_open() => return,
            None => match self.claim_addresses(private).await {
                Ok(false) => return,
                claimed => claimed.err(),
            },
            error => error,
        };
        let (router, problem) = (&private.router, problem.map(|error| format!("{:.120}", error.to_string())));
        if !router.is_reported || router.problem != problem {
            self.report(PrivateCommand::RouterStatus { network: self.id, epoch: router.epoch, problem })
                .await;
        }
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
