//! Fuzz test with replicas that send arbitrary answers. The owner may give up on them, but must neither panic nor loop
//! forever.

use super::{BLOCK, VOLUME, incarnation};
use crate::hashed::HashedBlocks;
use crate::owner::config::{ActivationStart, ReplicaEndpoint, ReplicaRoute, VolumeConfig};
use crate::owner::core::{BlockQuery, Command, CommandId, Generation, Input, Output, Owner, TICK};
use crate::types::{
    AttachRefused, EpochStart, IsrMember, Lineage, SnapshotInfo, Tail, View, VolumeOp, VolumeView,
};
use crate::wire::{Answer, Request, RequestId, Response, WireRun, WireVersion};
use bytes::Bytes;
use sim_core::random::Random;
use std::time::Duration;
use types::{
    AttachmentSecret, BlockIndex, ByteCount, Epoch, IsrVersion, Sequence, SnapshotId, StoreId, VolumeId,
};

/// Boundary values for numeric fields in replica responses; the last is the largest that the decoder accepts.
const EDGES: [u64; 9] = [0, 1, 2, 3, 15, 4096, u32::MAX as u64, 1 << 40, 1 << 63];

const HOSTS: [StoreId; 3] = [StoreId(1), StoreId(2), StoreId(3)];

fn edge(random: &mut Random) -> u64 {
    *random.pick(&EDGES)
}

fn tail(random: &mut Random) -> Tail {
    Tail { epoch: Epoch(random.below(3)), sequence: Sequence(edge(random)) }
}

fn blocks(random: &mut Random) -> Vec<BlockIndex> {
    (0..random.below(4)).map(|_| BlockIndex(edge(random))).collect()
}

fn op(random: &mut Random) -> VolumeOp {
    let snapshot = SnapshotId(random.below(3));
    match random.below(4) {
        0 => VolumeOp::Snapshot { snapshot },
        1 => VolumeOp::DeleteSnapshot { snapshot },
        2 => VolumeOp::Revert { snapshot },
        _ => VolumeOp::Clone { origin: VolumeId(9), snapshot, at: tail(random) },
    }
}

fn lineage(random: &mut Random) -> Lineage {
    let parent = |random: &mut Random| random.percent(50).then(|| SnapshotId(random.below(3)));
    let snapshots = (0..random.below(3)).map(|_| SnapshotInfo {
        snapshot: SnapshotId(random.below(3)),
        tail: tail(random),
        parent: parent(random),
        begun: Sequence(edge(random)),
    });
    let snapshots = snapshots.collect();
    Lineage { snapshots, parent: parent(random), begun: Sequence(edge(random)), cloned_at: None }
}

fn runs(random: &mut Random) -> Vec<WireRun> {
    let run = |random: &mut Random| WireRun {
        first: BlockIndex(edge(random)),
        count: edge(random) as u32,
        version: WireVersion { epoch: Epoch(1), sequence: Sequence(edge(random)) },
        zero: random.percent(50),
    };
    (0..random.below(4)).map(|_| run(random)).collect()
}

/// Returns a random volume view; the pool's responses also pass through a replica, so they are untrusted too.
fn view(random: &mut Random) -> VolumeView {
    let isr = HOSTS.into_iter().filter(|_| random.percent(70));
    let isr = isr.map(|store| IsrMember { store, incarnation: incarnation(store) }).collect();
    let epoch_history = vec![EpochStart { epoch: Epoch(1), start: Some(Sequence(edge(random))) }];
    VolumeView { epoch: Epoch(1), isr_version: IsrVersion(edge(random)), isr, epoch_history }
}

fn answer(random: &mut Random) -> Answer {
    match random.below(14) {
        0 => Answer::Attached {
            tail: tail(random),
            incomplete: random.percent(20),
            full: random.percent(20),
            before: Epoch(edge(random)),
            lineage: lineage(random),
        },
        1 => Answer::AttachRefused(AttachRefused::NotAReplica),
        2 | 3 => Answer::Done,
        4 => Answer::Data,
        5 => Answer::Runs(runs(random)),
        6 => Answer::Blocks { blocks: blocks(random), full: random.percent(50) },
        7 => {
            let (first, count) = (BlockIndex(edge(random)), edge(random) as u32);
            Answer::Write { tail: tail(random), first, count, zero: random.percent(50) }
        }
        8 => Answer::Op { tail: tail(random), op: op(random) },
        9 => {
            let next = random.percent(50).then(|| BlockIndex(edge(random)));
            Answer::Verified { checked: edge(random), damaged: blocks(random), next }
        }
        10 => Answer::Proposed(Ok(view(random))),
        11 => Answer::Damaged,
        12 => Answer::Failed { cause: "no".to_owned() },
        _ => Answer::Broken,
    }
}

/// Returns the answer that a correct replica without any data would give to `request`.
fn sound(request: &Request) -> Answer {
    match request {
        Request::Attach { .. } => {
            let (tail, before, lineage) = (Tail::default(), Epoch(0), Lineage::default());
            Answer::Attached { tail, incomplete: false, full: false, before, lineage }
        }
        Request::Changed { .. } | Request::Voided { .. } => Answer::Blocks { blocks: vec![], full: false },
        Request::Propose { .. } => {
            let isr = HOSTS.map(|store| IsrMember { store, incarnation: incarnation(store) }).to_vec();
            let (epoch, isr_version, epoch_history) = (Epoch(1), IsrVersion(1), Vec::new());
            Answer::Proposed(Ok(VolumeView { epoch, isr_version, isr, epoch_history }))
        }
        _ => Answer::Done,
    }
}

fn id_of(request: &Request) -> Option<RequestId> {
    let text = format!("{request:?}");
    let (_, id) = text.split_once("id: RequestId(")?;
    id.split_once(')')?.0.parse().ok().map(RequestId)
}

fn command(random: &mut Random) -> Command {
    let (view, from) = (View::Live, BlockIndex(random.below(9)));
    match random.below(9) {
        0..4 => {
            let content = Some(HashedBlocks::new(VOLUME, from, Bytes::from_static(&[0; BLOCK])));
            Command::Write { first: from, count: 1, content }
        }
        4 => Command::Read { view, first: from, count: 2 },
        5 => Command::Flush,
        6 => Command::Op { op: op(random) },
        7 => Command::Query { look: BlockQuery::Verify { store: *random.pick(&HOSTS), view, from } },
        _ => Command::Query { look: BlockQuery::Allocated { view, from, end: BlockIndex(99) } },
    }
}

fn config() -> VolumeConfig {
    let replica = |store| ReplicaEndpoint {
        store,
        in_second_zone: false,
        route: ReplicaRoute::Unix("unused".into()),
        isr: Some(incarnation(store)),
    };
    VolumeConfig {
        volume: VOLUME,
        size: ByteCount(1 << 30),
        epoch: Epoch(1),
        isr_version: IsrVersion(1),
        secret: AttachmentSecret([0; 32]),
        replicas: HOSTS.map(replica).to_vec(),
        epoch_history: Vec::new(),
        min_isr: 1,
    }
}

/// Drives an owner with random replica responses generated from `seed`. Returns whether it acknowledged any write.
fn run(seed: u64) -> bool {
    let mut random = Random::new(seed);
    let (mut owner, mut now) = (Owner::new(config()), Duration::ZERO);
    let start = ActivationStart::Recover;
    let mut inputs =
        vec![Input::Command { id: CommandId(0), command: Command::Activate { config: config(), start } }];
    let mut is_used = false;
    for step in 1..400 {
        is_used |= owner.status().acknowledged > Sequence(0);
        let mut next = Vec::new();
        for output in owner.handle(now, inputs) {
            match output {
                Output::Connect { store, .. } | Output::Drop { store, .. } => {
                    let generation = Generation(step << 8 | next.len() as u64);
                    next.push(Input::Connected { store, generation, incarnation: incarnation(store) });
                }
                Output::Send { store, generation, request, .. } => {
                    let answer = if random.percent(30) { answer(&mut random) } else { sound(&request) };
                    let response = match id_of(&request) {
                        Some(id) => Response::Answer { id, answer },
                        None => {
                            let (written, durable) =
                                (Sequence(edge(&mut random)), Sequence(edge(&mut random)));
                            Response::Watermark { written, durable, full: random.percent(5) }
                        }
                    };
                    let data = Bytes::from(vec![0; BLOCK * random.below(4) as usize]);
                    next.push(Input::Received { store, generation, response, data });
                }
                Output::Reply { .. } | Output::Disconnect { .. } => {}
            }
        }
        assert!(next.len() < 10_000, "it asks for more and more");
        if random.percent(30) {
            next.push(Input::Command { id: CommandId(step), command: command(&mut random) });
        }
        next.push(Input::Tick);
        (inputs, now) = (next, now + TICK);
    }
    is_used
}

#[test]
fn no_answers_of_replicas_make_the_owner_panic() {
    let used = (0..400).filter(|seed| {
        std::panic::catch_unwind(|| run(*seed)).unwrap_or_else(|panic| {
            eprintln!("seed {seed}");
            std::panic::resume_unwind(panic)
        })
    });
    assert!(used.count() > 200, "most of them get somewhere");
}
