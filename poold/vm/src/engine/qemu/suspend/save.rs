//! Writes a running VM's stream to its memory volume.
//!
//! A page that is dirtied again is appended again, so pre-copy ends while the volume can still take all of memory.

use super::header::{Header, Writer};
use super::{CHUNK_BYTES, CHUNKS_IN_FLIGHT, STALL_TIMEOUT};
use crate::engine::qemu::migration::OutgoingStream;
use crate::engine::suspend::TransferCounts;
use crate::engine::suspend::save::{SaveError, SaveJob, Saver, is_last_round};
use crate::volumes::LastSequences;
use futures::future::{BoxFuture, Either, select};
use futures::{TryStreamExt as _, stream};
use migrate::stream::{FinishedStream, StreamLimits, StreamSource as _, into_async};
use migrate::{PAGE_BYTES, VmError};
use proto::limits::BLOCK_BYTES;
use std::io;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::AsyncReadExt as _;
use tokio::net::UnixStream;
use tokio::time::timeout;

const BLOCK: u64 = BLOCK_BYTES as u64;
const PAGE: u64 = PAGE_BYTES as u64;

/// The guest is never throttled, and pauses for about as long as on the built-in engine.
const LIMITS: StreamLimits = StreamLimits { downtime: Duration::from_millis(300), throttle_percent: None };

/// Size of a page in the stream, with its address.
const PAGE_RECORD_BYTES: u64 = PAGE + 8;

/// Space kept for video memory, firmware and device state, and for what QEMU writes until a forced pause takes effect.
const RESERVE_BYTES: u64 = 256 << 20;

/// Interval between checks of the remaining space.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Saver for OutgoingStream {
    fn save(self: Arc<Self>, job: &SaveJob) -> BoxFuture<'_, Result<LastSequences, SaveError>> {
        Box::pin(save(self, job))
    }

    fn interrupt_calls(&self) {
        self.interrupt();
    }

    fn abandon(&self) -> Result<(), VmError> {
        self.resume()
    }
}

async fn save(vm: Arc<OutgoingStream>, job: &SaveJob) -> Result<LastSequences, SaveError> {
    let starting = vm.clone();
    let (layout, socket) = job.calls.make(move || Ok((starting.layout()?, starting.start(LIMITS)?))).await?;
    let layout = append(job, BLOCK, layout).await?;
    let budget = job.volume.size_bytes().saturating_sub(vm.page_count() * PAGE_RECORD_BYTES + RESERVE_BYTES);
    let (copying, counts) = (vm.clone(), job.counts.clone());
    let writing = pin!(append_stream(job, layout.end, into_async(socket).map_err(failed)?));
    let finishing =
        pin!(job.calls.make(move || Ok((copy(&copying, budget, &counts)?, copying.save_state()))));
    let (stream, (finished, host_state)) = match select(writing, finishing).await {
        Either::Left((stream, finishing)) => {
            (stream?, timeout(STALL_TIMEOUT, finishing).await.map_err(|late| failed(late.into()))??)
        }
        Either::Right((Ok(finished), writing)) => (writing.await?, finished),
        Either::Right((Err(error), _)) => return Err(error),
    };
    job.counts.left.store(0, Ordering::Relaxed);
    let host_state = append(job, stream.end, host_state).await?;
    let (machine_type, qemu_version) = vm.versions();
    let header = Header { engine: Writer::Qemu, machine_type, qemu_version, layout, stream, host_state };
    job.volume.write(0, header.encode()).await?;
    job.volume.flush().await?;
    Ok(finished.paused.last_sequences)
}

/// Runs pre-copy until it converges, stops making progress or has written `budget` bytes, and then completes the stream.
fn copy(vm: &OutgoingStream, budget: u64, counts: &TransferCounts) -> Result<FinishedStream, VmError> {
    let (mut rounds, mut before) = (0, vm.page_count());
    while counts.done.load(Ordering::Relaxed) < budget {
        let progress = vm.progress(POLL_INTERVAL)?;
        let left = progress.pages_remaining.min(vm.page_count());
        counts.left.store(left * PAGE, Ordering::Relaxed);
        let is_new_round = std::mem::replace(&mut rounds, progress.rounds) != rounds;
        if progress.has_converged
            || (is_new_round && is_last_round(rounds, std::mem::replace(&mut before, left), left))
        {
            break;
        }
    }
    vm.finish(migrate::PauseMode::Drain)
}

/// Writes `bytes` at the first block boundary from `after`, and returns their position.
async fn append(job: &SaveJob, after: u64, mut bytes: Vec<u8>) -> Result<Range<u64>, SaveError> {
    let (start, length) = (after.next_multiple_of(BLOCK), bytes.len() as u64);
    bytes.resize(bytes.len().next_multiple_of(BLOCK_BYTES), 0);
    job.check_size(start + bytes.len() as u64)?;
    job.volume.write(start, bytes.into()).await?;
    job.counts.done.fetch_add(length, Ordering::Relaxed);
    Ok(start..start + length)
}

/// Like [`append`], for everything that `socket` yields.
async fn append_stream(job: &SaveJob, after: u64, socket: UnixStream) -> Result<Range<u64>, SaveError> {
    let start = after.next_multiple_of(BLOCK);
    let chunks = stream::try_unfold((socket, start), |(mut socket, at)| async move {
        let chunk = read_chunk(&mut socket).await.map_err(failed)?;
        let next = at + chunk.len() as u64;
        Ok((next > at).then_some(((at, chunk), (socket, next))))
    });
    let end = AtomicU64::new(start);
    let write = |(at, chunk): (u64, Vec<u8>)| {
        end.store(at + chunk.len() as u64, Ordering::Relaxed);
        async move { append(job, at, chunk).await.map(drop) }
    };
    chunks.try_for_each_concurrent(CHUNKS_IN_FLIGHT, write).await?;
    Ok(start..end.into_inner())
}

/// Reads a full chunk, or the rest of the stream.
async fn read_chunk(socket: &mut UnixStream) -> io::Result<Vec<u8>> {
    let (mut chunk, mut socket) = (Vec::with_capacity(CHUNK_BYTES), socket.take(CHUNK_BYTES as u64));
    timeout(STALL_TIMEOUT, socket.read_to_end(&mut chunk)).await??;
    Ok(chunk)
}

fn failed(error: io::Error) -> SaveError {
    VmError::new("write its migration stream", error).into()
}
