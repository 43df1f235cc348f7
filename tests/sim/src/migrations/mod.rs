//! Simulated live migration: the real source and target state machines exchange pre-copy rounds over slow connections
//! that can break.
//!
//! ```text
//!  StartOutgoing ─▶ Source ──control, pages, state──▶ Link ──▶ Target ─▶ ready ─▶ pool commits ─▶ memory is compared ─▶ guest resumes
//!                     ▲ └ Pause ─▶ disks are drained             │
//!                     └───────────────control────────────────────┘
//! ```
//! Invariants: the guest's memory on the target equals its memory on the source, and the guest never runs twice.
//!
//! - [`commit`], [`handover`]: the two kinds of switchover.
//! - [`post_copy`]: pages that are sent after the guest has resumed on the target.
//!
//! Memory images that a host kept from an earlier migration are deliberately not simulated; the tests of `migrate`
//! cover them.

mod commit;
mod handover;
mod post_copy;

use crate::memory::PAGES;
use crate::vm::{Event, Key, Link, MigrationPause, MigrationRole, Outgoing, Stream, Victim, key_of};
use crate::world::World;
use bytes::Bytes;
use migrate::apply::PageApplier;
use migrate::codec::Codec;
use migrate::compression::Compressor;
use migrate::encode::{BatchSink, RoundPlan, RoundScope, Stopped, send_round};
use migrate::moment::Moment;
use migrate::proof::SourceMemory;
use migrate::source::{Source, SourceCommand, SourceEvent, SourceSettings};
use migrate::target::{TargetCommand, TargetEvent};
use migrate::wire::batch::{BATCH_PREFIX_BYTES, Round};
use migrate::wire::{WireVersion, control};
use migrate::{PageSupply, PauseMode, PausedVm, Policy, Proof, SourceVm, TargetVm, VmError};
use pool_state::command::LastSequence;
use sim_core::agenda::Agenda;
use std::collections::BTreeMap;
use std::time::Duration;

use storage::simulation::histories::check_time;
use storage::simulation::owner::{Command, CommandId, Input, Reply};
use types::{MemoryPages, MigrationId};

/// Number of page streams. A round is complete when it has ended on every stream.
const STREAMS: u8 = 2;

/// Simulated duration of a local action on a migration's source or target.
const STEP: Duration = Duration::from_millis(1);

/// Range of message latencies in milliseconds. The network is slow so that many events overlap with a migration.
const MESSAGE_MS: (u64, u64) = (1, 40);

/// Possible delays until a migration's source or target detects a lost connection.
const NOTICED_AFTER: [Duration; 3] = [STEP, STEP, Duration::from_secs(5)];

/// Timeout for draining the guest's disks, after which the migration attempt fails.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of random pages that a guest dirties during a pre-copy round.
const WRITES_MAX: u64 = 5;

/// Minimum number of pages dirtied per round in a post-copy migration; with fewer, pre-copy alone would converge.
const BUSY_WRITES: u64 = 8;

/// Unwraps the result of a memory operation, which never fails in the simulation.
fn expect_ok<T>(result: Result<T, VmError>) -> T {
    result.unwrap_or_else(|error| panic!("{error}"))
}

/// The page batches of a pre-copy round, each with its stream number.
#[derive(Default)]
struct Batches(Vec<(u8, Bytes)>, Compressor);

impl BatchSink for Batches {
    fn send(&mut self, stream: u8, batch: Bytes, _: u64) -> Result<(), Stopped> {
        self.0.push((stream, batch));
        Ok(())
    }

    fn codec(&self) -> Codec {
        Codec::Lz4
    }

    fn compressor(&mut self) -> &mut Compressor {
        &mut self.1
    }

    fn remaining(&mut self, _: u64) {}
}

impl World {
    /// Returns the number of VMs that resumed on the migration source because the target process had died.
    #[must_use]
    pub fn vms_taken_back(&self) -> usize {
        self.taken_back
    }

    /// Advances migrations until time `end`, or until a fault hits a host.
    pub(crate) fn advance_migrations(&mut self, end: Duration) {
        self.prune_links();
        for key in self.machines.keys().copied().collect::<Vec<_>>() {
            self.poll_drain(key);
            self.touch_memory(key);
        }
        while self.pending_power_cut.is_none() {
            check_time();
            self.advance_handovers();
            let next = self.agenda.next_at();
            let timer = self.machines.values().filter_map(|machine| machine.next_deadline()).min();
            let timer = timer.filter(|(at, _)| *at <= end && next.is_none_or(|next| *at < next));
            if let Some((at, id)) = timer {
                self.now = self.now.max(at);
                self.tell_source(id, SourceEvent::Tick);
            } else if let Some((at, (id, event))) = self.agenda.next_until(end) {
                self.now = self.now.max(at);
                self.deliver_event(id, event);
            } else {
                return;
            }
            self.check_no_split_brain();
        }
    }

    /// Cuts each migration connection that has lost one of its processes, and removes those that have lost both.
    fn prune_links(&mut self) {
        let (machines, mut lost) = (&self.machines, Vec::new());
        let is_there = |key: &Key, id: MigrationId| {
            let part = machines.get(key).and_then(|machine| machine.part.as_ref());
            part.is_some_and(|part| part.migration() == id)
        };
        self.links.retain(|id, link| {
            let (source, target) = (is_there(&link.source, *id), is_there(&link.target, *id));
            if link.is_up && !(source && target) {
                lost.push(*id);
            }
            source || target
        });
        lost.into_iter().for_each(|id| self.cut(id));
    }

    /// Discards all migration connections and pending events, after all processes have ended.
    pub(crate) fn clear_migrations(&mut self) {
        self.links.clear();
        self.agenda = Agenda::default();
    }

    fn cut(&mut self, id: MigrationId) {
        let Some(link) = self.links.get_mut(&id).filter(|link| link.is_up) else { return };
        link.is_up = false;
        let (first, second) = (*self.random.pick(&NOTICED_AFTER), *self.random.pick(&NOTICED_AFTER));
        let error = || "the connection is gone".to_owned();
        let source = SourceEvent::LinkLost { error: error() };
        let target = TargetEvent::LinkLost { error: error() };
        self.agenda.plan(self.now + first, (id, Event::AtSource(source)));
        link.notice = Some(self.agenda.plan(self.now + second, (id, Event::AtTarget(target))));
    }

    /// Schedules `event`, the result of work that a migration's source or target does locally, one time step from now.
    fn schedule_local(&mut self, id: MigrationId, event: Event) {
        self.agenda.plan(self.now + STEP, (id, event));
    }

    fn send(&mut self, id: MigrationId, stream: Stream, event: Event) {
        let delay = self.random.millis(MESSAGE_MS.0, MESSAGE_MS.1);
        let Some(link) = self.links.get_mut(&id).filter(|link| link.is_up) else { return };
        let last = link.arrivals.get(&stream).copied().unwrap_or_default();
        let at = last.max(self.now + delay);
        link.arrivals.insert(stream, at);
        self.agenda.plan(at, (id, event));
    }

    fn deliver_event(&mut self, id: MigrationId, event: Event) {
        if !matches!(event, Event::AtSource(_) | Event::AtTarget(_) | Event::Push) {
            self.inject_migration_fault(id);
        }
        let is_up = self.links.get(&id).is_some_and(|link| link.is_up);
        match event {
            // The connection broke before it was established.
            Event::AtSource(SourceEvent::Connected(_)) if !is_up => {}
            Event::AtSource(event) => self.tell_source(id, event),
            Event::AtTarget(event) => self.tell_target(id, event),
            // Drop messages that were in flight when the connection broke.
            _ if !is_up => {}
            Event::Push => self.push(id),
            Event::ToTarget(bytes) => {
                let message = control::decode(&bytes[4..]).unwrap_or_else(|error| panic!("{id}: {error}"));
                self.tell_target(id, TargetEvent::Message(message));
            }
            Event::ToSource(bytes) => {
                let message = control::decode(&bytes[4..]).unwrap_or_else(|error| panic!("{id}: {error}"));
                self.tell_source(id, SourceEvent::Message(message));
            }
            Event::Pages { stream, batch } => self.apply_pages(id, stream, &batch),
            Event::State(state) => self.tell_target(id, TargetEvent::StateReceived(state)),
        }
    }

    /// Counts a delivered message and injects the planned fault once its message count is reached.
    fn inject_migration_fault(&mut self, id: MigrationId) {
        let (Some((messages, victim)), Some(link)) = (self.planned_fault, self.links.get(&id)) else {
            return;
        };
        if matches!(victim, Victim::Arrival | Victim::Departure | Victim::Pages) {
            return;
        }
        if messages > 0 {
            self.planned_fault = Some((messages - 1, victim));
            return;
        }
        let end = if victim == Victim::Source { link.source } else { link.target };
        self.planned_fault = None;
        match victim {
            Victim::Link => self.cut(id),
            _ => self.pending_power_cut = self.machines.get(&end).map(|machine| machine.host),
        }
    }

    pub(crate) fn tell_source(&mut self, id: MigrationId, event: SourceEvent) {
        let now = Moment(self.now);
        let Some(key) = self.links.get(&id).map(|link| link.source) else { return };
        let Some(part) = self.machines.get_mut(&key).and_then(|machine| machine.outgoing(id)) else { return };
        let before = part.source.phase();
        let commands = part.source.handle(now, event);
        self.migration_progressed |= part.source.phase() != before;
        commands.into_iter().for_each(|command| self.do_at_source((id, key), command));
    }

    fn do_at_source(&mut self, (id, key): (MigrationId, Key), command: SourceCommand) {
        let Some(machine) = self.machines.get_mut(&key) else { return };
        let memory = machine.memory.clone();
        let event = match command {
            SourceCommand::Connect => return self.open_link(id),
            SourceCommand::Describe => unreachable!("simulated guests run on the built-in machine"),
            SourceCommand::Send(message) => {
                return self.send(id, Stream::ToTarget, Event::ToTarget(control::encode(&message)));
            }
            SourceCommand::OpenBulk { .. } => SourceEvent::BulkOpened,
            SourceCommand::StartTracking => {
                expect_ok(memory.start_dirty_tracking());
                SourceEvent::TrackingStarted
            }
            SourceCommand::SendRound { round, scope } => return self.send_pages((id, key), round, scope),
            SourceCommand::FetchDirty => {
                let Some(part) = machine.outgoing(id) else { return };
                part.dirty.clear();
                expect_ok(memory.fetch_dirty(&mut part.dirty));
                SourceEvent::DirtyFetched { pages: part.dirty.count(), vcpus: Vec::new() }
            }
            SourceCommand::Pause(PauseMode::Drain) => return self.pause(key),
            SourceCommand::Pause(PauseMode::Handover) => self.pause_for_handover(key),
            SourceCommand::SaveState => {
                SourceEvent::StateSaved { bytes: expect_ok(memory.save_state()).len() as u64 }
            }
            SourceCommand::SendState => {
                let state = expect_ok(memory.save_state());
                return self.send(id, Stream::State, Event::State(state));
            }
            SourceCommand::HashMemory(_) => {
                let Some(part) = machine.outgoing(id) else { return };
                let hashes = part.sent.hashes().expect("the pages of a sample are hashed");
                let changed = expect_ok(hashes.first_changed(&SourceMemory(&*memory), &part.dirty));
                assert_eq!(changed, None, "{id}: a write was lost");
                SourceEvent::MemoryHashed(hashes.combine())
            }
            SourceCommand::Resume => {
                self.resume_on_source(key);
                SourceEvent::VmResumed
            }
            SourceCommand::StopTracking => SourceEvent::TrackingStopped,
            SourceCommand::CloseLink { why } => return self.close_link(id, why),
            SourceCommand::AnswerOutcome(answer) => {
                assert!(answer.is_ok(), "{id}: {answer:?}");
                return;
            }
            SourceCommand::AnswerReclaimed(Err(refused)) => return machine.fail(&refused.to_string()),
            SourceCommand::AnswerReclaimed(Ok(())) => {
                self.taken_back += 1;
                return;
            }
            // Ignore throttling and cancellation commands: simulated guests dirty few pages, and rounds take no time.
            SourceCommand::Throttle(_)
            | SourceCommand::LimitStream(_)
            | SourceCommand::CancelWork
            | SourceCommand::AnswerCommitProposed(_)
            | SourceCommand::AnswerCancel(_) => return,
            SourceCommand::ListMissing => {
                let Some(part) = machine.outgoing(id) else { return };
                part.dirty.clear();
                expect_ok(memory.fetch_dirty(&mut part.dirty));
                SourceEvent::MissingListed(part.dirty.clone())
            }
            SourceCommand::Serve { round, missing } => {
                let Some(part) = machine.outgoing(id) else { return };
                (part.last_round, part.unsent) = (round, (*missing).clone());
                return self.push(id);
            }
            SourceCommand::SendUrgent { page } => return self.send_missing(id, page),
        };
        self.schedule_local(id, Event::AtSource(event));
    }

    fn open_link(&mut self, id: MigrationId) {
        let delay = self.random.millis(MESSAGE_MS.0, MESSAGE_MS.1);
        let Some(link) = self.links.get_mut(&id) else { return };
        let target = self.machines.get_mut(&link.target);
        link.is_up = target.is_some_and(|machine| machine.incoming(id).is_some());
        let event = match link.is_up {
            true => SourceEvent::Connected(WireVersion::NEWEST),
            false => SourceEvent::LinkLost { error: "nobody answers".to_owned() },
        };
        // A new connection makes the target notice at once that the previous connection is lost.
        let notice = if link.is_up { link.notice.take() } else { None };
        self.agenda.plan(self.now + delay, (id, Event::AtSource(event)));
        if let Some((_, lost)) = notice.and_then(|notice| self.agenda.cancel(notice)) {
            self.deliver_event(id, lost);
        }
    }

    /// Closes a migration connection cleanly from the source side.
    fn close_link(&mut self, id: MigrationId, why: String) {
        if let Some(link) = self.links.get_mut(&id).filter(|link| link.is_up) {
            link.is_up = false;
            self.schedule_local(id, Event::AtTarget(TargetEvent::LinkClosed { why }));
        }
    }

    /// Reads and sends one round of pages while the guest keeps writing.
    fn send_pages(&mut self, (id, key): (MigrationId, Key), round: Round, scope: RoundScope) {
        let part = self.machines.get_mut(&key).and_then(|machine| machine.outgoing(id));
        let writes_min = part.map_or(0, |part| part.writes_min);
        let (now_ns, count) = (self.now_ns(), writes_min + self.random.below(WRITES_MAX + 1));
        let writes: Vec<(u64, u64)> = (0..count).map(|_| (self.random.below(PAGES), self.fresh())).collect();
        let Some(machine) = self.machines.get_mut(&key) else { return };
        let memory = machine.memory.clone();
        memory.queue_writes(if machine.runs(now_ns) { writes } else { Vec::new() });
        let Some(part) = machine.outgoing(id) else { return };
        match scope {
            RoundScope::Everything => part.dirty.fill(),
            RoundScope::Dirty => {}
            RoundScope::Last => {
                part.dirty.clear();
                expect_ok(memory.fetch_dirty(&mut part.dirty));
            }
        }
        let Outgoing { dirty, sent, .. } = part;
        let plan = RoundPlan { round, scope, pages: dirty, window: None, streams: STREAMS };
        let mut batches = Batches::default();
        let totals = send_round(&*memory, plan, sent, &mut batches);
        let totals = totals.unwrap_or_else(|error| panic!("{id}: {error}"));
        memory.finish_writes();
        for (stream, batch) in batches.0 {
            self.send(id, Stream::Pages(stream), Event::Pages { stream, batch });
        }
        self.schedule_local(id, Event::AtSource(SourceEvent::RoundSent(totals)));
    }

    /// Pauses the guest and starts draining its disk writes to all replicas.
    fn pause(&mut self, key: Key) {
        let (since, drain) = (self.now, CommandId(self.fresh()));
        let Some(machine) = self.machines.get_mut(&key) else { return };
        let disks = machine.disks.clone();
        let restless = disks.iter().copied().collect();
        machine.held = Some(MigrationPause { since, drain, draining: restless, last: Vec::new() });
        for disk in disks {
            self.queue.push_back((disk, Input::Command { id: drain, command: Command::Drain }));
        }
        self.run();
        self.poll_drain(key);
    }

    /// Polls the drain of a paused guest's disks, and notifies the migration source when it completes or fails.
    fn poll_drain(&mut self, key: Key) {
        let now = self.now;
        let Some(machine) = self.machines.get_mut(&key) else { return };
        let (host, id) = (machine.host, machine.part.as_ref().map(MigrationRole::migration));
        let (Some(id), Some(held)) = (id, machine.held.as_mut()) else { return };
        if held.draining.is_empty() {
            return;
        }
        let mut problem = None;
        for disk in held.draining.clone() {
            let process = self.processes.get_mut(&disk).filter(|process| process.host == host);
            match process.and_then(|process| process.replies.remove(&held.drain)) {
                Some(Reply::Drained(Ok(sequence))) => {
                    held.draining.remove(&disk);
                    held.last.push(LastSequence { volume: disk, sequence });
                }
                Some(reply) => problem = Some(format!("{disk}: {reply:?}")),
                None if now >= held.since + DRAIN_TIMEOUT => {
                    problem = Some(format!("{disk} does not come to rest"));
                }
                None => {}
            }
        }
        if problem.is_none() && !held.draining.is_empty() {
            return;
        }
        held.draining.clear();
        let last = held.last.clone();
        let last_sequences = last.iter().map(|last| (last.volume, last.sequence)).collect();
        if let Some(part) = machine.outgoing(id) {
            part.last = last;
        }
        let event = match problem {
            Some(error) => SourceEvent::VmFailed { error },
            None => SourceEvent::Paused(PausedVm { last_sequences, ..PausedVm::default() }),
        };
        self.schedule_local(id, Event::AtSource(event));
    }

    /// Resumes the guest and its disks on the migration source.
    fn resume_on_source(&mut self, key: Key) {
        let number = CommandId(self.fresh());
        let Some(machine) = self.machines.get_mut(&key) else { return };
        machine.held = None;
        for disk in machine.disks.clone() {
            self.queue.push_back((disk, Input::Command { id: number, command: Command::Resume }));
        }
        self.run();
    }

    pub(crate) fn tell_target(&mut self, id: MigrationId, event: TargetEvent) {
        let now = Moment(self.now);
        let Some(key) = self.links.get(&id).map(|link| link.target) else { return };
        let Some(part) = self.machines.get_mut(&key).and_then(|machine| machine.incoming(id)) else { return };
        let before = part.target.phase();
        let commands = part.target.handle(now, event);
        self.migration_progressed |= part.target.phase() != before;
        commands.into_iter().for_each(|command| self.do_at_target((id, key), command));
    }

    fn do_at_target(&mut self, (id, key): (MigrationId, Key), command: TargetCommand) {
        let Some(machine) = self.machines.get_mut(&key) else { return };
        let memory = machine.memory.clone();
        let Some(part) = machine.incoming(id) else { return };
        let event = match command {
            TargetCommand::Launch(_) => unreachable!("simulated guests run on the built-in machine"),
            TargetCommand::Receive { streams, hashes, .. } => {
                part.applier = Some(PageApplier::new(PAGES, streams, hashes));
                TargetEvent::Listening { ports: Vec::new() }
            }
            TargetCommand::Send(message) => {
                return self.send(id, Stream::ToSource, Event::ToSource(control::encode(&message)));
            }
            TargetCommand::LoadState(state) => {
                expect_ok(memory.load_state(&state));
                TargetEvent::StateLoaded
            }
            TargetCommand::HashMemory => {
                let proof = part.applier.as_mut().and_then(PageApplier::proof);
                TargetEvent::MemoryHashed(proof.expect("the pages of a sample are hashed"))
            }
            TargetCommand::CloseLink => return self.cut(id),
            TargetCommand::BeginOnDemand { round, missing } => {
                expect_ok(memory.begin_on_demand(&missing, Box::new(|_| {})));
                let applier = part.applier.as_mut().expect("pages have come before");
                applier.begin_on_demand(round, missing);
                TargetEvent::OnDemandBegun
            }
            TargetCommand::ListMissing => {
                let missing = part.applier.as_ref().and_then(PageApplier::missing);
                TargetEvent::MissingListed(missing.expect("pages come on demand").clone())
            }
            TargetCommand::Starve(supply) => {
                part.is_starved = supply == PageSupply::Broken;
                return;
            }
        };
        self.schedule_local(id, Event::AtTarget(event));
    }

    fn apply_pages(&mut self, id: MigrationId, stream: u8, batch: &Bytes) {
        let Some(key) = self.links.get(&id).map(|link| link.target) else { return };
        let Some(machine) = self.machines.get_mut(&key) else { return };
        let memory = machine.memory.clone();
        let Some(applier) = machine.incoming(id).and_then(|part| part.applier.as_mut()) else { return };
        let rounds = applier.apply(&*memory, stream, batch.slice(BATCH_PREFIX_BYTES..));
        for round in rounds.unwrap_or_else(|error| panic!("{id}: {error}")) {
            self.schedule_local(id, Event::AtTarget(TargetEvent::RoundApplied { round }));
        }
        self.check_post_copy_done(id);
    }

    /// Starts the outgoing migration in the source process, as the source daemon would.
    pub(crate) fn start_outgoing(&mut self, id: MigrationId) {
        let (now, now_ns) = (Moment(self.now), self.now_ns());
        let Some(migration) = self.state.migrations.get(&id) else { return };
        let keys = (key_of(migration.source_key()), key_of(migration.target_key()));
        let (Some(source), Some(target)) = keys else { return };
        let settings = SourceSettings {
            migration: id,
            vm: migration.vm,
            page_count: PAGES,
            streams: STREAMS,
            connections: 1,
            policy: migration.options.policy.as_str().parse().unwrap_or(Policy::Default),
            downtime_limit: Duration::from_millis(migration.options.downtime_ms.into()),
            proof: Proof::Sampled,
            hash_bytes_per_s: 3_000_000_000,
            memory_pages: MemoryPages::Small,
            transfer: migrate::source::Transfer::Pages,
        };
        let machine = self.machines.get_mut(&source);
        let machine = machine.filter(|machine| machine.runs(now_ns) && machine.may_migrate());
        let Some(machine) = machine else { return };
        let writes_min = if settings.policy == Policy::PostCopy { BUSY_WRITES } else { 0 };
        let (begun, commands) = Source::start(settings, now);
        machine.part = Some(MigrationRole::Source(Box::new(Outgoing::new(id, begun, writes_min))));
        let (arrivals, memory) = (BTreeMap::new(), machine.memory.clone());
        self.links.insert(id, Link { source, target, is_up: false, arrivals, memory, notice: None });
        commands.into_iter().for_each(|command| self.do_at_source((id, source), command));
    }
}
