//! Tests of partial block writes that run concurrently with other writes.

use super::*;
use futures::future::try_join_all;

const SECTOR: u64 = 512;

/// Number of blocks that the tests write.
const BLOCKS: u64 = 8;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn parts_of_a_block_that_are_written_at_once_are_all_there() {
    let cluster = Cluster::start().await;
    let volume = cluster.own().await;
    // Write concurrently in pieces of three sectors, as an unaligned partition would, so that most blocks are covered
    // by several writes.
    let pieces = (0..BLOCKS * BLOCK_BYTES as u64 / SECTOR).step_by(3);
    let fill = |sector: u64| u8::try_from(sector / 3 + 1).unwrap();
    let write = |sector: u64| volume.write(sector * SECTOR, vec![fill(sector); 3 * SECTOR as usize].into());
    try_join_all(pieces.map(write)).await.unwrap();
    let read = volume.read(0, BLOCKS as usize * BLOCK_BYTES).await.unwrap();
    for (sector, content) in (0..).zip(read.chunks(SECTOR as usize)) {
        assert!(content.iter().all(|byte| *byte == fill(sector)), "sector {sector}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_part_of_a_block_takes_nothing_back_that_was_written_meanwhile() {
    let cluster = Cluster::start().await;
    let volume = cluster.own().await;
    for round in 1..=20 {
        let whole = (0..BLOCKS).map(|index| volume.write(at(index), block(round)));
        // The partial writes include a long unaligned one, which covers whole blocks between its two partly written
        // blocks.
        let parts = [(SECTOR, 1), (at(2) + SECTOR, 1), (at(3) - SECTOR, 2), (at(4) + SECTOR, 17)];
        let parts = parts.map(|(offset, sectors)| {
            volume.write(offset, vec![100 + round; sectors * SECTOR as usize].into())
        });
        let (whole, parts) = tokio::join!(try_join_all(whole), try_join_all(parts));
        assert!(whole.is_ok() && parts.is_ok());
        let read = volume.read(0, BLOCKS as usize * BLOCK_BYTES).await.unwrap();
        let is_new = |byte: &u8| *byte == round || *byte == 100 + round;
        assert!(read.iter().all(is_new), "what was there before round {round} is back");
    }
}
