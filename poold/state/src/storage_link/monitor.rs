//! Detects that a host is cut off from the other block stores, and moves its VMs away.
//!
//! ```text
//!  Connected ── a round finds the host at fault ──▶ Suspect ── so do all rounds for a while ──▶ CutOff: its VMs leave
//!      ▲                                               │                                          │
//!      └────────────────────────── any other round ────┴──────────────────────────────────────────┘
//! ```
//! The host blames itself only while two other hosts reach each other. A failed storage switch therefore moves nothing.

use crate::command::{Command, HostCommand, MigrationCommand};
use crate::state::{Impairment, PoolState};
use types::{HostId, MigrationId, ProcessKey};

/// Number of hosts that a round probes at first, or asks.
const SAMPLE_MAX: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkEvent {
    /// A round begins. The commands of the last one have been carried out.
    Round,
    Sampled {
        has_any_answered: bool,
    },
    Compared {
        has_any_answered: bool,
        do_peers_connect: bool,
    },
    /// One of the host's processes, at Unix time `pool_ms`.
    Process {
        key: ProcessKey,
        has_unflushed_writes: bool,
        pool_ms: u64,
    },
    ProcessesListed,
}

#[derive(Debug, Clone, PartialEq)]
pub enum LinkCommand {
    /// Probes the block stores of these hosts, and yields [`LinkEvent::Sampled`].
    Sample(Vec<HostId>),
    /// Probes all `peers`, asks the `witnesses` to do the same, and yields [`LinkEvent::Compared`].
    Compare {
        peers: Vec<HostId>,
        witnesses: Vec<HostId>,
    },
    Report(Command),
    /// Yields [`LinkEvent::Process`] for each process, and then [`LinkEvent::ProcessesListed`].
    ListProcesses,
    /// Waits a moment until none of these migrations is armed.
    AwaitAborts(Vec<MigrationId>),
}

#[derive(Debug, Clone)]
enum Phase {
    Connected,
    Suspect {
        since_ms: u64,
    },
    /// The migrations that this round has aborted, or `None` once it has returned to their VMs.
    CutOff {
        aborted: Option<Vec<MigrationId>>,
    },
}

/// The state machine of one host's storage link.
#[derive(Debug, Clone)]
pub struct StorageLink {
    me: HostId,
    /// How long the evidence must last.
    patience_ms: u64,
    rounds: usize,
    phase: Phase,
}

impl StorageLink {
    #[must_use]
    pub fn new(me: HostId, patience_ms: u64) -> Self {
        Self { me, patience_ms, rounds: 0, phase: Phase::Connected }
    }

    /// Returns the commands to carry out, in order. `state` must show the reports that have been carried out.
    pub fn handle(&mut self, now_ms: u64, state: &PoolState, event: LinkEvent) -> Vec<LinkCommand> {
        match event {
            LinkEvent::Round => {
                self.rounds = self.rounds.wrapping_add(1);
                match self.peers(state) {
                    (peers, sample) if peers.len() >= 2 => vec![LinkCommand::Sample(sample)],
                    _ => self.conclude(state, Phase::Connected),
                }
            }
            LinkEvent::Sampled { has_any_answered: false } => {
                let (peers, witnesses) = self.peers(state);
                vec![LinkCommand::Compare { peers, witnesses }]
            }
            LinkEvent::Compared { has_any_answered: false, do_peers_connect: true } => {
                let since_ms = match self.phase {
                    Phase::Connected => Some(now_ms),
                    Phase::Suspect { since_ms } => Some(since_ms),
                    Phase::CutOff { .. } => None,
                };
                // A restarted daemon takes the pool's word that the evidence has lasted.
                let is_known = state.is_impaired(self.me, Impairment::StorageCutOff);
                let next = match since_ms.filter(|since_ms| !is_known && now_ms - since_ms < self.patience_ms)
                {
                    Some(since_ms) => Phase::Suspect { since_ms },
                    None => Phase::CutOff { aborted: Some(Vec::new()) },
                };
                self.conclude(state, next)
            }
            LinkEvent::Sampled { .. } | LinkEvent::Compared { .. } => self.conclude(state, Phase::Connected),
            LinkEvent::Process { key, has_unflushed_writes, pool_ms } => {
                let Phase::CutOff { aborted } = &mut self.phase else { return Vec::new() };
                let vm = state
                    .workload(key.subject)
                    .filter(|_| state.may_run(self.me, key))
                    .and_then(|it| it.vm());
                let command = vm.and_then(|vm| state.escape_storage_cut(vm, has_unflushed_writes, pool_ms));
                if let Some(Command::Migration(MigrationCommand::MigrationAbort { migration, .. })) = &command
                {
                    aborted.iter_mut().for_each(|aborted| aborted.push(*migration));
                }
                command.into_iter().map(LinkCommand::Report).collect()
            }
            // An armed migration forbids the restart of its VM, which need not wait for the next round once it is aborted.
            LinkEvent::ProcessesListed => match &mut self.phase {
                Phase::CutOff { aborted } => match aborted.take().filter(|aborted| !aborted.is_empty()) {
                    Some(aborted) => vec![LinkCommand::AwaitAborts(aborted), LinkCommand::ListProcesses],
                    None => Vec::new(),
                },
                Phase::Connected | Phase::Suspect { .. } => Vec::new(),
            },
        }
    }

    /// Returns the other hosts that should have a block store, and those whose turn it is in this round.
    fn peers(&self, state: &PoolState) -> (Vec<HostId>, Vec<HostId>) {
        let others = state.members().filter(|host| host.id != self.me && !host.is_witness());
        let peers: Vec<HostId> =
            others.map(|host| host.id).filter(|host| state.is_responsive(*host)).collect();
        // The host's ID shifts the turns, so that the hosts don't all probe the same ones.
        let first = self.rounds.wrapping_add(self.me.0 as usize) % peers.len().max(1);
        let sample = peers.iter().cycle().skip(first).take(peers.len().min(SAMPLE_MAX)).copied().collect();
        (peers, sample)
    }

    fn conclude(&mut self, state: &PoolState, next: Phase) -> Vec<LinkCommand> {
        let is_present = matches!(next, Phase::CutOff { .. });
        self.phase = next;
        let impairment = Impairment::StorageCutOff;
        let report = (state.is_impaired(self.me, impairment) != is_present).then(|| {
            LinkCommand::Report(HostCommand::SetImpairment { host: self.me, impairment, is_present }.into())
        });
        report.into_iter().chain(is_present.then_some(LinkCommand::ListProcesses)).collect()
    }
}
