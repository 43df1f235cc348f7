//! Tests of basing a clone on a related volume, and of storing unreadable blocks.

use super::*;
use crate::hashed::HashedBlocks;
use crate::map::BlockVersion;
use crate::replica::clone::resync::{ATTEMPTS_MAX, IDLE_ATTEMPTS_MAX};
use crate::replica::op::{Op, OpCompletion};
use crate::replica::state::Session;
use crate::replica::testing::{EPOCH, Store};

const RELATIVE: VolumeId = VolumeId(1);
const CLONE: VolumeId = VolumeId(2);

fn tail(sequence: u64) -> Tail {
    Tail { epoch: EPOCH, sequence: Sequence(sequence) }
}

fn attach(store: &mut Store, history: ReplicaHistory) -> Result<Session, OpError> {
    store.engine.attach(CLONE, EPOCH, history, &mut |(), _| {}).unwrap().map(|attached| attached.session)
}

fn attach_clone(store: &mut Store) -> Session {
    let relative = Some(Relative { volume: RELATIVE, newest_snapshot: None });
    attach(store, ReplicaHistory::LinkedClone(RelatedVolumes { relative, ..RelatedVolumes::default() }))
        .unwrap()
}

/// Submits an operation on the `CLONE` volume, and returns whether the store accepts it.
fn takes(store: &mut Store, session: Session, kind: OpKind) -> bool {
    let mut is_taken = false;
    let mut tell = |(), completion| {
        is_taken = match completion {
            OpCompletion::Mark(mark) => mark.refused.is_none(),
            OpCompletion::Done(done) => done.is_ok(),
        };
    };
    store.engine.gather(Op { volume: CLONE, session, kind, waiter: () }, &mut tell).unwrap();
    store.engine.commit(&mut tell).unwrap();
    is_taken
}

fn copy(block: u64, fill: u8) -> OpKind {
    let first = BlockIndex(block);
    let content = Some(HashedBlocks::new(CLONE, first, vec![fill; BLOCK_BYTES].into()));
    let version = BlockVersion { epoch: EPOCH, sequence: Sequence(1) };
    OpKind::Copy { runs: vec![CopiedRun { first, count: 1, version, content }] }
}

/// Creates a volume with 40 blocks, and a clone replica that is based on it and has just started its resync.
fn unverified() -> (Store, Session) {
    let mut store = Store::new();
    store.write(RELATIVE, 0, 40, Some(7));
    let session = attach_clone(&mut store);
    assert!(takes(&mut store, session, OpKind::Truncate { cut: Tail::default() }));
    (store, session)
}

fn content(store: &Store) -> Vec<Option<u8>> {
    (0..40).map(|block| store.read(CLONE, block)).collect()
}

fn used_blocks(store: &Store) -> u64 {
    store.engine.reader().used_bytes()[&CLONE] / BLOCK_BYTES as u64
}

#[test]
fn only_blocks_that_the_owner_has_sent_show_through_whatever_their_order() {
    let (mut store, session) = unverified();
    // Copy block 0 out of order, after the clone has already hidden its base layer's data for that block.
    for block in (1..20).chain([0, 31, 30]) {
        assert!(takes(&mut store, session, copy(block, if block == 5 { 8 } else { 7 })));
    }
    assert!(takes(&mut store, session, OpKind::Complete { tail: tail(1) }));
    store.write(RELATIVE, 0, 40, Some(9));
    let sent = |block| (block < 20 || block == 30 || block == 31).then_some(if block == 5 { 8 } else { 7 });
    for _ in 0..3 {
        // The clone has 2 blocks of its own, and alone keeps the 40 that its relative has overwritten.
        assert_eq!((content(&store), used_blocks(&store)), ((0..40).map(sent).collect(), 42));
        assert_eq!(store.read(RELATIVE, 3), Some(9));
        store.reopen();
        store.settle();
        store.engine.checkpoint().unwrap();
    }
}

#[test]
fn an_unverified_replica_gives_nothing_of_its_relative_away() {
    let (mut store, session) = unverified();
    let read =
        |store: &Store| store.engine.reader().read(CLONE, EPOCH, View::Live, BlockIndex(0)..BlockIndex(1));
    assert!(read(&store).is_err());
    let snapshot = OpKind::Op { tail: tail(1), op: VolumeOp::Snapshot { snapshot: SnapshotId(1) } };
    assert!(!takes(&mut store, session, snapshot));
    assert!(!takes(&mut store, session, OpKind::Truncate { cut: tail(1) }));
    store.reopen();
    assert!(attach(&mut store, ReplicaHistory::ChosenIncomplete).is_err());
    let session = attach_clone(&mut store);
    assert!(read(&store).is_err());
    assert!(!takes(&mut store, session, OpKind::Complete { tail: tail(1) }));
    assert!(takes(&mut store, session, OpKind::Truncate { cut: Tail::default() }));
    assert!(takes(&mut store, session, OpKind::Complete { tail: tail(1) }));
    assert_eq!(content(&store), [None; 40]);
}

#[test]
fn a_voided_write_does_not_uncover_the_base() {
    let (mut store, session) = unverified();
    assert!(takes(&mut store, session, OpKind::Complete { tail: tail(1) }));
    store.sequences.insert(CLONE, 1);
    store.write(CLONE, 3, 1, Some(1));
    store.op(CLONE, OpKind::Truncate { cut: tail(1) });
    store.op(CLONE, OpKind::Complete { tail: tail(1) });
    assert_eq!(content(&store), [None; 40]);
}

#[test]
fn a_relative_that_is_too_different_is_given_up_for_a_full_copy() {
    let mut store = Store::new();
    (0..100).for_each(|index| store.write(RELATIVE, 2 * index, 1, Some(7)));
    for is_second_attempt in [false, true] {
        let session = attach_clone(&mut store);
        assert!(takes(&mut store, session, OpKind::Truncate { cut: Tail::default() }));
        assert!(takes(&mut store, session, copy(0, 7)));
        assert_eq!(takes(&mut store, session, OpKind::Complete { tail: tail(1) }), is_second_attempt);
    }
    assert_eq!((store.read(CLONE, 0), store.read(CLONE, 2), used_blocks(&store)), (Some(7), None, 1));
}

#[test]
fn a_wait_ends_when_nothing_is_copied_and_at_the_latest_after_its_limit() {
    let refusals = |copies: fn(u64) -> u64| {
        let mut wait = OriginWait::default();
        let refusals = (0..).take_while(|attempt| wait.keep_waiting(copies(*attempt))).count() as u32;
        assert!(!wait.keep_waiting(u64::MAX), "it does not start again");
        refusals
    };
    assert_eq!(refusals(|_| 0), IDLE_ATTEMPTS_MAX);
    assert_eq!(refusals(|attempt| attempt), ATTEMPTS_MAX);
}

#[test]
fn a_damaged_copy_stays_damaged_through_restarts_and_cleaning_until_it_is_repaired() {
    let mut store = Store::new();
    let (block, lost) = (BlockIndex(3), vec![2; BLOCK_BYTES]);
    store.write(CLONE, 3, 1, Some(1));
    let (version, checksum) =
        (BlockVersion { epoch: EPOCH, sequence: Sequence(2) }, block_checksum(CLONE, block, &lost));
    store.op(CLONE, OpKind::CopyDamaged { block, version, checksum });
    let first_segment = *store.engine.segments().first().unwrap();
    let check = |store: &mut Store| {
        store.reopen();
        assert!(store.read_view(CLONE, View::Live, 3).is_err());
        let inspected = store.engine.reader().inspect(CLONE, EPOCH, View::Live, block).unwrap().unwrap();
        assert_eq!(inspected, (version, Some(checksum)), "a further resync gets the same");
    };
    check(&mut store);
    for round in 0..300 {
        store.write(CLONE, 10, 16, Some(5));
        store.write(CLONE, 100 + round, 1, Some(6));
    }
    store.settle();
    store.engine.checkpoint().unwrap();
    store.settle();
    assert!(!store.engine.segments().contains(&first_segment), "it holds no segment");
    check(&mut store);
    store.op(CLONE, OpKind::Repair { first: block, data: lost.into() });
    assert_eq!(store.read(CLONE, 3), Some(2));
}
