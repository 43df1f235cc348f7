//! Carries out the probes and reports of [`pool_state::storage_link`].

use crate::supervisor::Supervisor;
use futures::future::{BoxFuture, Shared, join_all};
use futures::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use pool_state::PoolState;
use pool_state::storage_link::{
    Eviction, EvictionCommand, EvictionEvent, LinkCommand, LinkEvent, StorageLink, Verdict,
};
use poold_core::clock::{boottime, milliseconds, pool_ms};
use poold_core::reach::{Port, Protocol, Reach};
use poold_core::{context::NodeContext, polling};
use proto::{HostId, StoreId, VolumeId, v1::AgentReachRequest};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

const INTERVAL: Duration = Duration::from_secs(3);

/// How long the evidence must last; longer than the ports of a rebooted switch take to return.
const CUT_OFF_AFTER_MS: u64 = 15_000;

/// Timeout for another host's probe.
const AGENT_TIMEOUT: Duration = Duration::from_secs(3);

/// Longest round trip to a healthy block store.
const PROMPT: Duration = Duration::from_millis(400);

async fn any(answers: impl Iterator<Item = impl Future<Output = bool>>) -> bool {
    answers.collect::<FuturesUnordered<_>>().any(std::future::ready).await
}

/// Returns whether the block store of `host` answers on any link.
async fn answers(state: &PoolState, me: HostId, host: HostId) -> bool {
    let addresses = state.hosts.get(&host).map(|host| state.storage_addresses(me, host)).unwrap_or_default();
    let probe = |address| Port { protocol: Protocol::Udp, address }.reach().map(|reach| reach == Reach::Open);
    any(addresses.into_iter().map(probe)).await
}

/// Probes the block stores of other hosts, each at most once.
pub struct Probes<'a> {
    state: &'a PoolState,
    me: HostId,
    answers: BTreeMap<HostId, Shared<BoxFuture<'a, bool>>>,
}

impl<'a> Probes<'a> {
    pub fn new(state: &'a PoolState, me: HostId) -> Self {
        let probes = state.hosts.keys().map(|host| (*host, answers(state, me, *host).boxed().shared()));
        Self { state, me, answers: probes.collect() }
    }

    /// Decides on an owner's eviction of `store`. `since_outage` returns the present time since the last outage.
    pub async fn judge(
        &self,
        volume: VolumeId,
        store: StoreId,
        since_outage: impl Fn() -> Option<Duration>,
    ) -> Verdict {
        let mut eviction = Eviction::new(self.state, self.me, volume, store);
        let mut events = FuturesUnordered::from_iter([std::future::ready(EvictionEvent::Proposed).boxed()]);
        while let Some(event) = events.next().await {
            for command in eviction.handle(since_outage().map(milliseconds), event) {
                events.push(match command {
                    EvictionCommand::Decide(verdict) => return verdict,
                    EvictionCommand::Probe(host) => {
                        let probe = self.answers[&host].clone();
                        probe.map(move |has_answered| EvictionEvent::Probed { host, has_answered }).boxed()
                    }
                    EvictionCommand::Time(host) => {
                        let probe = timeout(PROMPT, answers(self.state, self.me, host));
                        probe.map(|answer| EvictionEvent::Timed { is_prompt: answer == Ok(true) }).boxed()
                    }
                });
            }
        }
        unreachable!("an eviction is decided when its last probe ends")
    }
}

/// Returns the name of a volume that a process on the host `me` could not activate, because the host is cut off.
pub async fn unreachable_volume(state: &PoolState, me: HostId, volumes: &[VolumeId]) -> Option<String> {
    let volumes = volumes.iter().filter_map(|id| state.volumes.get(id));
    let members: Vec<_> =
        volumes.flat_map(|volume| volume.isr.iter().map(move |it| (volume, it.store))).collect();
    let probes = Probes::new(state, me);
    let checks: Vec<_> =
        members.iter().map(|(volume, store)| probes.judge(volume.id, *store, || None)).collect();
    let refused = join_all(checks).await.iter().position(|verdict| *verdict == Verdict::CutOff)?;
    Some(members[refused].0.name.clone())
}

/// Runs until the node stops.
pub async fn run(context: NodeContext, supervisor: Supervisor) {
    let work = async {
        let mut link = StorageLink::new(context.host, CUT_OFF_AFTER_MS);
        loop {
            polling::next(INTERVAL).await;
            let mut events = VecDeque::from([LinkEvent::Round]);
            while let Some(event) = events.pop_front() {
                for command in link.handle(milliseconds(boottime()), &context.consensus.local(), event) {
                    events.extend(execute(&context, &supervisor, command).await);
                }
            }
        }
    };
    context.shutdown.run_until_cancelled(work).await;
}

async fn execute(context: &NodeContext, supervisor: &Supervisor, command: LinkCommand) -> Vec<LinkEvent> {
    let state = context.consensus.local();
    let probe = |host: HostId| answers(&state, context.host, host);
    match command {
        LinkCommand::Sample(hosts) => {
            vec![LinkEvent::Sampled { has_any_answered: any(hosts.into_iter().map(probe)).await }]
        }
        LinkCommand::Compare { peers, witnesses } => {
            let asked = witnesses.into_iter().map(|witness| reaches_another(context, witness, &peers));
            let (has_any_answered, do_peers_connect) =
                tokio::join!(any(peers.clone().into_iter().map(probe)), any(asked));
            vec![LinkEvent::Compared { has_any_answered, do_peers_connect }]
        }
        LinkCommand::Report(command) => {
            context.report(command).await;
            Vec::new()
        }
        LinkCommand::ListProcesses => {
            let events = supervisor.processes().into_iter().filter_map(|process| {
                let has_unflushed_writes =
                    process.status?.volumes.iter().any(|it| it.issued_seq > it.durable_seq);
                Some(LinkEvent::Process { key: process.key, has_unflushed_writes, pool_ms: pool_ms() })
            });
            events.chain([LinkEvent::ProcessesListed]).collect()
        }
        LinkCommand::AwaitAborts(aborted) => {
            let have_ended = |state: &Arc<PoolState>| {
                !aborted.iter().any(|id| state.migrations.get(id).is_some_and(|it| it.is_armed()))
            };
            drop(timeout(INTERVAL, context.consensus.watch().wait_for(have_ended)).await);
            Vec::new()
        }
    }
}

async fn reaches_another(context: &NodeContext, peer: HostId, all: &[HostId]) -> bool {
    let state = context.consensus.local();
    let others = all.iter().filter(|id| **id != peer).filter_map(|id| state.hosts.get(id));
    let udp: Vec<String> = others.map(|host| state.working_storage_address(peer, host)).collect();
    let count = udp.len();
    let Ok(mut agent) = context.clients.agent(peer) else { return false };
    let probed = timeout(AGENT_TIMEOUT, agent.reach(AgentReachRequest { udp, ..Default::default() }));
    let Ok(Ok(reply)) = probed.await else { return false };
    reply.get_ref().blocked_udp.len() + reply.get_ref().refused_udp.len() < count
}
