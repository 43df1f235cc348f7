//! Runs both lease state machines on each simulated Raft node, and records what guests would suffer.

use super::net::{Net, Node};
use super::runtime::{TestRuntime, now, pass};
use super::simulated::{World, entry, facts};
use crate::clock::milliseconds;
use openraft::{AsyncRuntime as _, ServerState};
use pool_state::command::{HostCommand, JoinHost, PoolCommand, UpdateHost};
use pool_state::lease::{HostLease, HostLeaseEvent, LeaseCommand, LeaseEvent, LeaseTable};
use pool_state::state::HostState;
use pool_state::{Command, Timing};
use proto::{CertificateFingerprint, HostId, Incarnation};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

const TICK: Duration = Duration::from_millis(125);

/// One node's part in the lease protocol.
pub struct Host {
    id: HostId,
    lease: HostLease,
    table: LeaseTable,
    leads: Option<u64>,
    is_proposing: bool,
    /// The last time at which the host had no lease, so that its guests were paused.
    pub paused_at: Duration,
    /// The last time at which the host counted as down, so that its guests were restarted.
    pub lost_at: Duration,
}

#[derive(Clone)]
pub struct Leases {
    net: Arc<Net>,
    hosts: Arc<BTreeMap<u64, Mutex<Host>>>,
    /// Whether the leader's timers restart after a loss of quorum.
    restarts_timers: bool,
}

fn now_ns() -> u64 {
    now().as_nanos().try_into().unwrap()
}

impl Leases {
    /// Adds a host to the pool's state for each node, and starts its tasks.
    pub async fn start(world: &World, nodes: u8, restarts_timers: bool) -> Self {
        for number in 2..=nodes {
            let secret_hash = [number; 32];
            assert!(world.change(PoolCommand::CreateToken { secret_hash, ttl_ms: 1_000 }.into()).await);
            assert!(
                world
                    .change(HostCommand::JoinHost(JoinHost { secret_hash, facts: facts(number) }).into())
                    .await
            );
        }
        pass(Duration::from_secs(1)).await;
        let state = world.net.node(1).unwrap().state.borrow().clone();
        let mut hosts = BTreeMap::new();
        for (node, host) in (1..).zip(state.members()) {
            let update = UpdateHost {
                host: host.id,
                incarnation: Incarnation(format!("boot:{node}")),
                replica_fingerprint: CertificateFingerprint([1; 32]),
                boot_id: "boot".to_owned(),
                address: host.address.clone(),
                vm_memory: host.vm_memory,
            };
            assert!(world.change(HostCommand::UpdateHost(update).into()).await);
            let (lease, table) = (HostLease::new(&Timing::default()), LeaseTable::new(Timing::default()));
            let (paused_at, lost_at) = (now(), now());
            hosts.insert(
                node,
                Mutex::new(Host {
                    id: host.id,
                    lease,
                    table,
                    leads: None,
                    is_proposing: false,
                    paused_at,
                    lost_at,
                }),
            );
        }
        let leases = Self { net: world.net.clone(), hosts: Arc::new(hosts), restarts_timers };
        for id in leases.hosts.keys() {
            TestRuntime::spawn(leases.clone().run(*id));
        }
        leases
    }

    pub fn host(&self, id: u64) -> MutexGuard<'_, Host> {
        self.hosts[&id].lock().unwrap()
    }

    async fn run(self, id: u64) {
        // The hosts' clocks are not aligned.
        pass(Duration::from_millis(self.net.roll(|rng| rng.below(1_000)))).await;
        let mut sent_ns = 0;
        loop {
            pass(TICK).await;
            let Some(node) = self.net.node(id) else { continue };
            self.lead(id, &node);
            let mut host = self.host(id);
            // As in the daemon, a retry does not shift the periodic renewals.
            let is_periodic = !host.lease.handle(now_ns(), HostLeaseEvent::Tick).is_empty();
            if is_periodic || host.lease.retry_ns(now_ns()).is_some_and(|delay| now_ns() >= sent_ns + delay) {
                sent_ns = now_ns();
                TestRuntime::spawn(self.clone().renew(id, host.id, node));
            }
            if host.lease.deadline_ns() <= now_ns() {
                host.paused_at = now();
            }
        }
    }

    async fn renew(self, id: u64, host: HostId, node: Node) -> Option<()> {
        let (leader, sent_ns, this) = (node.raft.metrics().borrow().current_leader?, now_ns(), &self);
        let grant = |there: Node| async move {
            there.network.health.renewed(id);
            let quorum_age_ms = milliseconds(there.quorum.age(&there.raft)?);
            let state = there.state.borrow().hosts.get(&host).map(|it| it.state);
            let event = LeaseEvent::Renewal { host, state, quorum_age_ms };
            this.host(leader).table.handle(milliseconds(now()), event).pop()
        };
        if let LeaseCommand::Answer { ttl_ms, .. } = self.net.call(id, leader, grant).await?? {
            self.host(id).lease.handle(now_ns(), HostLeaseEvent::Answered { sent_ns, ttl_ms });
        }
        Some(())
    }

    fn lead(&self, id: u64, node: &Node) {
        let (state, now_ms) = (node.state.borrow().clone(), milliseconds(now()));
        let leads = {
            let metrics = node.raft.metrics();
            let metrics = metrics.borrow();
            let applied = metrics.last_applied.map(|it| it.leader_id.term);
            applied.filter(|term| metrics.state == ServerState::Leader && *term == metrics.current_term)
        };
        let mut host = self.host(id);
        host.table
            .handle(now_ms, LeaseEvent::Silences(state.silences.iter().map(|(id, it)| (*id, *it)).collect()));
        if std::mem::replace(&mut host.leads, leads) != leads {
            host.table.handle(now_ms, leads.map_or(LeaseEvent::LostLeadership, |_| LeaseEvent::BecameLeader));
        }
        if leads.is_none() {
            return;
        }
        if self.restarts_timers {
            let age_ms = node.quorum.age(&node.raft).map_or(u64::MAX, milliseconds);
            host.table.handle(now_ms, LeaseEvent::Quorum { age_ms, since_outage_ms: None });
        }
        let members = state.members().map(|it| (it.id, it.state)).collect();
        let decided = host
            .table
            .handle(now_ms, LeaseEvent::Tick { members, recovery_on_hold: state.settings.ha_braked });
        if !decided.is_empty() && !std::mem::replace(&mut host.is_proposing, true) {
            TestRuntime::spawn(self.clone().propose(id, node.clone(), decided));
        }
    }

    async fn propose(self, id: u64, node: Node, decided: Vec<LeaseCommand>) {
        let term = node.raft.metrics().borrow().current_term;
        for command in decided {
            let LeaseCommand::Propose(command) = command else { continue };
            if !commit(&node, term, command).await {
                break;
            }
            let state = node.state.borrow().clone();
            for (lost, _) in (1..).zip(state.members()).filter(|(_, it)| it.state == HostState::Lost) {
                let mut host = self.host(lost);
                assert!(host.lease.deadline_ns() <= now_ns(), "node {lost} is down and has a lease");
                host.lost_at = now();
            }
        }
        self.host(id).is_proposing = false;
    }
}

/// Commits a command on the leader of `term`, after a quorum has confirmed that leader.
pub async fn commit(node: &Node, term: u64, command: Command) -> bool {
    node.raft.get_read_log_id().await.is_ok()
        && node.raft.metrics().borrow().current_term == term
        && node.raft.client_write(entry(command)).await.is_ok()
}
