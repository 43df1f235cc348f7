//! Detects that this host is cut off from the other block stores, and moves its VMs away.
//!
//! The host blames itself only while two other hosts reach each other. A failed storage switch therefore moves nothing.

use crate::supervisor::Supervisor;
use futures::future::{BoxFuture, Shared};
use futures::{FutureExt as _, StreamExt as _, stream};
use pool_state::PoolState;
use pool_state::command::{Command, HostCommand, MigrationCommand};
use pool_state::state::{Host, Impairment};
use poold_core::clock::{boottime, pool_ms};
use poold_core::reach::{Port, Protocol, Reach};
use poold_core::{context::NodeContext, polling};
use proto::{HostId, MigrationId, StoreId, VolumeId, v1::AgentReachRequest};
use rand::seq::SliceRandom as _;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(3);

/// How long the evidence must last; longer than the ports of a rebooted switch take to return.
const CUT_OFF_AFTER: Duration = Duration::from_secs(15);

/// Timeout for another host's probe.
const AGENT_TIMEOUT: Duration = Duration::from_secs(3);

/// Longest round trip to a healthy block store.
const PROMPT: Duration = Duration::from_millis(400);

/// Number of random hosts that each round probes or asks.
const PEERS_MAX: usize = 3;

async fn any_answers(addresses: Vec<SocketAddr>) -> bool {
    let probes = addresses.into_iter().map(|address| Port { protocol: Protocol::Udp, address }.reach());
    probes
        .collect::<stream::FuturesUnordered<_>>()
        .any(|reach| std::future::ready(reach == Reach::Open))
        .await
}

/// Probes the block stores of other hosts, each at most once.
struct Probes<'a> {
    state: &'a PoolState,
    me: HostId,
    answers: BTreeMap<HostId, Shared<BoxFuture<'a, bool>>>,
}

impl<'a> Probes<'a> {
    fn new(state: &'a PoolState, me: HostId) -> Self {
        let probe =
            |host| async move { any_answers(state.storage_addresses(me, host)).await }.boxed().shared();
        Self { state, me, answers: state.hosts.values().map(|host| (host.id, probe(host))).collect() }
    }

    /// Returns whether at least `needed` of `hosts` answer, as soon as that is known.
    async fn reach(&self, hosts: Vec<&Host>, needed: usize) -> bool {
        let mut probes: stream::FuturesUnordered<_> =
            hosts.iter().map(|host| self.answers[&host.id].clone()).collect();
        let mut open = 0;
        while open < needed
            && let Some(answers) = probes.next().await
        {
            open += usize::from(answers);
        }
        open >= needed
    }

    async fn may_evict(&self, volume: VolumeId, store: StoreId) -> bool {
        let Self { state, me, .. } = *self;
        let victim =
            state.store(store).filter(|it| it.is_up() && it.host.id != me && state.is_responsive(it.host.id));
        let Some((volume, victim)) = state.volumes.get(&volume).zip(victim) else { return true };
        let others =
            volume.replicas.iter().filter(|it| **it != store).filter_map(|it| Some(state.store(*it)?.host));
        let (local, remote): (Vec<&Host>, Vec<&Host>) = others.partition(|host| host.id == me);
        tokio::select! {
            true = self.reach(remote, volume.min_isr().saturating_sub(local.len())) => true,
            true = self.reach(vec![victim.host], 1) => true,
            else => false,
        }
    }
}

/// Returns whether the host `me` may forward an owner's eviction of `store`.
///
/// It may not if it reaches neither that live host nor enough other replicas to write. The eviction would then gain
/// nothing, and leave the only in-sync replica behind a broken link.
pub async fn may_evict(state: &PoolState, me: HostId, volume: VolumeId, store: StoreId) -> bool {
    Probes::new(state, me).may_evict(volume, store).await
}

/// Returns whether the block store of another host answers without delay.
pub async fn answers_promptly(state: &PoolState, me: HostId, store: StoreId) -> bool {
    let Some(store) = state.store(store).filter(|it| it.is_up() && it.host.id != me) else { return false };
    tokio::time::timeout(PROMPT, any_answers(state.storage_addresses(me, store.host))).await == Ok(true)
}

/// Returns the name of a volume that a process on the host `me` could not activate for that reason.
pub async fn unreachable_volume(state: &PoolState, me: HostId, volumes: &[VolumeId]) -> Option<String> {
    let volumes = volumes.iter().filter_map(|id| state.volumes.get(id));
    let members: Vec<_> =
        volumes.flat_map(|volume| volume.isr.iter().map(move |it| (volume, it.store))).collect();
    let probes = Probes::new(state, me);
    let checks: Vec<_> = members.iter().map(|(volume, store)| probes.may_evict(volume.id, *store)).collect();
    let refused = futures::future::join_all(checks).await.iter().position(|may| !may)?;
    Some(members[refused].0.name.clone())
}

/// Runs until the node stops.
pub async fn run(context: NodeContext, supervisor: Supervisor) {
    context.shutdown.run_until_cancelled(watch(&context, &supervisor)).await;
}

async fn watch(context: &NodeContext, supervisor: &Supervisor) {
    let (host, impairment) = (context.host, Impairment::StorageCutOff);
    let mut since = None;
    loop {
        polling::next(INTERVAL).await;
        let state = context.consensus.local();
        let is_cut_off = is_cut_off(context, &state).await;
        since = is_cut_off.then(|| since.unwrap_or_else(boottime));
        let was_present = state.is_impaired(host, impairment);
        let is_present = since.is_some_and(|since| was_present || boottime() - since >= CUT_OFF_AFTER);
        if is_present != was_present {
            context.report(HostCommand::SetImpairment { host, impairment, is_present }.into()).await;
        }
        let aborted = if is_present { move_vms(context, supervisor).await } else { Vec::new() };
        if !aborted.is_empty() {
            let have_ended = |state: &Arc<PoolState>| {
                !aborted.iter().any(|id| state.migrations.get(id).is_some_and(|it| it.is_armed()))
            };
            drop(tokio::time::timeout(INTERVAL, context.consensus.watch().wait_for(have_ended)).await);
            move_vms(context, supervisor).await;
        }
    }
}

async fn is_cut_off(context: &NodeContext, state: &PoolState) -> bool {
    let is_peer =
        |host: &&Host| host.id != context.host && !host.is_witness() && state.is_responsive(host.id);
    let mut peers: Vec<&Host> = state.members().filter(is_peer).collect();
    peers.shuffle(&mut rand::rng());
    let some = peers[..peers.len().min(PEERS_MAX)].to_vec();
    if peers.len() < 2 || Probes::new(state, context.host).reach(some.clone(), 1).await {
        return false;
    }
    let asked: Vec<_> = some.iter().map(|peer| peer_reaches_another(context, peer.id, &peers)).collect();
    let probes = Probes::new(state, context.host);
    let (reaches_any, answers) =
        tokio::join!(probes.reach(peers.clone(), 1), futures::future::join_all(asked));
    !reaches_any && answers.contains(&true)
}

async fn peer_reaches_another(context: &NodeContext, peer: HostId, all: &[&Host]) -> bool {
    let state = context.consensus.local();
    let addresses = all.iter().filter(|it| it.id != peer).map(|it| state.working_storage_address(peer, it));
    let udp: Vec<String> = addresses.collect();
    let count = udp.len();
    let Ok(mut agent) = context.clients.agent(peer) else { return false };
    let probed =
        tokio::time::timeout(AGENT_TIMEOUT, agent.reach(AgentReachRequest { udp, ..Default::default() }));
    let Ok(Ok(reply)) = probed.await else { return false };
    reply.get_ref().blocked_udp.len() + reply.get_ref().refused_udp.len() < count
}

/// Returns the migrations that it has aborted. Their VMs need another call.
async fn move_vms(context: &NodeContext, supervisor: &Supervisor) -> Vec<MigrationId> {
    let mut aborted = Vec::new();
    for process in supervisor.processes() {
        let state = context.consensus.local();
        let workload =
            state.workload(process.key.subject).filter(|_| state.may_run(context.host, process.key));
        let Some((vm, status)) = workload.and_then(|it| it.vm()).zip(process.status) else { continue };
        let has_unflushed_writes = status.volumes.iter().any(|it| it.issued_seq > it.durable_seq);
        if let Some(command) = state.escape_storage_cut(vm, has_unflushed_writes, pool_ms()) {
            if let Command::Migration(MigrationCommand::MigrationAbort { migration, .. }) = command {
                aborted.push(migration);
            }
            context.report(command).await;
        }
    }
    aborted
}
