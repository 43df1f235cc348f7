//! Feeds a saved stream to a new QEMU. All of it is read before the guest can resume.

use super::header::Header;
use super::{CHUNK_BYTES, CHUNKS_IN_FLIGHT, STALL_TIMEOUT};
use crate::engine::qemu::QemuConfig;
use crate::engine::qemu::migration::IncomingStream;
use crate::engine::suspend::TransferCounts;
use crate::engine::suspend::load::{LoadError, Loading, Restore, Restoring, Stage, check_disks};
use crate::engine::{Engine, blocking};
use crate::frame::gate::Hold;
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use migrate::stream::{StreamTarget as _, into_async};
use proto::limits::BLOCK_BYTES;
use qemu::qmp::printable;
use std::fmt::Display;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use storage::owner::{ActivationStart, VolumeConfig, VolumeError, VolumeHandle};
use tokio::io::AsyncWriteExt as _;
use tokio::net::UnixStream;

/// Starts restoring a VM from its memory volume. The VM stays paused.
pub fn restore(vm: Restore, qemu: QemuConfig, memory: VolumeConfig) -> (Loading, Restoring) {
    let (loading, stage) = Loading::new(memory.volume);
    let volume = loading.handle.get_or_init(|| VolumeHandle::open(memory.clone())).clone();
    let counts = loading.counts.clone();
    let restoring = async move {
        let engine = load(vm, qemu, &volume, memory, &counts).await;
        volume.close().await;
        stage.send_replace(Stage::Done);
        engine
    };
    (loading, Box::pin(restoring))
}

async fn load(
    Restore { volumes, known, gate, config, .. }: Restore,
    qemu: QemuConfig,
    volume: &VolumeHandle,
    memory: VolumeConfig,
    counts: &TransferCounts,
) -> Result<Arc<dyn Engine>, LoadError> {
    check_disks(&known, &volumes.recover().await?)?;
    volume.activate(memory, ActivationStart::Recover).await?;
    let (engine, target) =
        blocking("build the VM", move || IncomingStream::build(config, qemu, None, &gate, Hold::Stored))
            .await?;
    let block = volume.read(0, BLOCK_BYTES).await?;
    let header = Header::decode(&block, volume.size_bytes(), target.machine_type()).map_err(unusable)?;
    let (layout, host_state) =
        tokio::try_join!(read(volume, header.layout), read(volume, header.host_state))?;
    let rejected = |error| unusable(format!("{error} (saved by QEMU {})", printable(&header.qemu_version)));
    let launching = target.clone();
    let socket = blocking("launch QEMU", move || Ok(launching.launch(&layout))).await?.map_err(rejected)?;
    feed(volume, header.stream, into_async(socket).map_err(unusable)?, counts).await?;
    let finish = move || Ok(target.wait_loaded().and_then(|()| target.load_state(&host_state)));
    blocking("restore the VM state", finish).await?.map_err(rejected)?;
    tracing::info!(saved_by = header.qemu_version, "restored the state of the suspended VM");
    Ok(engine)
}

/// Writes a part of the volume to QEMU. If QEMU stops reading, the stream ends early, and its load fails with the cause.
async fn feed(
    volume: &VolumeHandle,
    part: Range<u64>,
    mut socket: UnixStream,
    counts: &TransferCounts,
) -> Result<(), VolumeError> {
    counts.left.store(part.end - part.start, Ordering::Relaxed);
    let end = part.end;
    let reads = part.step_by(CHUNK_BYTES).map(|at| read(volume, at..end.min(at + CHUNK_BYTES as u64)));
    let mut chunks = stream::iter(reads).buffered(CHUNKS_IN_FLIGHT);
    while let Some(chunk) = chunks.try_next().await?
        && let Ok(Ok(())) = tokio::time::timeout(STALL_TIMEOUT, socket.write_all(&chunk)).await
    {
        counts.done.fetch_add(chunk.len() as u64, Ordering::Relaxed);
        counts.left.fetch_sub(chunk.len() as u64, Ordering::Relaxed);
    }
    let _ = socket.shutdown().await;
    Ok(())
}

async fn read(volume: &VolumeHandle, part: Range<u64>) -> Result<Bytes, VolumeError> {
    volume.read(part.start, usize::try_from(part.end - part.start).expect("the header bounds it")).await
}

fn unusable(cause: impl Display) -> LoadError {
    LoadError::State(format!("{cause}; `poolctl vm resume VM --discard-memory` boots the VM instead").into())
}
