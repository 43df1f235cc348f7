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
    let options = ScrubOptions { pace: Duration::from_millis(500), ..ScrubOptions::default() };
    let scrub = tokio::spawn(async move { scrubbed.scrub(options, |_, _| steps.send_replace(())).await });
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
async fn an_empty_snapshot_does_not_set_a_scrub_back_when_its_parent_is_deleted() {
    let cluster = Cluster::start().await;
    let volume = cluster.own().await;
    volume.write(at(0), vec![1; 256 * BLOCK_BYTES].into()).await.unwrap();
    volume.write(at(256), block(1)).await.unwrap();
    volume.snapshot(SnapshotId(1)).await.unwrap();
    volume.snapshot(SnapshotId(2)).await.unwrap();
    let mut deletion = Some(volume.delete_snapshot(SnapshotId(1)));
    let options = ScrubOptions { store: Some(store(0)), ..ScrubOptions::default() };
    let scrub = volume.scrub(options, |progress, _| {
        if let Some(deletion) = deletion.take_if(|_| progress.checked > 0) {
            tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(deletion)).unwrap();
        }
    });
    assert_eq!(scrub.await.unwrap().checked, 257);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scrub_fails_if_a_replica_stays_away() {
    let mut cluster = Cluster::start().await;
    let (_volume, scrub) = scrubbing(&cluster).await;
    cluster.down(2).await;
    assert_eq!(scrub.await.unwrap(), Err(VolumeError::ScrubIncomplete { store: store(2) }));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resumed_scrub_finds_unrepaired_damage_again_and_reads_a_new_replica_in_full() {
    let cluster = Cluster::start().await;
    let volume = cluster.own().await;
    volume.write(at(1000), block(0xb2)).await.unwrap();
    for first in [0, 250, 500, 750, 1001] {
        volume.write(at(first), vec![1; 250 * BLOCK_BYTES].into()).await.unwrap();
    }
    volume.flush().await.unwrap();
    assert!((0..3).all(|replica| cluster.damage(replica, &block(0xb2)) == 1));
    let mut resume = Vec::new();
    volume.scrub(ScrubOptions::default(), |_, cursors| resume = cursors[..2].to_vec()).await.unwrap();
    assert!(resume.iter().all(|cursor| (1..=1000).contains(&cursor.next.0)), "{resume:?}");
    let found = volume.scrub(ScrubOptions { resume, ..ScrubOptions::default() }, |_, _| {}).await.unwrap();
    assert_eq!((found.checked, found.damaged, found.repaired), (3 * 1251, 3, 0));
}
