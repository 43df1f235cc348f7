//! Drives the real state machines for a lost storage link. Simulated probes answer at once.

use super::world::World;
use pool_state::storage_link::{Eviction, EvictionCommand, EvictionEvent, LinkCommand, LinkEvent, Verdict};
use std::collections::VecDeque;
use types::{HostId, ProcessKey, StoreId, VolumeId};

/// The interval between rounds, and the time for which their evidence must last, with fast timing.
const ROUND_MS: u64 = 500;
pub const CUT_OFF_AFTER_MS: u64 = 2_500;

impl World {
    fn reaches_any(&self, from: usize, hosts: &[HostId]) -> bool {
        hosts.iter().any(|host| *host != self.hosts[from].id && self.reaches(from, (*host).into()))
    }

    /// Returns whether a host forwards an owner's eviction of `store`.
    pub fn forwards_eviction(&self, host: usize, volume: VolumeId, store: StoreId) -> bool {
        let mut eviction = Eviction::new(&self.hosts[host].state, self.hosts[host].id, volume, store);
        let mut events = VecDeque::from([EvictionEvent::Proposed]);
        loop {
            for command in
                eviction.handle(None, events.pop_front().expect("an undecided eviction awaits a probe"))
            {
                events.push_back(match command {
                    EvictionCommand::Decide(verdict) => return verdict == Verdict::Forward,
                    EvictionCommand::Probe(peer) => {
                        EvictionEvent::Probed { host: peer, has_answered: self.reaches_any(host, &[peer]) }
                    }
                    EvictionCommand::Time(peer) => {
                        EvictionEvent::Timed { is_prompt: self.reaches_any(host, &[peer]) }
                    }
                });
            }
        }
    }

    pub fn watch_storage_link(&mut self, host: usize) {
        let mut events =
            VecDeque::from_iter(self.now_ms.is_multiple_of(ROUND_MS).then_some(LinkEvent::Round));
        while let Some(event) = events.pop_front() {
            let state = self.hosts[host].state.clone();
            for command in self.hosts[host].link.handle(self.now_ms, &state, event) {
                match command {
                    LinkCommand::Sample(peers) => {
                        events.push_back(LinkEvent::Sampled {
                            has_any_answered: self.reaches_any(host, &peers),
                        });
                    }
                    LinkCommand::Compare { peers, witnesses } => {
                        let asked = witnesses.iter().map(|id| self.index_of(*id));
                        let mut asked = asked.filter(|at| {
                            [host, *at].iter().all(|it| self.hosts[*it].is_connected(self.now_ms))
                        });
                        events.push_back(LinkEvent::Compared {
                            has_any_answered: self.reaches_any(host, &peers),
                            do_peers_connect: asked.any(|at| self.reaches_any(at, &peers)),
                        });
                    }
                    LinkCommand::Report(command) => self.propose(host, command),
                    LinkCommand::ListProcesses => {
                        let owners = self.owners.iter().filter(|((at, _), _)| *at == host);
                        events.extend(owners.map(|((_, (vm, epoch)), owner)| LinkEvent::Process {
                            key: ProcessKey::vm(*vm, *epoch),
                            has_unflushed_writes: !owner.is_quiet(),
                            pool_ms: self.now_ms,
                        }));
                        events.push_back(LinkEvent::ProcessesListed);
                    }
                    LinkCommand::AwaitAborts(_) => {}
                }
            }
        }
    }
}
