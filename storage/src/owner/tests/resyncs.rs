//! Tests of resyncs that hit damaged blocks, and of the obstacles that an owner reports.

use super::*;
use ::tests::wait::until;
use types::SnapshotId;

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
async fn reads_go_around_damage() {
    let (cluster, volume) = written_by_two().await;
    for (index, fill) in [(0, 0xa1), (1, 0xb2), (0, 0xc3), (1, 0xc3)] {
        assert_eq!(cluster.damage(index, &block(fill)), 1);
    }
    assert_eq!(volume.read(0, 2 * BLOCK_BYTES).await.unwrap(), [block(0xa1), block(0xb2)].concat());
}
