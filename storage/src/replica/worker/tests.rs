use super::*;
use crate::hashed::HashedBlocks;
use crate::log::Disk;
use crate::replica::store::{Store, StoreError};
use crate::replica::testing::{EPOCH, RamDisk, SEGMENT_BLOCKS};
use crate::replica::{Attached, Session};
use crate::types::{ReplicaHistory, Tail};
use std::collections::HashSet;
use std::sync::atomic::Ordering;
use std::thread::{self, ThreadId};
use types::limits::BLOCK_BYTES;
use types::{BlockIndex, Sequence, VolumeId};

const VOLUME: VolumeId = VolumeId(5);

/// Returns the threads that have written to `disk` since the last call.
fn writers(disk: &RamDisk) -> HashSet<ThreadId> {
    std::mem::take(&mut disk.writers.lock().unwrap())
}

fn here() -> HashSet<ThreadId> {
    HashSet::from([thread::current().id()])
}

/// Test fixture: a block store with one volume, and an owner session that writes to it.
struct Pair {
    disk: Arc<RamDisk>,
    store: Store,
    session: Session,
    sink: WatermarkSink,
    marks: watch::Receiver<Watermark>,
    sequence: u64,
    _folder: tempfile::TempDir,
}

impl Pair {
    async fn new() -> Self {
        Self::on(RamDisk::default()).await
    }

    async fn on(disk: RamDisk) -> Self {
        let (disk, folder) = (Arc::new(disk), tempfile::tempdir().unwrap());
        let store = Store::open(folder.path(), disk.clone()).unwrap();
        let Attached { session, .. } = store.attach(VOLUME, EPOCH, ReplicaHistory::Blank).await.unwrap();
        let (sink, marks) = watch::channel(Watermark::default());
        Self { disk, store, session, sink: Arc::new(sink), marks, sequence: 0, _folder: folder }
    }

    fn write(&mut self, first: u64, blocks: usize) -> OpKind {
        self.sequence += 1;
        let tail = Tail { epoch: EPOCH, sequence: Sequence(self.sequence) };
        let (first, count) = (BlockIndex(first), blocks as u32);
        let content =
            HashedBlocks::new(VOLUME, first, vec![self.sequence as u8; blocks * BLOCK_BYTES].into());
        OpKind::Write { tail, first, count, content: Some(content) }
    }

    async fn submit(&self, kinds: Vec<OpKind>) {
        self.store.submit(VOLUME, self.session, kinds, &self.sink).await;
    }

    /// Waits until all submitted operations are written.
    async fn written(&mut self) -> Watermark {
        let all = Sequence(self.sequence);
        let is_over = |mark: &Watermark| mark.written >= all || mark.refused.is_some();
        *self.marks.wait_for(is_over).await.unwrap()
    }

    /// Sets the latency above which a write that bypasses the store's worker thread counts as slow.
    fn set_latency_max(&self, quick: Duration) {
        match &mut *self.store.worker().slot.lock().unwrap() {
            EngineSlot::Open(desk) => desk.latency_max = quick,
            EngineSlot::Failed(_) | EngineSlot::Closed => panic!("the store is over"),
        }
    }

    /// Waits until the store's thread is asleep with no wakeup pending, so that the next submission can be written
    /// inline.
    async fn idle(&self) {
        loop {
            if let Ok(place) = self.store.worker().slot.try_lock()
                && let EngineSlot::Open(desk) = &*place
                && desk.is_asleep
                && !desk.wake_pending
            {
                return;
            }
            tokio::task::yield_now().await;
        }
    }
}

#[tokio::test]
async fn what_is_small_and_alone_is_written_by_whoever_asks() {
    let mut pair = Pair::new().await;
    pair.idle().await;
    writers(&pair.disk);
    let write = pair.write(0, 1);
    pair.submit(vec![write, OpKind::Flush]).await;
    let mark = *pair.marks.borrow();
    assert_eq!((mark.written, mark.durable), (Sequence(1), Sequence(1)), "before anybody has waited");
    assert_eq!(writers(&pair.disk), here());

    let large = pair.write(0, SMALL_BYTES / BLOCK_BYTES + 1);
    pair.submit(vec![large]).await;
    assert_eq!(pair.written().await.refused, None);
    assert!(writers(&pair.disk).is_disjoint(&here()), "the thread has written it");
}

#[tokio::test]
async fn nothing_overtakes_what_was_handed_in_before() {
    let mut pair = Pair::new().await;
    for _ in 0..50 {
        pair.idle().await;
        let many = (0..INLINE_OPS_MAX as u64 + 1).map(|block| pair.write(block, 1)).collect();
        pair.submit(many).await;
        let one = pair.write(9, 1);
        pair.submit(vec![one]).await;
        assert_eq!(pair.written().await.refused, None, "no gap");
    }
}

#[tokio::test]
async fn a_slow_disk_is_left_to_the_thread() {
    let mut pair = Pair::new().await;
    pair.idle().await;
    pair.set_latency_max(Duration::ZERO);
    let write = pair.write(0, 1);
    pair.submit(vec![write]).await;
    // Raise the latency threshold, so that no further write counts as slow, however busy the test machine is.
    pair.set_latency_max(Duration::MAX);
    writers(&pair.disk);
    for _ in 1..AFTER_SLOW {
        pair.idle().await;
        let write = pair.write(0, 1);
        pair.submit(vec![write]).await;
        pair.written().await;
    }
    assert!(writers(&pair.disk).is_disjoint(&here()));
    pair.idle().await;
    writers(&pair.disk);
    let write = pair.write(0, 1);
    pair.submit(vec![write]).await;
    assert_eq!(writers(&pair.disk), here(), "it is tried again");
}

#[tokio::test]
async fn a_disk_that_fails_in_other_hands_ends_the_store() {
    let mut pair = Pair::new().await;
    pair.idle().await;
    pair.disk.sync_fails.store(true, Ordering::Relaxed);
    let write = pair.write(0, 1);
    pair.submit(vec![write, OpKind::Flush]).await;
    assert!(matches!(pair.store.failed().await, StoreError::Failed { .. }));
    assert_eq!(*pair.marks.borrow(), Watermark::default(), "nobody was told");
    pair.disk.sync_fails.store(false, Ordering::Relaxed);
    let write = pair.write(0, 1);
    pair.submit(vec![write]).await;
    assert_eq!(*pair.marks.borrow(), Watermark::default(), "it is over");
    pair.store.close().await;
}

#[tokio::test]
async fn the_thread_cleans_behind_what_others_write() {
    let mut pair = Pair::new().await;
    // Write many times the log space that the volume needs.
    let segment_blocks = (pair.disk.segment_bytes() / BLOCK_BYTES as u64) as usize;
    for index in 0..40 * segment_blocks as u64 {
        let write = pair.write(index % 64, 1);
        pair.submit(vec![write]).await;
        if index % 32 == 0 {
            // Wait for completion every 32 writes: all queued writes form one batch, which must fit into the test's
            // small segments.
            pair.written().await;
        }
    }
    pair.written().await;
    pair.store.close().await;
    let left = pair.disk.list().unwrap().len();
    assert!(left <= 24, "{left} segments");
    assert!(writers(&pair.disk).is_superset(&here()));
}

#[tokio::test]
async fn a_stream_of_writes_is_synced_in_steps_long_before_its_segment_is_full() {
    let mut pair = Pair::on(RamDisk::with_segments(8192)).await;
    let mut durable = Vec::new();
    for _ in 0..20 {
        let mebibyte = pair.write(0, 256);
        pair.submit(vec![mebibyte]).await;
        durable.push(pair.written().await.durable.0);
    }
    durable.dedup();
    assert_eq!(durable, [0, 8, 16]);
}

#[tokio::test]
async fn the_garbage_of_a_burst_is_collected_without_further_writes() {
    const WRITES: usize = 600;
    const STEP_BLOCKS: usize = 8;
    let mut pair = Pair::new().await;
    // Each write replaces 60 % of the previous one, so no segment becomes free by itself.
    for index in 0..WRITES {
        let write = pair.write((index * STEP_BLOCKS) as u64, 20);
        pair.submit(vec![write]).await;
        pair.written().await;
    }
    let begun = Instant::now();
    let in_use = loop {
        pair.idle().await;
        let desk = pair.store.worker().lock_engine().unwrap().unwrap();
        if desk.is_asleep && !desk.engine.gc.is_deferred {
            let live_blocks = desk.engine.live_bytes() as usize / BLOCK_BYTES;
            break (desk.engine.segments_in_use() * SEGMENT_BLOCKS) as f64 / live_blocks as f64;
        }
        assert!(begun.elapsed() < Duration::from_secs(60), "the burst does not end");
    };
    assert!(in_use < 2.1, "the log is {in_use} times its live data");
}

#[tokio::test]
async fn a_light_write_overtakes_the_backlog_of_another_volume() {
    let (mut pair, light) = (Pair::on(RamDisk::with_segments(4096)).await, VolumeId(6));
    let store = pair.store.clone();
    let Attached { session, .. } = store.attach(light, EPOCH, ReplicaHistory::Blank).await.unwrap();
    let (sink, mut marks) = watch::channel(Watermark::default());
    let engine = store.worker().lock_engine().unwrap();
    for _ in 0..8 {
        let write = pair.write(0, (1 << 20) / BLOCK_BYTES);
        pair.submit(vec![write]).await;
    }
    let tail = Tail { epoch: EPOCH, sequence: Sequence(1) };
    let write = OpKind::Write { tail, first: BlockIndex(0), count: 1, content: None };
    store.submit(light, session, vec![write], &Arc::new(sink)).await;
    // The borrow stops the store's thread when it acknowledges the light write.
    let stop = marks.borrow();
    drop(engine);
    let ahead = pair.marks.wait_for(|mark| mark.written > Sequence(0)).await.unwrap().written;
    assert!(ahead <= Sequence(1), "{ahead} MiB were written with the light write or before it");
    drop(stop);
    marks.wait_for(|mark| mark.written == Sequence(1)).await.unwrap();
    assert_eq!(pair.written().await.refused, None);
}
