//! The leader's side of the lease protocol: grants leases and detects failed hosts.
//!
//! Recovery hold: when a host is due to be declared down, every host that fell silent within the window around it also
//! counts as gone, even if its own timeout has not expired. Recovery is thus put on hold before the first of them is
//! declared down, not after its VMs have been started elsewhere.
//!
//! A leader that was stalled (starved of CPU, or suspended) missed renewals through its own fault. The stall is
//! subtracted from every host's silence, which can only delay declaring a host down.
//!
//! Silence without a quorum says nothing about a host either. A leader decides nothing meanwhile, and afterwards every
//! host has the whole timeout again.

use super::guests::{GuestRenewal, GuestTimers};
use super::silence::Silences;
use crate::state::PoolState;
use crate::state::{Host, Table};
use crate::{
    command::{Command, HostCommand, PoolCommand},
    state::{HostState, Silence},
    timing::Timing,
};
use std::collections::{BTreeMap, BTreeSet};
use types::HostId;

/// Number of missed lease renewals after which a host is suspected of failure. It then counts toward the recovery hold
/// and is recorded as unresponsive. A leader that misses its own ticks for as long counts as stalled.
const SUSPECT_RENEWALS: u64 = 3;

/// The leader's record of each host's lease renewals. Times are milliseconds on the leader's monotonic clock.
#[derive(Debug, Clone)]
pub struct LeaseTable {
    timing: Timing,
    leading_since_ms: Option<u64>,
    /// Time at which the lease table last handled a tick in this host's current term as leader.
    ticked_ms: Option<u64>,
    heard_ms: BTreeMap<HostId, u64>,
    /// Hosts for which `HostLost` was proposed but is not yet applied; they are denied leases.
    declared: BTreeSet<HostId>,
    silences: Silences,
    /// The latest time at which this host is known to have lacked a quorum.
    no_quorum_ms: Option<u64>,
    has_quorum: bool,
    hold: Hold,
    hosts: Table<HostId, Host>,
    guests: GuestTimers,
    /// The entry of a pending recovery time, and when this host first saw it.
    shortening: Option<(u64, u64)>,
}

/// The leader's local state of the recovery hold.
#[derive(Debug, Clone, Default)]
struct Hold {
    /// Whether the hold was decided and is not applied yet. It is repeated like the verdicts that caused it.
    is_pending: bool,
    /// The last time at which the hold was on. Hosts that were silent then can't set it again.
    on_ms: Option<u64>,
    /// Hosts that were down before the outage, and for which the hold does not wait.
    earlier: BTreeSet<HostId>,
}

/// An input of the [`LeaseTable`] state machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeaseEvent {
    /// This host has become the Raft leader and has applied an entry of its own term, so its pool state includes all
    /// decisions of the previous leader.
    BecameLeader,
    /// The hosts that were down before an earlier leader set the recovery hold. Follows `BecameLeader`.
    DownBeforeHold(BTreeSet<HostId>),
    /// This host is no longer the leader.
    LostLeadership,
    /// A host asks to renew its lease.
    Renewal {
        host: HostId,
        /// The renewing host's state in the leader's applied pool state; `None` if the host is unknown.
        state: Option<HostState>,
        /// Age of the last confirmation that a quorum follows this leader.
        quorum_age_ms: u64,
    },
    /// The pool state's records of hosts that stopped renewing their leases. Every host feeds this event to its lease
    /// table before each tick and before `BecameLeader`, unless some host of the pool can't decode such records.
    Silences(Vec<(HostId, Silence)>),
    /// This host's contact with a quorum. The leader feeds this event before each tick.
    Quorum {
        /// Age of the last confirmation that a quorum follows this leader.
        age_ms: u64,
        /// How long ago this host, in any role, last lacked a quorum for longer than an election takes.
        since_outage_ms: Option<u64>,
    },
    /// A periodic timer tick.
    Tick {
        /// All pool members and their states, according to the leader's applied pool state.
        members: Vec<(HostId, HostState)>,
        /// Whether the recovery hold is set in the leader's applied state.
        recovery_on_hold: bool,
    },
}

/// An output of [`LeaseTable`]: an action that its caller must perform.
#[derive(Debug, Clone, PartialEq)]
pub enum LeaseCommand {
    /// Answer a host's request to renew its lease.
    Answer {
        host: HostId,
        /// Duration of the lease, measured from when the renewal was sent; 0 if no lease is granted.
        ttl_ms: u64,
    },
    /// Propose this command to Raft, in order with earlier ones. The lease table emits it again until the pool state
    /// reflects it.
    Propose(Command),
}

impl LeaseTable {
    /// Creates an empty lease table for a host that is not the leader.
    #[must_use]
    pub fn new(timing: Timing) -> Self {
        Self {
            timing,
            leading_since_ms: None,
            ticked_ms: None,
            heard_ms: BTreeMap::new(),
            declared: BTreeSet::new(),
            silences: Silences::default(),
            no_quorum_ms: None,
            has_quorum: true,
            hold: Hold::default(),
            hosts: Table::default(),
            guests: GuestTimers::default(),
            shortening: None,
        }
    }

    /// Feeds an event to the leader's lease table, and returns the replies and proposals that the caller must send.
    pub fn handle(&mut self, now_ms: u64, event: LeaseEvent) -> Vec<LeaseCommand> {
        match event {
            LeaseEvent::BecameLeader => {
                self.forget();
                self.leading_since_ms = Some(now_ms);
                Vec::new()
            }
            LeaseEvent::DownBeforeHold(hosts) => {
                self.hold.earlier = hosts;
                Vec::new()
            }
            LeaseEvent::LostLeadership => {
                self.forget();
                Vec::new()
            }
            LeaseEvent::Renewal { host, state, quorum_age_ms } => {
                vec![LeaseCommand::Answer { host, ttl_ms: self.renew(now_ms, host, state, quorum_age_ms) }]
            }
            LeaseEvent::Silences(state) => {
                self.silences.observe(now_ms, &state);
                Vec::new()
            }
            LeaseEvent::Quorum { age_ms, since_outage_ms } => {
                self.has_quorum = age_ms < self.suspicion_ms();
                let ago_ms = if self.has_quorum { since_outage_ms } else { Some(0) };
                self.no_quorum_ms = self.no_quorum_ms.max(ago_ms.map(|ago_ms| now_ms.saturating_sub(ago_ms)));
                Vec::new()
            }
            LeaseEvent::Tick { members, recovery_on_hold } => match self.awake_since(now_ms) {
                Some(since_ms) if self.has_quorum => self.tick(now_ms, since_ms, &members, recovery_on_hold),
                _ => Vec::new(),
            },
        }
    }

    /// Adopts the pool's settings. Must precede each event that is derived from `state`.
    pub fn observe(&mut self, now_ms: u64, state: &PoolState) {
        self.timing = state.settings.timing;
        self.hosts = state.hosts.clone();
        let known = |since| self.shortening.filter(|(known, _)| *known == since).unwrap_or((since, now_ms));
        self.shortening = state.pending_recovery_time.map(|pending| known(pending.since));
    }

    /// Returns the duration of the guest lease to grant, or 0 for none.
    pub fn renew_guest(
        &mut self,
        now_ms: u64,
        state: &PoolState,
        renewal: GuestRenewal,
        quorum_age_ms: u64,
    ) -> u64 {
        let is_granted = self.leading_since_ms.is_some() && self.guests.renew(now_ms, state, renewal);
        if is_granted { self.timing.lease_ttl_ms.saturating_sub(quorum_age_ms) } else { 0 }
    }

    /// Returns the beginnings and ends of guest leases to propose. Follows each [`LeaseEvent::Quorum`].
    pub fn tick_guests(&mut self, now_ms: u64, state: &PoolState) -> Vec<LeaseCommand> {
        let Some(since_ms) = self.awake_since(now_ms).filter(|_| self.has_quorum) else { return Vec::new() };
        let commands = self.guests.tick(now_ms, state, since_ms.max(self.no_quorum_ms.unwrap_or(0)));
        commands.into_iter().map(|command| LeaseCommand::Propose(command.into())).collect()
    }

    /// Returns the milliseconds since a host's last renewal.
    #[must_use]
    pub fn age_ms(&self, now_ms: u64, host: HostId) -> Option<u64> {
        self.heard_ms.get(&host).map(|heard| now_ms.saturating_sub(*heard))
    }

    /// Returns how long the caller can go without sending a `Tick` while the pool state is unchanged: until some host
    /// could become suspect, or 0 if one is already missing. The delay never exceeds the lease renewal interval, so
    /// that a stall of the leader is still detected.
    #[must_use]
    pub fn tick_delay_ms(&self, now_ms: u64, members: &[(HostId, HostState)], recovery_on_hold: bool) -> u64 {
        if recovery_on_hold || !self.declared.is_empty() || self.silences.are_any() {
            return 0;
        }
        let until_suspect_ms =
            members.iter().map(|(host, state)| match (state, self.age_ms(now_ms, *host)) {
                (HostState::Up, Some(age_ms)) => self.suspicion_ms().saturating_sub(age_ms),
                _ => 0,
            });
        until_suspect_ms.min().unwrap_or(0).min(self.timing.lease_renew_ms)
    }

    /// Returns the hosts that have missed enough renewals to be suspected of failure; empty unless this host is the
    /// leader.
    #[must_use]
    pub fn suspects(&self, now_ms: u64, members: impl IntoIterator<Item = HostId>) -> BTreeSet<HostId> {
        let Some(since_ms) = self.leading_since_ms else { return BTreeSet::new() };
        members.into_iter().filter(|host| self.is_suspect(now_ms, since_ms, *host)).collect()
    }

    fn forget(&mut self) {
        self.leading_since_ms = None;
        self.ticked_ms = None;
        self.heard_ms.clear();
        self.declared.clear();
        self.guests = GuestTimers::default();
        self.hold = Hold::default();
        self.silences.retain(|_| false);
    }

    /// Records a timer tick and returns when this host became leader, moved later by any time that it was stalled.
    fn awake_since(&mut self, now_ms: u64) -> Option<u64> {
        let since_ms = self.leading_since_ms?;
        let idle_ms = self.ticked_ms.map_or(0, |ticked_ms| now_ms.saturating_sub(ticked_ms));
        self.ticked_ms = Some(now_ms);
        // Don't treat a slightly late tick as a leader stall: the leader kept receiving lease renewals between the
        // ticks.
        if idle_ms <= self.suspicion_ms() {
            return Some(since_ms);
        }
        let later = |at_ms: u64| at_ms.saturating_add(idle_ms).min(now_ms);
        self.heard_ms.values_mut().for_each(|heard_ms| *heard_ms = later(*heard_ms));
        self.silences.shift(later);
        self.leading_since_ms = Some(later(since_ms));
        self.leading_since_ms
    }

    fn renew(&mut self, now_ms: u64, host: HostId, state: Option<HostState>, quorum_age_ms: u64) -> u64 {
        if self.leading_since_ms.is_none() {
            return 0;
        }
        match state {
            None | Some(HostState::Removed) => 0,
            // Record the renewal of a host that was declared down, so that its return is detected. It gets a lease only
            // once the pool has marked it as up.
            Some(HostState::Lost) => {
                self.heard_ms.insert(host, now_ms);
                0
            }
            Some(HostState::Joining | HostState::Up) => {
                self.heard_ms.insert(host, now_ms);
                if self.declared.contains(&host) || self.silences.denies_lease(host) {
                    return 0;
                }
                self.timing.lease_ttl_ms.saturating_sub(quorum_age_ms)
            }
        }
    }

    fn tick(
        &mut self,
        now_ms: u64,
        since_ms: u64,
        members: &[(HostId, HostState)],
        recovery_on_hold: bool,
    ) -> Vec<LeaseCommand> {
        self.heard_ms.retain(|host, _| members.iter().any(|(member, _)| member == host));
        // Remove a host from `declared` once the pool state no longer lists it as up, so its `HostLost` proposal is not
        // pending any more.
        self.declared.retain(|host| members.contains(&(*host, HostState::Up)));
        let mut commands = Vec::new();
        // A new leader declares no more hosts down until it has been leader long enough for every live host to have
        // contacted it.
        let is_settled = now_ms.saturating_sub(since_ms) >= self.suspicion_ms()
            && self.no_quorum_ms.is_none_or(|at_ms| now_ms.saturating_sub(at_ms) >= self.timing.host_lost_ms);
        let due: Vec<HostId> = members
            .iter()
            .filter(|(host, state)| {
                let silent_ms = now_ms.saturating_sub(self.silent_since(*host, since_ms));
                *state == HostState::Up
                    && (self.declared.contains(host) || (is_settled && silent_ms >= self.timing.host_lost_ms))
            })
            .map(|(host, _)| *host)
            .collect();
        if recovery_on_hold {
            (self.hold.is_pending, self.hold.on_ms) = (false, Some(now_ms));
        } else if let Some(vanished) = self.vanished_majority(now_ms, since_ms, members, &due) {
            let earlier =
                members.iter().filter(|(host, state)| *state == HostState::Lost && !vanished.contains(host));
            (self.hold.is_pending, self.hold.earlier) = (true, earlier.map(|(host, _)| *host).collect());
        }
        if self.hold.is_pending {
            commands.push(LeaseCommand::Propose(Command::Pool(PoolCommand::SetRecoveryHold)));
        }
        for host in due {
            self.declared.insert(host);
            commands.push(LeaseCommand::Propose(Command::Host(HostCommand::HostLost { host })));
        }
        if let Some((since, _)) =
            self.shortening.filter(|(_, seen_ms)| now_ms >= since_ms.max(*seen_ms) + self.timing.host_lost_ms)
        {
            commands.push(LeaseCommand::Propose(PoolCommand::ShortenRecoveryTime { since }.into()));
        }
        commands.extend(self.returned(now_ms, members));
        commands.extend(self.record_silences(now_ms, since_ms, members));
        if recovery_on_hold && self.all_present(now_ms, since_ms, members) {
            commands.push(LeaseCommand::Propose(Command::Pool(PoolCommand::HaResume)));
        }
        commands
    }

    /// Returns the time of the last contact with `host`, as known to this leader or else recorded in the pool state.
    /// Returns `since_ms` if neither knows.
    fn silent_since(&self, host: HostId, since_ms: u64) -> u64 {
        self.heard_ms.get(&host).copied().or_else(|| self.silences.since_ms(host)).unwrap_or(since_ms)
    }

    fn suspicion_ms(&self) -> u64 {
        self.timing.lease_renew_ms.saturating_mul(SUSPECT_RENEWALS)
    }

    /// Returns commands that record which hosts stopped or resumed renewing their leases, for use by the next leader.
    fn record_silences(
        &mut self,
        now_ms: u64,
        since_ms: u64,
        members: &[(HostId, HostState)],
    ) -> Vec<LeaseCommand> {
        self.silences.retain(|host| members.contains(&(host, HostState::Up)));
        let mut commands = Vec::new();
        for (host, _) in members.iter().filter(|(_, state)| *state == HostState::Up) {
            let (host, is_suspect) = (*host, self.is_suspect(now_ms, since_ms, *host));
            if self.silences.is_recorded(host) {
                if !is_suspect && self.heard_ms.contains_key(&host) && !self.declared.contains(&host) {
                    commands.push(HostCommand::HostResponded { host });
                }
                continue;
            }
            let suspected_since_ms = is_suspect.then(|| self.silent_since(host, since_ms));
            if let Some(silent_ms) = self.silences.unrecorded(now_ms, host, suspected_since_ms) {
                commands.push(HostCommand::HostSilent { host, silent_ms });
            }
        }
        commands.into_iter().map(|command| LeaseCommand::Propose(Command::Host(command))).collect()
    }

    fn is_suspect(&self, now_ms: u64, since_ms: u64, host: HostId) -> bool {
        let silent_ms = now_ms.saturating_sub(self.silent_since(host, since_ms));
        silent_ms >= self.suspicion_ms()
    }

    /// Returns the hosts that stopped responding within `brake_window_ms` of one of the `due` hosts, which are about to
    /// be declared down, if they are more than half of all.
    fn vanished_majority(
        &self,
        now_ms: u64,
        since_ms: u64,
        members: &[(HostId, HostState)],
        due: &[HostId],
    ) -> Option<BTreeSet<HostId>> {
        // Count a down host only if it has renewed its lease during this leader's term. One that was down earlier is
        // not part of the same outage.
        let vanished_near = |around_ms: u64| {
            members.iter().filter(move |(host, state)| {
                let counts = match state {
                    HostState::Up => true,
                    HostState::Lost => self.heard_ms.contains_key(host),
                    HostState::Joining | HostState::Removed => false,
                };
                let apart_ms = self.silent_since(*host, since_ms).abs_diff(around_ms);
                counts && self.is_suspect(now_ms, since_ms, *host) && apart_ms <= self.timing.brake_window_ms
            })
        };
        let is_new =
            |silent_ms: &u64| self.hold.on_ms.is_none_or(|on_ms| silent_ms + self.suspicion_ms() > on_ms);
        due.iter().map(|due| self.silent_since(*due, since_ms)).filter(is_new).find_map(|around_ms| {
            let vanished: BTreeSet<HostId> = vanished_near(around_ms).map(|(host, _)| *host).collect();
            let remaining =
                members.iter().filter(|(host, state)| *state == HostState::Up && !vanished.contains(host));
            (vanished.len() > remaining.count() && !self.is_one_zone(&vanished)).then_some(vanished)
        })
    }

    /// Returns whether `hosts` are all that was up in one zone, whose loss explains their silence.
    fn is_one_zone(&self, hosts: &BTreeSet<HostId>) -> bool {
        let zone = hosts.first().and_then(|id| self.hosts.get(id)).map_or("", Host::zone);
        let mut present = self.hosts.values().filter(|host| host.is_up() || hosts.contains(&host.id));
        !zone.is_empty() && present.all(|host| (host.zone() == zone) == hosts.contains(&host.id))
    }

    fn returned(&self, now_ms: u64, members: &[(HostId, HostState)]) -> Vec<LeaseCommand> {
        let back = members.iter().filter(|(host, state)| {
            *state == HostState::Lost
                && self.age_ms(now_ms, *host).is_some_and(|age_ms| age_ms < self.timing.lease_ttl_ms)
        });
        back.map(|(host, _)| LeaseCommand::Propose(Command::Host(HostCommand::HostReturned { host: *host })))
            .collect()
    }

    fn all_present(&self, now_ms: u64, since_ms: u64, members: &[(HostId, HostState)]) -> bool {
        members.iter().all(|(host, state)| match state {
            HostState::Lost => self.hold.earlier.contains(host),
            HostState::Up => self.heard_ms.contains_key(host) && !self.is_suspect(now_ms, since_ms, *host),
            HostState::Joining | HostState::Removed => true,
        })
    }
}
