//! Randomised tests of leases across leader changes: no host is declared down while its lease may be valid, and the
//! next leader continues a silence's timer.
//!
//! Hosts are partitioned at random and come back, leaders change, and deposed leaders keep granting leases for as long
//! as they may. All delays derive from one seed.

use crate::{
    Command,
    command::HostCommand,
    lease::{HostLease, HostLeaseCommand, HostLeaseEvent, LeaseCommand, LeaseEvent, LeaseTable},
    state::{HostState, Silence},
    timing::Timing,
};
use sim_core::{agenda::Agenda, random::Random};
use std::collections::BTreeMap;
use std::time::Duration;
use types::HostId;

const HOSTS: u64 = 4;
const STEP_MS: u64 = 50;
const NS_PER_MS: u64 = 1_000_000;

/// The replicated state as of one log entry.
#[derive(Clone)]
struct State {
    members: BTreeMap<HostId, HostState>,
    silences: BTreeMap<HostId, Silence>,
}

struct Host {
    lease: HostLease,
    table: LeaseTable,
    /// Index of the last Raft log entry that this simulated host has applied.
    applied: usize,
    /// The term in which the host believes that it leads, and when a quorum last confirmed that.
    leads: Option<(u64, u64)>,
    cut_off_until_ms: u64,
}

enum Message {
    Renewal { from: HostId, to: HostId, sent_ms: u64 },
    Answer { to: HostId, sent_ms: u64, ttl_ms: u64 },
}

struct World {
    random: Random,
    timing: Timing,
    now_ms: u64,
    log: Vec<State>,
    hosts: BTreeMap<HostId, Host>,
    messages: Agenda<Message>,
    /// Pending proposals in order, each with its term and the time at which it commits.
    proposals: Vec<(u64, u64, HostCommand)>,
    leader: HostId,
    term: u64,
    lost: Vec<(u64, HostId)>,
}

impl World {
    fn new(seed: u64) -> Self {
        let timing = Timing::default();
        let ids = || (1..=HOSTS).map(HostId);
        let state =
            State { members: ids().map(|host| (host, HostState::Up)).collect(), silences: BTreeMap::new() };
        let host = || Host {
            lease: HostLease::new(&timing),
            table: LeaseTable::new(timing),
            applied: 0,
            leads: None,
            cut_off_until_ms: 0,
        };
        let hosts = ids().map(|id| (id, host())).collect();
        let mut world = Self {
            random: Random::new(seed),
            timing,
            now_ms: 1_000_000,
            log: vec![state],
            hosts,
            messages: Agenda::default(),
            proposals: Vec::new(),
            leader: HostId(1),
            term: 0,
            lost: Vec::new(),
        };
        world.elect(HostId(1));
        world
    }

    fn elect(&mut self, leader: HostId) {
        (self.leader, self.term) = (leader, self.term + 1);
        let last = self.log.len() - 1;
        let (term, now_ms) = (self.term, self.now_ms);
        let host = self.hosts.get_mut(&leader).unwrap();
        host.applied = last;
        Self::see(&self.log, host, now_ms);
        host.table.handle(now_ms, LeaseEvent::BecameLeader);
        host.leads = Some((term, now_ms));
        // Drop the uncommitted proposals of earlier Raft terms, as a leader change would.
        self.proposals.retain(|(proposed, ..)| *proposed == term);
    }

    fn see(log: &[State], host: &mut Host, now_ms: u64) {
        let state = &log[host.applied];
        let silences = state.silences.iter().map(|(id, silence)| (*id, *silence)).collect();
        host.table.handle(now_ms, LeaseEvent::Silences(silences));
    }

    fn is_cut_off(&self, host: HostId) -> bool {
        self.now_ms < self.hosts[&host].cut_off_until_ms
    }

    fn send(&mut self, message: Message) {
        let delay_ms =
            if self.random.below(10) == 0 { self.random.below(4_000) } else { self.random.below(100) };
        self.messages.plan(Duration::from_millis(self.now_ms + delay_ms), message);
    }

    fn commit(&mut self, command: &HostCommand) {
        let mut state = self.log.last().unwrap().clone();
        let noted_at = self.log.len() as u64;
        match command {
            HostCommand::HostLost { host } => {
                if state.members.insert(*host, HostState::Lost) == Some(HostState::Up) {
                    self.lost.push((self.now_ms, *host));
                }
                state.silences.remove(host);
            }
            HostCommand::HostReturned { host } => _ = state.members.insert(*host, HostState::Up),
            HostCommand::HostSilent { host, silent_ms } if state.members[host] == HostState::Up => {
                let silence = Silence { noted_at, silent_ms: *silent_ms };
                state.silences.entry(*host).or_insert(silence);
            }
            HostCommand::HostSilent { .. } => {}
            HostCommand::HostResponded { host } => _ = state.silences.remove(host),
            other => panic!("no leader decides {other:?}"),
        }
        self.log.push(state);
    }

    fn step(&mut self) {
        self.now_ms += STEP_MS;
        let now_ms = self.now_ms;
        let committed: Vec<_> = self.proposals.extract_if(.., |(_, at_ms, _)| *at_ms <= now_ms).collect();
        committed.iter().for_each(|(_, _, command)| self.commit(command));
        while let Some((_, message)) = self.messages.next_until(Duration::from_millis(now_ms)) {
            self.receive(message);
        }
        for id in (1..=HOSTS).map(HostId) {
            self.step_of(id);
        }
        for (id, host) in &self.hosts {
            if self.log.last().unwrap().members[id] != HostState::Lost {
                continue;
            }
            let (lost_ms, _) = *self.lost.iter().rfind(|(_, lost)| lost == id).unwrap();
            let fenced_ms = host.lease.deadline_ns() / NS_PER_MS + self.timing.fence_exit_ms;
            assert!(fenced_ms <= lost_ms, "{id} was lost at {lost_ms} and may run until {fenced_ms}");
        }
    }

    fn step_of(&mut self, id: HostId) {
        let (now_ms, newest, lags) = (self.now_ms, self.log.len() - 1, self.random.below(8) != 0);
        let is_cut_off = self.is_cut_off(id);
        let (leader, term) = (self.leader, self.term);
        let host = self.hosts.get_mut(&id).unwrap();
        if !is_cut_off && (id == leader || !lags) {
            host.applied = newest;
        }
        // A deposed leader learns of its successor once it is reconnected.
        if !is_cut_off && id != leader && host.leads.take().is_some() {
            host.table.handle(now_ms, LeaseEvent::LostLeadership);
        }
        if id == leader && !is_cut_off {
            host.leads = Some((term, now_ms));
        }
        Self::see(&self.log, host, now_ms);
        let renews = host.lease.handle(now_ms * NS_PER_MS, HostLeaseEvent::Tick);
        let decided = host.leads.map_or(Vec::new(), |_| {
            let members = self.log[host.applied].members.iter().map(|(id, state)| (*id, *state)).collect();
            host.table.handle(now_ms, LeaseEvent::Tick { members, recovery_on_hold: false })
        });
        if renews.contains(&HostLeaseCommand::SendRenewal) {
            // A host that is partitioned but still believes it is leader sends its lease renewal to itself.
            let to = if is_cut_off && self.hosts[&id].leads.is_some() { id } else { leader };
            self.send(Message::Renewal { from: id, to, sent_ms: now_ms });
        }
        for command in decided {
            if let LeaseCommand::Propose(Command::Host(command)) = command
                && id == leader
                && !is_cut_off
            {
                // Schedule this proposal's commit no earlier than that of the previous proposal, since proposals commit
                // in order.
                let last_ms = self.proposals.last().map_or(0, |(_, at_ms, _)| *at_ms);
                let at_ms = last_ms.max(now_ms) + self.random.below(3) * STEP_MS;
                self.proposals.push((term, at_ms, command));
            }
        }
    }

    fn receive(&mut self, message: Message) {
        match message {
            Message::Renewal { from, to, sent_ms } => {
                if from != to && (self.is_cut_off(from) || self.is_cut_off(to)) {
                    return;
                }
                let host = self.hosts.get_mut(&to).unwrap();
                let Some((_, followed_ms)) = host.leads else { return };
                let state = self.log[host.applied].members.get(&from).copied();
                let event =
                    LeaseEvent::Renewal { host: from, state, quorum_age_ms: self.now_ms - followed_ms };
                let [LeaseCommand::Answer { ttl_ms, .. }] = host.table.handle(self.now_ms, event)[..] else {
                    panic!("a renewal is answered once")
                };
                self.send(Message::Answer { to: from, sent_ms, ttl_ms });
            }
            // Deliver the response to a lease renewal even if a partition has begun since, to model a late response.
            Message::Answer { to, sent_ms, ttl_ms } => {
                let event = HostLeaseEvent::Answered { sent_ns: sent_ms * NS_PER_MS, ttl_ms };
                self.hosts.get_mut(&to).unwrap().lease.handle(self.now_ms * NS_PER_MS, event);
            }
        }
    }

    fn run(&mut self, ms: u64) {
        let end_ms = self.now_ms + ms;
        while self.now_ms < end_ms {
            self.step();
        }
    }

    fn cut_off(&mut self, host: HostId, ms: u64) {
        self.hosts.get_mut(&host).unwrap().cut_off_until_ms = self.now_ms + ms;
    }
}

#[test]
fn no_host_is_lost_while_its_lease_may_be_valid_whoever_leads() {
    let (mut lost, mut noted) = (0, 0);
    for seed in 0..100 {
        let mut world = World::new(seed);
        for _ in 0..40 {
            let (kind, host) = (world.random.below(4), HostId(world.random.below(HOSTS) + 1));
            match kind {
                // Cut the leader off from the other hosts, and elect a new leader three seconds later.
                0 => {
                    let (old, ms) = (world.leader, world.random.below(20_000));
                    world.cut_off(old, 3_000 + ms);
                    world.run(3_000);
                    let next = (1..=HOSTS).map(HostId).find(|id| !world.is_cut_off(*id));
                    next.into_iter().for_each(|next| world.elect(next));
                }
                1 | 2 if host != world.leader => {
                    let ms = world.random.below(25_000);
                    world.cut_off(host, ms);
                }
                _ => {}
            }
            let ms = world.random.below(6_000);
            world.run(ms);
        }
        lost += world.lost.len();
        noted += world.log.windows(2).filter(|pair| pair[0].silences.len() < pair[1].silences.len()).count();
    }
    assert!(lost > 100 && noted > 100, "{lost} losses, {noted} silences");
}

#[test]
fn a_dead_host_is_lost_in_time_though_leaders_change() {
    for changes in [&[][..], &[5_000], &[9_000], &[12_000], &[5_000, 10_000], &[4_000, 8_000, 12_000]] {
        let mut world = World::new(7);
        world.run(5_000);
        let dead = HostId(HOSTS);
        world.cut_off(dead, 60_000);
        let begin_ms = world.now_ms;
        for (at_ms, next) in changes.iter().zip([2, 3, 1]) {
            world.run(begin_ms + at_ms - world.now_ms);
            world.elect(HostId(next));
        }
        world.run(begin_ms + 40_000 - world.now_ms);
        let (lost_ms, _) = world.lost[0];
        let after_ms = lost_ms - begin_ms;
        assert!(after_ms <= 17_000, "lost after {after_ms} ms with leaders from {changes:?}");
        assert_eq!(world.lost.len(), 1);
    }
}
