//! Tests of the owner state machine with scripted replicas that confirm writes after configurable delays.

use super::writes::SPACE_WAIT_MAX;
use super::*;
use crate::hashed::HashedBlocks;
use crate::owner::config::{ActivateError, ActivationStart, ReplicaEndpoint};
use crate::safety::Rule;
use crate::types::{IsrMember, Lineage, ProposalError, Tail, VolumeProposal};
use crate::wire::Response;
use std::collections::VecDeque;
use types::{AttachmentSecret, BlockIndex, ByteCount, Incarnation, IsrVersion, VolumeId};

mod joining;
mod lag;
mod late;
mod outages;
mod stalls;
mod strangers;

const VOLUME: VolumeId = VolumeId(1);
const BLOCK: usize = types::limits::BLOCK_BYTES;

struct Script {
    owner: Owner,
    now: Duration,
    /// Write latency of each replica.
    delays: [Duration; 3],
    /// For each replica, the write confirmations that it has yet to send: time, connection generation and sequence
    /// number.
    confirms: [VecDeque<(Duration, Generation, Sequence)>; 3],
    view: VolumeView,
    proposals: Vec<(Duration, VolumeProposal)>,
    attached: Vec<(Duration, StoreId)>,
    /// Number of flush requests that the replicas have received.
    flushes: usize,
    replied: Vec<CommandId>,
    /// Writes that failed for lack of space.
    refused: Vec<CommandId>,
    /// Requests that the owner sent to replicas and that the test must answer itself, because the harness has no
    /// automatic reply.
    asked: Vec<(Duration, StoreId, Generation, Request)>,
    /// Errors that the volume owner returned for failed reads and block queries.
    unread: Vec<VolumeError>,
    /// A replica that the scripted pool admits to the in-sync set.
    resynced: Option<StoreId>,
    answers_resyncs: bool,
    /// Replicas that answer no attachment.
    hung: Vec<StoreId>,
    /// A replica that forwards no proposal.
    isolated: Option<StoreId>,
    /// A replica that the scripted pool refuses to add to the in-sync set.
    unwanted: Option<StoreId>,
    /// The state that each simulated replica reports when the owner attaches: its last write position, and whether it
    /// is incomplete.
    standing: (Tail, bool),
    activated: Option<Result<Sequence, ActivateError>>,
    generations: u64,
    commands: u64,
}

fn incarnation(store: StoreId) -> Incarnation {
    Incarnation(format!("life of {store}"))
}

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

impl Script {
    fn new(min_isr: u32) -> Self {
        let script = Self::with_replicas_at(min_isr, (Tail::default(), false));
        assert!(matches!(script.owner.state, State::Active(_)), "{}", script.owner.describe());
        script
    }

    /// Creates an owner and starts its activation with replicas in the given state.
    fn with_replicas_at(min_isr: u32, standing: (Tail, bool)) -> Self {
        let stores = [1, 2, 3].map(StoreId);
        let isr = stores.map(|store| IsrMember { store, incarnation: incarnation(store) }).to_vec();
        let (epoch, isr_version) = (Epoch(1), IsrVersion(1));
        let config = VolumeConfig {
            volume: VOLUME,
            size: ByteCount(1 << 30),
            epoch,
            isr_version,
            secret: AttachmentSecret([0; 32]),
            replicas: stores
                .map(|store| ReplicaEndpoint {
                    store,
                    in_second_zone: false,
                    route: ReplicaRoute::Unix("unused".into()),
                    isr: Some(incarnation(store)),
                })
                .to_vec(),
            epoch_history: Vec::new(),
            min_isr,
        };
        let mut script = Self {
            owner: Owner::new(config.clone()),
            now: Duration::ZERO,
            delays: [ms(1); 3],
            confirms: Default::default(),
            view: VolumeView { epoch, isr_version, isr, epoch_history: Vec::new() },
            proposals: Vec::new(),
            attached: Vec::new(),
            flushes: 0,
            resynced: None,
            answers_resyncs: false,
            hung: Vec::new(),
            isolated: None,
            unwanted: None,
            standing,
            activated: None,
            replied: Vec::new(),
            refused: Vec::new(),
            asked: Vec::new(),
            unread: Vec::new(),
            generations: 0,
            commands: 0,
        };
        script.command(Command::Activate { config, start: ActivationStart::Recover });
        script
    }

    fn command(&mut self, command: Command) -> CommandId {
        self.commands += 1;
        let id = CommandId(self.commands);
        self.input(Input::Command { id, command });
        id
    }

    fn input(&mut self, input: Input) {
        let mut inputs = VecDeque::from([input]);
        while let Some(input) = inputs.pop_front() {
            for output in self.owner.handle(self.now, [input]) {
                inputs.extend(self.react(output));
            }
        }
    }

    /// Simulates the reaction of the replicas and the pool to an output of the owner.
    fn react(&mut self, output: Output) -> Option<Input> {
        match output {
            Output::Connect { store, .. } | Output::Drop { store, .. } => {
                self.generations += 1;
                let generation = Generation(self.generations);
                Some(Input::Connected { store, generation, incarnation: incarnation(store) })
            }
            Output::Send { store, generation, request, .. } => self.serve(store, generation, request),
            Output::Reply { reply: Reply::Activated(result), .. } => {
                self.activated = Some(result);
                None
            }
            Output::Reply { id, reply } => {
                if matches!(reply, Reply::Done(Err(VolumeError::NoSpace))) {
                    self.refused.push(id);
                }
                if let Reply::Read(Err(error)) | Reply::Queried(Err(error)) = reply {
                    self.unread.push(error);
                }
                self.replied.push(id);
                None
            }
            Output::Disconnect { .. } => None,
        }
    }

    fn serve(&mut self, store: StoreId, generation: Generation, request: Request) -> Option<Input> {
        let answer = match request {
            Request::Attach { .. } if self.hung.contains(&store) => return None,
            Request::Attach { .. } => {
                self.attached.push((self.now, store));
                let (tail, incomplete) = self.standing;
                Answer::Attached {
                    tail,
                    before: Epoch(0),
                    incomplete,
                    full: false,
                    lineage: Lineage::default(),
                }
            }
            Request::Propose { proposal: VolumeProposal::AddToIsr { store, .. }, .. }
                if self.unwanted == Some(store) =>
            {
                Answer::Proposed(Err(ProposalError::Refused { cause: "no replica".to_owned() }))
            }
            Request::Propose { .. } if self.isolated == Some(store) => {
                Answer::Proposed(Err(ProposalError::Unavailable { cause: "cut off".to_owned() }))
            }
            Request::Propose { ref proposal, .. } => Answer::Proposed(Ok(self.commit(proposal.clone()))),
            Request::Write { sequence, .. } => {
                let index = (store.0 - 1) as usize;
                self.confirms[index].push_back((self.now + self.delays[index], generation, sequence));
                return None;
            }
            Request::Flush => {
                self.flushes += 1;
                return None;
            }
            Request::Read { .. } | Request::Allocated { .. } | Request::Verify { .. } => {
                self.asked.push((self.now, store, generation, request));
                return None;
            }
            Request::Truncate { .. } | Request::Begin { .. } | Request::Complete { .. }
                if self.answers_resyncs =>
            {
                Answer::Done
            }
            Request::Voided { .. } | Request::Changed { .. } if self.answers_resyncs => {
                Answer::Blocks { blocks: Vec::new(), full: false }
            }
            _ => return None,
        };
        let id = match request {
            Request::Attach { id, .. }
            | Request::Propose { id, .. }
            | Request::Truncate { id, .. }
            | Request::Begin { id, .. }
            | Request::Complete { id, .. }
            | Request::Voided { id, .. }
            | Request::Changed { id, .. } => id,
            _ => unreachable!("returned above"),
        };
        let response = Response::Answer { id, answer };
        Some(Input::Received { store, generation, response, data: Bytes::new() })
    }

    fn commit(&mut self, proposal: VolumeProposal) -> VolumeView {
        match &proposal {
            VolumeProposal::RemoveFromIsr { store, .. } => {
                self.view.isr.retain(|member| member.store != *store);
                self.view.isr_version = self.view.isr_version.next();
            }
            VolumeProposal::AddToIsr { store, incarnation, .. } => {
                assert_eq!(self.resynced, Some(*store), "nobody else is resynced here");
                self.view.isr.push(IsrMember { store: *store, incarnation: incarnation.clone() });
                self.view.isr_version = self.view.isr_version.next();
            }
            VolumeProposal::RecordStart { .. } => {}
        }
        self.proposals.push((self.now, proposal));
        self.view.clone()
    }

    /// Makes each fake replica acknowledge its last write and report all writes up to `durable` as durable.
    fn confirm(&mut self, durable: Sequence) {
        for index in 0..3 {
            let Some((_, generation, written)) = self.confirms[index].pop_back() else { continue };
            let response = Response::Watermark { written, durable, full: false };
            let store = StoreId(index as u64 + 1);
            self.input(Input::Received { store, generation, response, data: Bytes::new() });
            self.confirms[index].push_back((self.now, generation, written));
        }
    }

    /// Simulates a guest that writes fifty times per second for `time`.
    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now += ms(10);
            for index in 0..3 {
                while let Some((_, generation, written)) =
                    self.confirms[index].pop_front_if(|(due, _, _)| *due <= self.now)
                {
                    let response = Response::Watermark { written, durable: Sequence(0), full: false };
                    let (store, data) = (StoreId(index as u64 + 1), Bytes::new());
                    self.input(Input::Received { store, generation, response, data });
                }
            }
            if self.now.as_millis().is_multiple_of(100) {
                self.input(Input::Tick);
            }
            if self.now.as_millis().is_multiple_of(20) {
                let content = Some(HashedBlocks::new(VOLUME, BlockIndex(7), Bytes::from_static(&[0; BLOCK])));
                self.command(Command::Write { first: BlockIndex(7), count: 1, content });
            }
        }
    }

    /// Returns the evictions from the in-sync set as (second, store).
    fn left(&self) -> Vec<(u64, u64)> {
        let left = self.proposals.iter().filter_map(|(at, proposal)| match proposal {
            VolumeProposal::RemoveFromIsr { store, .. } => Some((at.as_secs(), store.0)),
            _ => None,
        });
        left.collect()
    }
}

fn wait(script: &mut Script, time: Duration) {
    for _ in 0..time.as_millis() / TICK.as_millis() {
        script.now += TICK;
        script.input(Input::Tick);
    }
}

#[test]
fn a_member_for_which_all_wait_leaves_and_is_left_alone_for_a_while() {
    let mut script = Script::new(2);
    script.delays[2] = ms(400);
    script.run(Duration::from_secs(30));
    let left = script.left();
    assert!(matches!(left[..], [(15..=17, 3)]), "{left:?}");
    let before = script.attached.len();
    script.run(Duration::from_secs(40));
    assert_eq!(script.attached.len(), before, "not resynced yet");
    script.run(Duration::from_secs(30));
    assert!(script.attached[before..].iter().all(|(_, store)| *store == StoreId(3)));
    assert!(script.attached.len() > before, "tried again after a minute");
}

#[test]
fn a_bad_moment_now_and_then_puts_nobody_out() {
    let mut script = Script::new(2);
    for _ in 0..6 {
        script.delays[2] = ms(400);
        script.run(Duration::from_secs(8));
        script.delays[2] = ms(1);
        script.run(Duration::from_secs(9));
    }
    assert_eq!(script.left(), []);
}

#[test]
fn a_slow_member_stays_where_the_set_is_too_small_without_it_or_all_are_slow() {
    let mut script = Script::new(3);
    script.delays[2] = ms(400);
    script.run(Duration::from_secs(40));
    assert_eq!(script.left(), [], "writes would stall");
    let mut script = Script::new(2);
    script.delays = [ms(400); 3];
    script.run(Duration::from_secs(40));
    assert_eq!(script.left(), [], "nobody is faster");
}

#[test]
fn a_write_waits_for_a_replica_with_space_that_is_away_for_a_moment_and_not_for_ever() {
    let mut script = Script::new(2);
    let generation = |script: &Script, store| script.owner.peers[&store].generation().unwrap();
    let (full, away) = (StoreId(2), StoreId(3));
    let gone = Input::Disconnected { store: away, generation: generation(&script, away) };
    script.input(gone);
    script.run(Duration::from_secs(2));
    assert_eq!(script.view.isr.len(), 2);
    let (generation, written) = (generation(&script, full), script.owner.status().acknowledged);
    let response = Response::Watermark { written, durable: Sequence(0), full: true };
    script.input(Input::Received { store: full, generation, response, data: Bytes::new() });
    let content = Some(HashedBlocks::new(VOLUME, BlockIndex(7), Bytes::from_static(&[0; BLOCK])));
    let write = script.command(Command::Write { first: BlockIndex(7), count: 1, content });
    script.now = SPACE_WAIT_MAX - ms(1);
    script.input(Input::Tick);
    assert!(!script.replied.contains(&write), "a host that restarts is back by then");
    script.now = SPACE_WAIT_MAX + ms(1);
    script.input(Input::Tick);
    assert_eq!(script.refused, [write]);
}

#[test]
fn a_write_that_was_sent_before_its_replicas_were_full_is_known_to_lack_space() {
    let mut script = Script::new(2);
    let before = script.owner.status().acknowledged;
    let content = Some(HashedBlocks::new(VOLUME, BlockIndex(7), Bytes::from_static(&[0; BLOCK])));
    let write = script.command(Command::Write { first: BlockIndex(7), count: 1, content });
    let mark = |script: &mut Script, written, full| {
        for store in (1..=3).map(StoreId) {
            let generation = script.owner.peers[&store].generation().unwrap();
            let response = Response::Watermark { written, durable: Sequence(0), full };
            script.input(Input::Received { store, generation, response, data: Bytes::new() });
        }
    };
    mark(&mut script, before, true);
    assert!(script.owner.status().lacks_space && !script.replied.contains(&write));
    mark(&mut script, before.next(), false);
    assert!(!script.owner.status().lacks_space && script.replied.contains(&write));
}

#[test]
fn a_flush_that_was_foreseen_has_been_done_with_the_write() {
    let mut script = Script::new(2);
    let mut asked = Vec::new();
    for sequence in (1..=8).map(Sequence) {
        let before = script.flushes;
        let content = Some(HashedBlocks::new(VOLUME, BlockIndex(7), Bytes::from_static(&[0; BLOCK])));
        let write = script.command(Command::Write { first: BlockIndex(7), count: 1, content });
        let with_write = script.flushes - before;
        script.confirm(if with_write > 0 { sequence } else { Sequence(0) });
        assert!(script.replied.contains(&write));
        let flush = script.command(Command::Flush);
        assert_eq!(script.replied.contains(&flush), with_write > 0, "nothing is said that is not durable");
        script.confirm(sequence);
        assert!(script.replied.contains(&flush));
        asked.push((with_write, script.flushes - before));
    }
    assert_eq!(asked[..5], [(0, 3); 5], "not known yet");
    assert_eq!(asked[5..], [(3, 3); 3], "once for each replica, with the write");
}

#[test]
fn a_resynced_replica_is_no_member_before_it_has_what_others_had_acknowledged() {
    let mut script = Script::new(2);
    let content = Some(HashedBlocks::new(VOLUME, BlockIndex(7), Bytes::from_static(&[0; BLOCK])));
    script.command(Command::Write { first: BlockIndex(7), count: 1, content });
    // Set up replica 3 as just resynced but slow: the write was already acknowledged by the other two replicas, and
    // replica 3 has not confirmed it yet.
    let (store, written) = (StoreId(3), Sequence(1));
    script.view.isr.retain(|member| member.store != store);
    let State::Active(active) = &mut script.owner.state else { panic!("it is active") };
    active.view = script.view.clone();
    active.acknowledged.written = written;
    let joining = peer::Joining { incarnation: incarnation(store), proposed_at: None, refused: None };
    script.owner.peers.get_mut(&store).unwrap().joining = Some(joining);
    script.resynced = Some(store);
    script.input(Input::Tick);
    assert_eq!(script.view.isr.len(), 2, "a read of it would be stale");
    let (_, generation, _) = script.confirms[2][0];
    let response = Response::Watermark { written, durable: Sequence(0), full: false };
    script.input(Input::Received { store, generation, response, data: Bytes::new() });
    assert_eq!(script.view.isr.len(), 3);
}

/// Checks that a write waits for a replica whose addition to the in-sync set is proposed but unanswered. The pool may
/// already have added it, so it could serve reads or be the only replica that a later owner finds.
#[test]
fn a_write_waits_for_a_replica_that_may_have_become_a_member() {
    let is_acknowledged_without_it = || {
        let mut script = Script::new(2);
        let store = StoreId(3);
        script.view.isr.retain(|member| member.store != store);
        let State::Active(active) = &mut script.owner.state else { panic!("it is active") };
        active.view = script.view.clone();
        let joining = peer::Joining {
            incarnation: incarnation(store),
            proposed_at: Some(Duration::ZERO),
            refused: None,
        };
        script.owner.peers.get_mut(&store).unwrap().joining = Some(joining);
        // Keep the proposal to add replica 3 to the in-sync set unanswered, by postponing its retry beyond the end of
        // the test.
        script.owner.propose_from = ms(60_000);
        let content = Some(HashedBlocks::new(VOLUME, BlockIndex(7), Bytes::from_static(&[0; BLOCK])));
        let write = script.command(Command::Write { first: BlockIndex(7), count: 1, content });
        let mut acknowledged = Vec::new();
        for (index, store) in [1, 2, 3].map(StoreId).into_iter().enumerate() {
            let (_, generation, written) = script.confirms[index][0];
            let response = Response::Watermark { written, durable: Sequence(0), full: false };
            script.input(Input::Received { store, generation, response, data: Bytes::new() });
            acknowledged.push(script.replied.contains(&write));
        }
        assert!(!acknowledged[0] && acknowledged[2], "{acknowledged:?}");
        acknowledged[1]
    };
    assert!(!is_acknowledged_without_it());
    assert!(Rule::JoiningCounts.taken_out(is_acknowledged_without_it), "nothing else makes it wait");
}

/// An owner must be able to reclaim its volume at a new epoch even if it was already fenced by that epoch. This happens
/// if a refused proposal reveals the epoch before the daemon requests the reclaim.
#[test]
fn an_owner_that_has_heard_of_the_epoch_at_which_it_is_given_back_takes_it() {
    let mut script = Script::new(2);
    let (never, back) = (Epoch(2), Epoch(3));
    script.owner.fence(back);
    assert!(matches!(script.owner.state, State::Fenced(of) if of == back));
    let config = VolumeConfig { epoch: back, ..script.owner.config.clone() };
    script.view.epoch = back;
    script.command(Command::Activate {
        config: config.clone(),
        start: ActivationStart::Reclaim { last: Sequence(0), never },
    });
    assert!(matches!(script.owner.state, State::Active(_)), "{}", script.owner.describe());
    // Check that an owner fenced by an epoch later than the one it is reclaiming stays fenced.
    script.owner.fence(Epoch(4));
    script
        .command(Command::Activate { config, start: ActivationStart::Reclaim { last: Sequence(0), never } });
    assert!(matches!(script.owner.state, State::Fenced(Epoch(4))));
}

#[test]
fn a_volume_that_no_member_has_is_not_opened_and_the_error_says_who_lacks_it() {
    let lost = |tail| Script::with_replicas_at(2, (tail, true)).activated.unwrap().unwrap_err().to_string();
    let nothing = lost(Tail::default());
    for store in 1..=3 {
        assert!(nothing.contains(&format!("disk-{store} has no data of the volume")), "{nothing}");
    }
    assert!(nothing.contains("put the old one back"), "{nothing}");
    let part = lost(Tail { epoch: Epoch(1), sequence: Sequence(7) });
    assert!(part.contains("lacks the writes after 7"), "{part}");
}

#[test]
fn a_replica_with_an_impossible_position_is_no_member_to_begin_with() {
    let (far, possible) = (Sequence::MAX, Sequence(9));
    for (epoch, sequence) in [(Epoch(1), far), (Epoch::MAX, possible), (Epoch(2), possible)] {
        let script = Script::with_replicas_at(2, (Tail { epoch, sequence }, false));
        assert_eq!(script.activated, None, "{epoch} {sequence}");
    }
    let last = Sequence(Sequence::MAX.0 - 1);
    let script = Script::with_replicas_at(2, (Tail { epoch: Epoch(1), sequence: last }, false));
    assert_eq!(script.activated, Some(Ok(last)));
}

#[test]
fn what_a_replica_has_beyond_all_writes_counts_for_none_that_follows() {
    let mut script = Script::new(3);
    script.confirms.iter_mut().for_each(VecDeque::clear);
    let write = |script: &mut Script| {
        let content = Some(HashedBlocks::new(VOLUME, BlockIndex(7), Bytes::from_static(&[0; BLOCK])));
        script.command(Command::Write { first: BlockIndex(7), count: 1, content })
    };
    let first = write(&mut script);
    for index in 0..3 {
        let Some((_, generation, _)) = script.confirms[index].pop_front() else { panic!("it was sent") };
        let response = Response::Watermark { written: Sequence::MAX, durable: Sequence::MAX, full: false };
        let store = StoreId(index as u64 + 1);
        script.input(Input::Received { store, generation, response, data: Bytes::new() });
    }
    let second = write(&mut script);
    assert_eq!([first, second].map(|id| script.replied.contains(&id)), [true, false]);
}

#[test]
fn an_answer_to_another_question_or_one_that_does_not_get_on_is_asked_for_elsewhere() {
    let verify =
        BlockQuery::Verify { store: StoreId(1), view: crate::types::View::Live, from: BlockIndex(5) };
    let allocated =
        BlockQuery::Allocated { view: crate::types::View::Live, from: BlockIndex(5), end: BlockIndex(99) };
    let blocks = |blocks: &[u64]| Answer::Blocks {
        blocks: blocks.iter().copied().map(BlockIndex).collect(),
        full: true,
    };
    let verified = |damaged: &[u64], next: u64| Answer::Verified {
        checked: 1,
        damaged: damaged.iter().copied().map(BlockIndex).collect(),
        next: Some(BlockIndex(next)),
    };
    let is_taken = |look, answer| snapshots::answer_to(look, &answer).is_some();
    assert!(is_taken(allocated, blocks(&[5, 7])) && is_taken(verify, verified(&[5], 6)));
    for refused in [blocks(&[4]), blocks(&[7, 7]), blocks(&[BlockIndex::MAX.0]), verified(&[], 9)] {
        assert!(!is_taken(allocated, refused.clone()), "{refused:?}");
    }
    for refused in [verified(&[], 5), verified(&[], 0), verified(&[BlockIndex::MAX.0], 9), blocks(&[5])] {
        assert!(!is_taken(verify, refused.clone()), "{refused:?}");
    }
}
