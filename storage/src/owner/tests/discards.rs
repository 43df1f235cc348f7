//! Tests of discards of long ranges with holes.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_discard_writes_only_where_there_is_data() {
    let mut cluster = Cluster::start().await;
    let volume = cluster.own().await;
    volume.discard(0, SIZE).await.unwrap();
    volume.write_zeroes(0, SIZE).await.unwrap();
    assert_eq!(volume.status().issued, Sequence(0));
    let written = [2, 40, 3_000];
    for index in written {
        volume.write(at(index), block(1)).await.unwrap();
    }
    cluster.down(2).await;
    volume.discard(at(3), SIZE - at(3)).await.unwrap();
    assert_eq!(volume.status().issued, Sequence(5), "one write for each of the two runs");
    for (index, fill) in written.into_iter().zip([1, 0, 0]) {
        assert_eq!(volume.read(at(index), BLOCK_BYTES).await.unwrap(), block(fill));
    }
    cluster.up(2).await;
    cluster.wait_isr(3).await;
    assert_eq!(cluster.content(2), cluster.content(0), "the replica that was away drops its data");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hole_that_an_unacknowledged_discard_made_is_not_skipped() {
    let mut cluster = Cluster::start().await;
    let volume = cluster.own().await;
    volume.write(at(2), block(1)).await.unwrap();
    // Stop one replica, which keeps the following discards unacknowledged until it has left the in-sync set.
    cluster.down(2).await;
    let first = volume.discard(at(2), at(1));
    let second = async {
        let is_applied = || async { cluster.content(0)[2].is_none().then_some(()) };
        ::tests::wait::until(PATIENCE, "the nearest replica has the first discard", is_applied).await;
        volume.discard(0, SIZE).await.unwrap();
        volume.status().acknowledged
    };
    let (first, acknowledged) = tokio::join!(first, second);
    assert_eq!((first, acknowledged), (Ok(()), Sequence(2)));
}
