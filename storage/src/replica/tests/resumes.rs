//! Tests of the replica's side of interrupted resyncs.

use crate::replica::op::OpKind;
use crate::replica::testing::{EPOCH, RamDisk, Store};
use crate::safety::Rule;
use crate::types::{Bookmark, Tail, View, VolumeOp};
use types::{BlockIndex, Sequence, SnapshotId, VolumeId};

const VOLUME: VolumeId = VolumeId(1);

/// Starts a resync with one live write, and sets a bookmark that needs the writes up to `written`.
fn bookmarked(mut store: Store, written: u64) -> Store {
    store.op(VOLUME, OpKind::Truncate { cut: Tail::default() });
    store.write(VOLUME, 0, 1, Some(1));
    let bookmark =
        Bookmark { cursor: BlockIndex(9), upto: Tail { epoch: EPOCH, sequence: Sequence(written) } };
    store.op(VOLUME, OpKind::Bookmark { bookmark, written: Sequence(written) });
    store
}

fn cursor(store: &Store) -> Option<u64> {
    Some(store.engine.reader().position(VOLUME).0.progress?.cursor.0)
}

#[test]
fn a_bookmark_survives_restarts_but_not_the_truncation_of_an_older_owner() {
    let mut store = bookmarked(Store::new(), 1);
    for _ in 0..2 {
        store.reopen();
        assert_eq!(cursor(&store), Some(9));
        store.engine.checkpoint().unwrap();
    }
    store.op(VOLUME, OpKind::Truncate { cut: Tail::default() });
    assert_eq!(cursor(&store), None);
}

#[test]
fn a_bookmark_is_ignored_below_level_7_or_after_a_refused_write() {
    assert_eq!(cursor(&bookmarked(Store::at_level_6(RamDisk::default()), 1)), None);
    let after_refusal = || cursor(&bookmarked(Store::new(), 2));
    assert_eq!((after_refusal(), Rule::BookmarkFollowsWrites.taken_out(after_refusal)), (None, Some(9)));
}

#[test]
fn a_divergent_write_is_voided_although_a_merge_has_moved_it() {
    let content = || {
        let (mut store, snapshot) = (Store::new(), SnapshotId(1));
        store.write(VOLUME, 0, 1, Some(1));
        store.operate(VOLUME, VolumeOp::Snapshot { snapshot });
        (1..100).for_each(|leaf| store.write(VOLUME, leaf * 128, 1, Some(2)));
        let cut = store.operate(VOLUME, VolumeOp::DeleteSnapshot { snapshot });
        store.write(VOLUME, 0, 1, Some(3));
        store.op(VOLUME, OpKind::Truncate { cut });
        store.read_view(VOLUME, View::Live, 0).ok()
    };
    assert_eq!((content(), Rule::MergedWritesAreCut.taken_out(content)), (None, Some(Some(3))));
}
