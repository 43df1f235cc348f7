//! Measures resident memory, and therefore needs a process without other tests.

use std::hint::black_box;
use std::time::{Duration, Instant};
use storage::heap::{BulkTransfer, trim_periodically, tune_allocator};
use tokio_util::sync::CancellationToken;

const BURST_KIB: usize = 64 << 10;
const BUFFER_KIB: usize = 64;

fn resident_kib() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").expect("procfs is mounted");
    let value = status.split_whitespace().skip_while(|word| *word != "RssAnon:").nth(1);
    value.and_then(|it| it.parse().ok()).expect("the status has RssAnon")
}

/// Fills many buffers, and frees all but a few that lie between the others.
fn burst() -> Vec<Vec<u8>> {
    let buffers = black_box(vec![vec![1; BUFFER_KIB << 10]; BURST_KIB / BUFFER_KIB]);
    buffers.into_iter().rev().step_by(64).collect()
}

#[tokio::test]
async fn freed_buffers_return_to_the_kernel_at_intervals_and_after_the_last_transfer() {
    tune_allocator();
    let limit = resident_kib() + BURST_KIB / 2;

    let _kept = burst();
    assert!(resident_kib() > limit, "malloc has released the buffers by itself");
    let (shutdown, start) = (CancellationToken::new(), Instant::now());
    let task = tokio::spawn(trim_periodically(Duration::from_millis(1), shutdown.clone()));
    while resident_kib() > limit {
        assert!(start.elapsed() < Duration::from_secs(60), "the buffers stay resident");
        tokio::task::yield_now().await;
    }
    shutdown.cancel();
    task.await.unwrap();

    let (first, last, _kept) = (BulkTransfer::begin(), BulkTransfer::begin(), burst());
    drop(first);
    assert!(resident_kib() > limit);
    drop(last);
    assert!(resident_kib() < limit);
}
