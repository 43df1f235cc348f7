//! Tests of resyncs that hit damaged blocks, and of the obstacles that an owner reports.

use super::*;
use crate::frames::{FrameReader, FrameWriter};
use crate::incoming::Buffered;
use crate::wire::{Answer, Request, RequestId, Response, VERSION_6_OFFER, WIRE_VERSION};
use ::tests::wait::until;
use types::{Incarnation, SnapshotId};

/// Starts a test cluster, stops its third replica, and writes three blocks to the other two.
async fn written_by_two() -> (Cluster, VolumeHandle) {
    let mut cluster = Cluster::start().await;
    let volume = cluster.own().await;
    cluster.down(2).await;
    cluster.wait_isr(2).await;
    for (index, fill) in [0xa1, 0xb2, 0xc3].into_iter().enumerate() {
        volume.write(at(index as u64), block(fill)).await.unwrap();
    }
    // Append more log batches after these blocks, because corruption in the log's last batch would be taken for a torn
    // write.
    for _ in 0..2 {
        volume.write(at(9), block(9)).await.unwrap();
        volume.flush().await.unwrap();
    }
    (cluster, volume)
}

async fn wait_stalled(volume: &VolumeHandle, obstacle: ResyncObstacle) {
    let stalled = [StalledResync { store: store(2), obstacle }];
    until(PATIENCE, "the obstacle", || async { (volume.faults().stalled == stalled).then_some(()) }).await;
}

async fn wait_unreadable(volume: &VolumeHandle, offsets: &[u64], in_snapshots: u64) {
    let (count, offsets) = (offsets.len() as u64, offsets.to_vec());
    let expected = UnreadableBlocks { revision: 0, count, in_snapshots, is_partial: false, offsets };
    let listed = || UnreadableBlocks { revision: 0, ..volume.faults().unreadable };
    until(PATIENCE, "the list", || async { (listed() == expected).then_some(()) }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resync_takes_each_block_from_any_replica_and_carries_the_others_as_damaged() {
    let (mut cluster, volume) = written_by_two().await;
    let snapshot = SnapshotId(5);
    volume.snapshot(snapshot).await.unwrap();
    for (index, fill) in [(0, 0xa1), (1, 0xb2), (0, 0xc3), (1, 0xc3)] {
        assert_eq!(cluster.damage(index, &block(fill)), 1);
    }
    wait_stalled(&volume, ResyncObstacle::Unreachable).await;
    cluster.up(2).await;
    cluster.wait_isr(3).await;
    wait_unreadable(&volume, &[], 1).await;
    for index in 0..3 {
        cluster.down(index).await;
    }
    cluster.up(2).await;
    cluster.wait_isr(1).await;
    assert_eq!(volume.read(0, 2 * BLOCK_BYTES).await.unwrap(), [block(0xa1), block(0xb2)].concat());
    let damaged = Err(VolumeError::Damaged { block: 2 });
    assert_eq!(volume.read(0, 8 * BLOCK_BYTES).await, damaged);
    wait_unreadable(&volume, &[at(2)], 1).await;
    volume.write(at(2), block(7)).await.unwrap();
    wait_unreadable(&volume, &[], 1).await;
    assert_eq!(volume.read(at(2), BLOCK_BYTES).await.unwrap(), block(7));
    assert_eq!(volume.read_view(View::Snapshot(snapshot), at(2), BLOCK_BYTES).await, damaged);
    volume.delete_snapshot(snapshot).await.unwrap();
    wait_unreadable(&volume, &[], 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn below_level_6_a_lost_block_is_a_named_obstacle_and_reads_go_around_damage() {
    let (mut cluster, volume) = written_by_two().await;
    cluster.pool.is_below_level_6.store(true, Ordering::Relaxed);
    for (index, fill) in [(0, 0xa1), (1, 0xb2), (0, 0xc3), (1, 0xc3)] {
        assert_eq!(cluster.damage(index, &block(fill)), 1);
    }
    assert_eq!(volume.read(0, 2 * BLOCK_BYTES).await.unwrap(), [block(0xa1), block(0xb2)].concat());
    cluster.up(2).await;
    wait_stalled(&volume, ResyncObstacle::NeedsUpgrade).await;
    wait_unreadable(&volume, &[at(2)], 0).await;
    assert_eq!(cluster.pool.view().isr.len(), 2);
}

/// The test plays a replica, once offering block protocol version 6 and once supporting only version 5.
#[tokio::test]
async fn a_request_of_version_6_goes_only_to_a_replica_that_offers_it() {
    use link::{LinkEventKind, LinkTask};
    for offers in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("sock");
        let listener = tokio::net::UnixListener::bind(&path).unwrap();
        let (events, mut inbox) = tokio::sync::mpsc::channel(8);
        let link = LinkTask::new(store(0), ReplicaRoute::Unix(path), events, Arc::default(), Arc::default());
        tokio::spawn(link.run());
        let (read, write) = tokio::io::split(listener.accept().await.unwrap().0);
        let (mut read, mut write) = (FrameReader::new(Buffered::new(read)), FrameWriter::new(write));
        assert!(matches!(read.next().await.unwrap().header, Request::Hello { version: 5 }));
        let incarnation = Incarnation("boot:log".to_owned());
        write.push(&Response::Welcome { version: WIRE_VERSION, incarnation }, &Bytes::new());
        for id in [VERSION_6_OFFER, RequestId(0)].into_iter().skip(usize::from(!offers)) {
            write.push(&Response::Answer { id, answer: Answer::Done }, &Bytes::new());
        }
        write.flush().await.unwrap();
        let LinkEventKind::Up { frames, .. } = inbox.recv().await.unwrap().kind else { panic!("not up") };
        inbox.recv().await.unwrap();
        let inspect = Request::Inspect { id: RequestId(1), view: View::Live, block: BlockIndex(0) };
        frames.send(inspect, Bytes::new());
        frames.send(Request::Flush, Bytes::new());
        let first: Request = read.next().await.unwrap().header;
        assert_eq!(first.needs_version().is_some(), offers);
        assert_eq!(inbox.try_recv().is_ok(), !offers, "the link answers in the place of an older replica");
    }
}
