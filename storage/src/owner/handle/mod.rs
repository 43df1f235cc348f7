//! The handle through which users read, write and manage a volume.

use super::config::{
    ActivateError, ActivationStart, Continuation, ResyncStatus, VolumeConfig, VolumeError, VolumeStatus,
};
use super::core::Owner;
use super::faults::VolumeFaults;
use super::meter::{IoKind, IoMeter, IoStats, Traffic};
use super::spans::{Span, Spans};
use super::task::OnLease;
use super::task::{Message, VolumeTask};
use crate::hashed::HashedBlocks;
use crate::limits::{WINDOW_BYTES, write_cost};
use crate::log::disk::{aligned, freeze_buffer};
use crate::types::View;
use crate::wire::DATA_BYTES_MAX;
use bytes::{Bytes, BytesMut};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use types::Epoch;
use types::limits::BLOCK_BYTES;
use types::{BlockIndex, Sequence, StoreId, VolumeId};

mod discard;

/// Maximum bytes of reads in flight; bounds the memory for their responses.
const READ_WINDOW_BYTES: usize = 16 << 20;

/// Capacity of the message queue to the volume task.
const MESSAGES_MAX: usize = 256;

pub(super) const BLOCK: u64 = BLOCK_BYTES as u64;

/// Maximum number of blocks in one frame.
const FRAME_BLOCKS: u64 = (DATA_BYTES_MAX / BLOCK_BYTES) as u64;

/// A cloneable handle to an open volume. The volume is closed when the last handle is dropped.
#[derive(Clone)]
pub struct VolumeHandle {
    volume: VolumeId,
    messages: mpsc::Sender<Message>,
    published: watch::Receiver<VolumeStatus>,
    window: Arc<Semaphore>,
    read_window: Arc<Semaphore>,
    /// Range locks on the blocks that are being written.
    spans: Arc<Spans>,
    size: Arc<AtomicU64>,
    meter: Arc<IoMeter>,
    resyncs: watch::Receiver<(Vec<ResyncStatus>, VolumeFaults)>,
    traffic: Arc<Traffic>,
}

impl VolumeHandle {
    /// Opens a volume in the inactive state: connects to its replicas without attaching. Must be called inside a tokio
    /// runtime.
    #[must_use]
    pub fn open(config: VolumeConfig) -> Self {
        let size = Arc::new(AtomicU64::new(config.size.0));
        let (volume, owner) = (config.volume, Owner::new(config.clone()));
        let (messages, queue) = mpsc::channel(MESSAGES_MAX);
        let (publish, published) = watch::channel(owner.status());
        let (publish_resyncs, resyncs) = watch::channel(Default::default());
        let traffic = Arc::<Traffic>::default();
        let task = VolumeTask::new(owner, queue, (publish, publish_resyncs), traffic.clone());
        tokio::spawn(task.run(config));
        let window = Arc::new(Semaphore::new(WINDOW_BYTES));
        let read_window = Arc::new(Semaphore::new(READ_WINDOW_BYTES));
        let (spans, meter) = (Arc::default(), Arc::default());
        Self { volume, messages, published, window, read_window, spans, size, meter, resyncs, traffic }
    }

    /// Sends the message built by `message` to the volume task and waits for the reply. Returns `closed` if the task
    /// has ended.
    pub(super) async fn ask<T, E>(
        &self,
        closed: E,
        message: impl FnOnce(oneshot::Sender<Result<T, E>>) -> Message,
    ) -> Result<T, E> {
        let (sender, answer) = oneshot::channel();
        if self.messages.send(message(sender)).await.is_err() {
            return Err(closed);
        }
        answer.await.unwrap_or(Err(closed))
    }

    /// Takes over the volume at the epoch of `config`, and returns the sequence of the last write before that epoch.
    ///
    /// # Errors
    /// See [`ActivateError`].
    pub async fn activate(
        &self,
        config: VolumeConfig,
        start: ActivationStart,
    ) -> Result<Sequence, ActivateError> {
        // Adopt the size in `config`, since the volume may have grown while its VM was migrating to this host.
        self.size.fetch_max(config.size.0, Ordering::Relaxed);
        self.ask(ActivateError::Closed, |answer| Message::Activate { config, start, answer }).await
    }

    /// Restarts the time limit of an activation, if one is in progress.
    pub async fn prolong_activation(&self) {
        let _ = self.messages.send(Message::ProlongActivation).await;
    }

    /// Updates the replicas, their addresses or the volume's size within the same epoch.
    pub async fn update(&self, config: VolumeConfig) {
        self.size.fetch_max(config.size.0, Ordering::Relaxed);
        // Ignore a send error: it means that the volume is closed and needs no update.
        let _ = self.messages.send(Message::Update { config }).await;
    }

    /// Returns the volume's size in bytes.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.size.load(Ordering::Relaxed)
    }

    /// Returns the current status of the volume's owner.
    #[must_use]
    pub fn status(&self) -> VolumeStatus {
        *self.published.borrow()
    }

    /// Subscribes to status changes. The channel closes when the volume is closed.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<VolumeStatus> {
        self.published.clone()
    }

    /// Returns the I/O counters and latencies of the volume, summed over all its handles.
    #[must_use]
    pub fn io(&self) -> IoStats {
        self.meter.stats()
    }

    /// Returns the progress of running resyncs as of the last tick.
    #[must_use]
    pub fn resyncs(&self) -> Vec<ResyncStatus> {
        self.resyncs.borrow().0.clone()
    }

    /// Returns the volume's unreadable blocks and stalled resyncs, as of the owner's last timer tick.
    #[must_use]
    pub fn faults(&self) -> VolumeFaults {
        self.resyncs.borrow().1.clone()
    }

    /// Returns the blocks currently known to be unreadable in the live volume or a snapshot, in ascending order.
    ///
    /// # Errors
    /// Fails if the volume is closed.
    pub async fn unreadable_blocks(&self) -> Result<Vec<BlockIndex>, VolumeError> {
        self.ask(VolumeError::Closed, |answer| Message::Unreadable { answer }).await
    }

    /// Returns the bytes sent to each replica since the volume was opened, including writes, resync data and requests.
    #[must_use]
    pub fn sent_bytes(&self) -> BTreeMap<StoreId, u64> {
        self.traffic.sent()
    }

    /// Reads from the live volume. Waits while no in-sync replica is reachable.
    ///
    /// # Errors
    /// Fails if the range is out of bounds or damaged on all replicas, or the volume is fenced or closed.
    pub async fn read(&self, offset: u64, len: usize) -> Result<Bytes, VolumeError> {
        self.meter.count(IoKind::Read, len as u64, self.read_view(View::Live, offset, len)).await
    }

    /// Reads from the live volume or one of its snapshots.
    ///
    /// # Errors
    /// Fails like `read`, or if the snapshot doesn't exist.
    pub async fn read_view(&self, view: View, offset: u64, len: usize) -> Result<Bytes, VolumeError> {
        self.check(offset, len as u64)?;
        let first = offset / BLOCK;
        let end = (offset + len as u64).div_ceil(BLOCK);
        let skip = usize::try_from(offset % BLOCK).expect("less than a block");
        if len == 0 {
            return Ok(Bytes::new());
        }
        if end - first <= FRAME_BLOCKS {
            // Fast path: the read fits in one protocol frame, so no data needs to be concatenated.
            let blocks = self.read_blocks(view, BlockIndex(first), end - first).await?;
            return Ok(blocks.slice(skip..skip + len));
        }
        let mut data = BytesMut::with_capacity(usize::try_from((end - first) * BLOCK).unwrap_or(len));
        let mut at = first;
        while at < end {
            let count = (end - at).min(FRAME_BLOCKS);
            data.extend_from_slice(&self.read_blocks(view, BlockIndex(at), count).await?);
            at += count;
        }
        Ok(data.freeze().slice(skip..skip + len))
    }

    async fn read_blocks(&self, view: View, first: BlockIndex, count: u64) -> Result<Bytes, VolumeError> {
        let count = u32::try_from(count).expect("bounded by a frame");
        let permit = acquire_window(&self.read_window, count as usize * BLOCK_BYTES).await?;
        self.ask(VolumeError::Closed, |answer| Message::Read { view, first, count, answer, permit }).await
    }

    /// Writes data, and returns once every in-sync replica has written it.
    ///
    /// # Errors
    /// Fails if the range is out of bounds, there is no space, or the volume is fenced, draining or closed.
    pub async fn write(&self, offset: u64, data: Bytes) -> Result<(), VolumeError> {
        self.meter.count(IoKind::Write, data.len() as u64, self.write_bytes(offset, data)).await
    }

    async fn write_bytes(&self, offset: u64, data: Bytes) -> Result<(), VolumeError> {
        self.check(offset, data.len() as u64)?;
        if data.is_empty() {
            return Ok(());
        }
        let bytes = offset..offset + data.len() as u64;
        let span = Span::of_bytes(&bytes);
        let _held = self.spans.hold(span.clone()).await;
        let first = BlockIndex(span.blocks.start);
        let data = if span.is_whole() { data } else { self.pad_to_blocks(&bytes, &span, &data).await? };
        self.write_blocks(first, data).await
    }

    /// Pads an unaligned write to whole blocks by reading the existing data before and after it (read-modify-write).
    async fn pad_to_blocks(
        &self,
        bytes: &Range<u64>,
        span: &Span,
        data: &[u8],
    ) -> Result<Bytes, VolumeError> {
        let [first, last] = span.partial;
        let (first, last) = tokio::try_join!(self.read_partial_block(first), self.read_partial_block(last))?;
        let before = usize::try_from(bytes.start % BLOCK).expect("less than a block");
        let behind =
            usize::try_from(bytes.end.next_multiple_of(BLOCK) - bytes.end).expect("less than a block");
        // If the write lies within one block, `last` is empty: take the padding on both sides from `first`.
        let last = if last.is_empty() { &first } else { &last };
        let mut blocks = aligned(before + data.len() + behind);
        blocks.extend_from_slice(&first[..before]);
        blocks.extend_from_slice(data);
        blocks.extend_from_slice(&last[last.len() - behind..]);
        Ok(freeze_buffer(blocks))
    }

    async fn read_partial_block(&self, block: Option<u64>) -> Result<Bytes, VolumeError> {
        match block {
            Some(block) => self.read_blocks(View::Live, BlockIndex(block), 1).await,
            None => Ok(Bytes::new()),
        }
    }

    async fn write_blocks(&self, first: BlockIndex, data: Bytes) -> Result<(), VolumeError> {
        let mut parts = Vec::new();
        let mut at = first.0;
        let mut rest = data;
        while !rest.is_empty() {
            let part = rest.split_to(rest.len().min(DATA_BYTES_MAX));
            let count = u32::try_from(part.len() / BLOCK_BYTES).expect("bounded by a frame");
            let first = BlockIndex(at);
            let content = HashedBlocks::new(self.volume, first, part);
            parts.push(self.submit(first, count, Some(content)).await?);
            at += u64::from(count);
        }
        for part in parts {
            part.await.map_err(|_| VolumeError::Closed)??;
        }
        Ok(())
    }

    async fn submit(
        &self,
        first: BlockIndex,
        count: u32,
        content: Option<HashedBlocks>,
    ) -> Result<oneshot::Receiver<Result<(), VolumeError>>, VolumeError> {
        let permit = acquire_window(
            &self.window,
            write_cost(content.as_ref().map_or(0, |content| content.data().len())),
        )
        .await?;
        let (answer, written) = oneshot::channel();
        let message = Message::Write { first, count, content, answer, permit };
        self.messages.send(message).await.map_err(|_| VolumeError::Closed)?;
        Ok(written)
    }

    /// Makes every acknowledged write durable on every in-sync replica.
    ///
    /// # Errors
    /// Fails if the volume is fenced or closed.
    pub async fn flush(&self) -> Result<(), VolumeError> {
        let flush = self.ask(VolumeError::Closed, |answer| Message::Flush { answer });
        self.meter.count(IoKind::Flush, 0, flush).await
    }

    /// Discards a byte range. Whole blocks in it read as zero afterwards; partial blocks are unchanged.
    ///
    /// # Errors
    /// Fails under the same conditions as `write`.
    pub async fn discard(&self, offset: u64, len: u64) -> Result<(), VolumeError> {
        self.meter.count(IoKind::Discard, len, self.discard_bytes(offset, len)).await
    }

    async fn discard_bytes(&self, offset: u64, len: u64) -> Result<(), VolumeError> {
        self.check(offset, len)?;
        self.zero_blocks(offset.div_ceil(BLOCK), (offset + len) / BLOCK).await
    }

    /// Sets a byte range to zero.
    ///
    /// # Errors
    /// Fails under the same conditions as `write`.
    pub async fn write_zeroes(&self, offset: u64, len: u64) -> Result<(), VolumeError> {
        self.meter.count(IoKind::Discard, len, self.zero_bytes(offset, len)).await
    }

    async fn zero_bytes(&self, offset: u64, len: u64) -> Result<(), VolumeError> {
        self.check(offset, len)?;
        let first = offset.div_ceil(BLOCK) * BLOCK;
        let end = (offset + len) / BLOCK * BLOCK;
        if first >= end {
            return self.write_bytes(offset, zeroes(len)).await;
        }
        self.write_bytes(offset, zeroes(first - offset)).await?;
        self.write_bytes(end, zeroes(offset + len - end)).await?;
        self.zero_blocks(first / BLOCK, end / BLOCK).await
    }

    /// Completes and flushes all pending writes, and rejects new ones until [`resume`](Self::resume). Returns the
    /// sequence of the last write.
    ///
    /// # Errors
    /// Fails if the volume is fenced, closed or not active.
    pub async fn drain(&self) -> Result<Sequence, VolumeError> {
        self.ask(VolumeError::Closed, |answer| Message::Drain { answer }).await
    }

    /// Completes the pending writes without a flush and closes the volume, so that another process can continue its epoch.
    ///
    /// # Errors
    /// Fails if the volume is not active, or its in-sync set is uncertain.
    pub async fn hand_over(&self) -> Result<Continuation, VolumeError> {
        self.ask(VolumeError::Closed, |answer| Message::HandOver { answer }).await
    }

    /// Lets the volume accept writes again after `drain` stopped them.
    pub async fn resume(&self) {
        // Ignore a send error: it means that the volume is closed, so there is nothing to resume.
        let _ = self.messages.send(Message::Resume).await;
    }

    /// Asks all connected replicas to renew the lease of the VM process of epoch `process`. Each grant of this or an
    /// earlier request is passed to `granted`.
    pub async fn renew_lease(&self, process: Epoch, sent_ns: u64, granted: OnLease) {
        // A closed volume renews nothing.
        let _ = self.messages.send(Message::RenewLease { process, sent_ns, granted }).await;
    }

    /// Closes the volume; nothing is sent to its replicas afterwards.
    pub async fn close(&self) {
        let (closed, is_closed) = oneshot::channel();
        if self.messages.send(Message::Close { closed }).await.is_ok() {
            // Ignore a receive error: it means that the volume is already closed.
            let _ = is_closed.await;
        }
    }

    pub(super) fn check(&self, offset: u64, len: u64) -> Result<(), VolumeError> {
        let size = self.size_bytes();
        match offset.checked_add(len) {
            Some(end) if end <= size => Ok(()),
            _ => Err(VolumeError::OutOfRange { offset, len, size }),
        }
    }
}

fn zeroes(len: u64) -> Bytes {
    Bytes::from(vec![0; usize::try_from(len).expect("less than two blocks")])
}

/// Reserves `bytes` in `window`, the semaphore that limits the data in flight. Waits until that much is free.
async fn acquire_window(window: &Arc<Semaphore>, bytes: usize) -> Result<OwnedSemaphorePermit, VolumeError> {
    let bytes = u32::try_from(bytes).expect("bounded by a frame");
    window.clone().acquire_many_owned(bytes).await.map_err(|_| VolumeError::Closed)
}
