use super::*;
use crate::owner::lineage::Plan;
use crate::wire::WireRun;
use types::Epoch;

const TARGET: StoreId = StoreId(1);
const SOURCE: (StoreId, Generation) = (StoreId(2), Generation(1));
const LAST: Tail = Tail { epoch: Epoch(1), sequence: Sequence(9) };

fn blocks(range: std::ops::Range<u64>, full: bool) -> Answer {
    Answer::Blocks { blocks: range.map(BlockIndex).collect(), full }
}

fn asks(resync: &mut Resync) -> Vec<SyncRequestKind> {
    std::iter::from_fn(|| resync.next_request()).map(|request| request.ask).collect()
}

/// Returns the state machine of a full resync, advanced to the stage in which it copies blocks.
fn copying() -> Resync {
    let leg = ResyncPass { view: View::Live, since: None, after: Sequence(0), tail: None, rebase: None };
    let plan = Plan { forget: VecDeque::new(), passes: VecDeque::from([leg]) };
    let mut resync = Resync::new(VolumeId(1), Tail::default(), plan, Duration::ZERO);
    assert_eq!(asks(&mut resync), [SyncRequestKind::Truncate]);
    resync.answered(SyncRequestKind::Truncate, None, Answer::Done, Bytes::new()).unwrap();
    resync.begin(LAST).unwrap();
    resync.answered(SyncRequestKind::Begin, None, Answer::Done, Bytes::new()).unwrap();
    resync.set_source(Some(SOURCE));
    assert_eq!(asks(&mut resync), [SyncRequestKind::Voided]);
    resync.answered(SyncRequestKind::Voided, None, blocks(0..0, false), Bytes::new()).unwrap();
    resync
}

#[test]
fn what_is_left_is_known_when_all_pages_were_listed_and_each_copy_makes_it_less() {
    let mut resync = copying();
    assert_eq!(asks(&mut resync), [SyncRequestKind::Changed]);
    let page = |range, full| (Some(SOURCE), blocks(range, full), Bytes::new());
    let (from, answer, data) = page(0..100, true);
    resync.answered(SyncRequestKind::Changed, from, answer, data).unwrap();
    let status = resync.status(TARGET, Duration::from_secs(3));
    assert_eq!((status.left, status.counted, status.running), (100, false, Duration::from_secs(3)));
    // The resync must send a separate request that counts the remaining blocks before it copies them.
    assert!(asks(&mut resync).contains(&SyncRequestKind::Count));
    let (from, answer, data) = page(100..150, false);
    resync.answered(SyncRequestKind::Count, from, answer, data).unwrap();
    let status = resync.status(TARGET, Duration::ZERO);
    assert_eq!((status.left, status.counted), (150, true));
    let asked = BlockRun { first: BlockIndex(0), count: 16 };
    // Answer the fetch with 16 blocks, 8 of them written after the resync began. Those 8 reach the target as live
    // writes and aren't copied.
    let runs = [(0, 9), (8, 10)].map(|(first, sequence)| {
        let version = WireVersion { epoch: LAST.epoch, sequence: Sequence(sequence) };
        WireRun { first: BlockIndex(first), count: 8, version, zero: true }
    });
    let answer = Answer::Runs(runs.to_vec());
    let follows = resync.answered(SyncRequestKind::Fetch(asked), Some(SOURCE), answer, Bytes::new()).unwrap();
    assert_eq!(follows.map(|request| request.ask), Some(SyncRequestKind::Copy(asked)));
    resync.answered(SyncRequestKind::Copy(asked), None, Answer::Done, Bytes::new()).unwrap();
    let status = resync.status(TARGET, Duration::ZERO);
    assert_eq!((status.copied, status.left), (8, 134));
}

#[test]
fn a_list_that_does_not_get_on_ends_the_source_and_not_the_resync() {
    let next = BlockIndex(10);
    for listed in [vec![9], vec![10, 10], vec![12, 11], vec![11, 1 << 40], vec![1 << 63]] {
        let mut resync = copying();
        assert_eq!(asks(&mut resync), [SyncRequestKind::Changed]);
        resync.answered(SyncRequestKind::Changed, Some(SOURCE), blocks(0..10, true), Bytes::new()).unwrap();
        assert_eq!(resync.changed.from, next);
        asks(&mut resync);
        let answer = Answer::Blocks { blocks: listed.into_iter().map(BlockIndex).collect(), full: true };
        resync.answered(SyncRequestKind::Changed, Some(SOURCE), answer.clone(), Bytes::new()).unwrap();
        assert!(!resync.may_use(SOURCE.0) && resync.source().is_none(), "{answer:?}");
        assert_eq!(resync.changed.from, next, "another one goes on there");
    }
}

#[test]
fn one_page_is_not_listed_twice() {
    let mut resync = copying();
    asks(&mut resync);
    resync.answered(SyncRequestKind::Changed, Some(SOURCE), blocks(0..3, false), Bytes::new()).unwrap();
    assert!(!asks(&mut resync).contains(&SyncRequestKind::Count));
    let status = resync.status(TARGET, Duration::ZERO);
    assert_eq!((status.left, status.counted), (3, true));
}
