//! Tests of scrubs that are interrupted.

use super::*;
use tokio::sync::watch;
use types::SnapshotId;

const BLOCKS: u64 = 2048;

/// Starts a slow scrub of a volume whose last block is damaged on the third replica, and waits for its first step.
async fn scrubbing(
    cluster: &Cluster,
) -> (VolumeHandle, tokio::task::JoinHandle<Result<ScrubProgress, VolumeError>>) {
    let volume = cluster.own().await;
    volume.write(at(BLOCKS), block(0xa1)).await.unwrap();
    for first in (0..BLOCKS).step_by(256) {
        volume.write(at(first), vec![1; 256 * BLOCK_BYTES].into()).await.unwrap();
        volume.flush().await.unwrap();
    }
    assert_eq!(cluster.damage(2, &block(0xa1)), 1);
    let (scrubbed, (steps, mut seen)) = (volume.clone(), watch::channel(()));
    let options = ScrubOptions { store: None, pace: Duration::from_millis(500) };
    let scrub = tokio::spawn(async move { scrubbed.scrub(options, |_| steps.send_replace(())).await });
    seen.changed().await.unwrap();
    (volume, scrub)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scrub_reads_each_block_once_across_a_restart_and_snapshots() {
    let mut cluster = Cluster::start().await;
    let (volume, scrub) = scrubbing(&cluster).await;
    volume.snapshot(SnapshotId(1)).await.unwrap();
    cluster.down(2).await;
    cluster.wait_isr(2).await;
    volume.snapshot(SnapshotId(2)).await.unwrap();
    volume.delete_snapshot(SnapshotId(1)).await.unwrap();
    cluster.up(2).await;
    let found = scrub.await.unwrap().unwrap();
    assert_eq!((found.checked, found.damaged, found.repaired), (3 * (BLOCKS + 1), 1, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scrub_fails_if_a_replica_stays_away() {
    let mut cluster = Cluster::start().await;
    let (_volume, scrub) = scrubbing(&cluster).await;
    cluster.down(2).await;
    assert_eq!(scrub.await.unwrap(), Err(VolumeError::ScrubIncomplete { store: store(2) }));
}
