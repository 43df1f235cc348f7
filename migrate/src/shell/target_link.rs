//! Target side of the migration's QUIC connections.

use super::{
    CLOSE_TIMEOUT, LinkEvents, QUEUE_MESSAGES,
    cpu::CpuMeter,
    endpoint::{self, Ports},
    identity::Identity,
    prefault::Prefaulter,
    rehash::Rehash,
    source_link::{read_message, write_messages},
};
use crate::{
    bitmap::PageBitmap,
    machine::PageSupply,
    target::{TargetEvent, TargetFailure},
    wire::{
        BULK_STREAMS_MAX, Pieces, STATE_BYTES_MAX, StreamKind, ToTarget, WireError,
        batch::{BATCH_BYTES_MAX, BATCH_PREFIX_BYTES, Round},
        check_length,
    },
};
use bytes::Buf as _;
use quinn::{Connection, ConnectionError, Endpoint, Incoming, ReadExactError, RecvStream};
use sockets::StreamReader;
use std::{
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};
use tokio::sync::mpsc;
use types::CertificateFingerprint;

/// Maximum number of concurrent QUIC handshakes on a migration target: the expected source plus a few unknown peers.
const HANDSHAKES_MAX: usize = 8;

/// Handshake timeout, which bounds how long an unknown peer occupies a handshake slot.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of characters kept from the source's close reason.
const WHY_CHARS_MAX: usize = 300;

/// A job for the apply thread, which owns the received memory and runs jobs in order.
pub(super) enum ApplyJob {
    /// A received batch and the index of its stream.
    Batch { stream: u8, batch: Pieces },
    /// Wakes the apply thread because the queue of urgent post-copy pages is not empty.
    Urgent,
    /// Computes the verification hash of the received memory.
    Prove(Rehash),
    /// Starts post-copy: discards the target's stale content of the `missing` pages, and from now on accepts those
    /// pages in frames tagged with `round`.
    BeginOnDemand { round: Round, missing: PageBitmap },
    /// Reports the post-copy pages that are still missing.
    ListMissing,
    /// Pauses the vCPUs while missing post-copy pages can't be fetched from the source, and resumes them once they can.
    Starve(PageSupply),
    /// Ends the apply thread, which drops this channel.
    End(tokio::sync::oneshot::Sender<()>),
}

/// The target's connection to the authenticated source.
pub(super) struct Link {
    pub(super) connection: Connection,
    pub(super) messages: mpsc::Sender<Vec<u8>>,
    events: LinkEvents<TargetEvent>,
    taken: Arc<AtomicU32>,
}

/// Accepts connections from the source. A peer with another certificate, or none, fails the handshake and has no effect
/// on the migration.
pub(super) async fn accept(endpoint: Endpoint, accepted: mpsc::Sender<Connection>) {
    let places = Arc::new(tokio::sync::Semaphore::new(HANDSHAKES_MAX));
    while let Some(incoming) = endpoint.accept().await {
        let Ok(place) = places.clone().try_acquire_owned() else {
            incoming.ignore();
            continue;
        };
        let accepted = accepted.clone();
        tokio::spawn(async move {
            if let Some(connection) = handshake(incoming).await {
                // The send fails only if the migration target has stopped; the connection is then dropped and closed.
                let _ = accepted.send(connection).await;
            }
            drop(place);
        });
    }
}

async fn handshake(incoming: Incoming) -> Option<Connection> {
    let peer = incoming.remote_address();
    let connecting = incoming.accept().ok()?;
    match tokio::time::timeout(HANDSHAKE_TIMEOUT, connecting).await {
        Ok(Ok(connection)) => Some(connection),
        Ok(Err(error)) => {
            tracing::warn!(%peer, %error, "refused a migration peer");
            None
        }
        Err(_) => None,
    }
}

/// Spawns the tasks that serve a connection on the migration target. They send link events to `events` and received
/// memory to `inlet`.
pub(super) fn serve(connection: Connection, events: LinkEvents<TargetEvent>, inlet: Inlet) -> Link {
    let (messages, queue) = mpsc::channel(QUEUE_MESSAGES);
    let taken = Arc::new(AtomicU32::new(0));
    tokio::spawn(serve_control(connection.clone(), events.clone(), queue));
    tokio::spawn(serve_streams(
        connection.clone(),
        Bulk { events: events.clone(), inlet, taken: taken.clone() },
    ));
    Link { connection, messages, events, taken }
}

impl Link {
    /// Returns the handle through which the additional bulk connections deliver their batches and events.
    pub(super) fn bulk(&self, inlet: Inlet) -> Bulk {
        Bulk { events: self.events.clone(), inlet, taken: self.taken.clone() }
    }
}

/// Destination of the memory that a connection receives.
#[derive(Clone)]
pub(super) struct Inlet {
    pub(super) pages: Batches,
    /// Only a hypervisor takes a stream.
    pub(super) stream: Option<StreamInlet>,
}

/// Queues that carry a hypervisor's stream to its relay.
#[derive(Clone)]
pub(super) struct StreamInlet {
    /// Takes the layout, and the QUIC stream that began with it.
    pub(super) head: mpsc::Sender<(Vec<u8>, RecvStream)>,
    /// One queue for each stripe. The source's greeting determines their number.
    pub(super) stripes: Arc<std::sync::OnceLock<Vec<mpsc::Sender<Pieces>>>>,
}

/// Queues that carry received batches to the apply thread.
#[derive(Clone)]
pub(super) struct Batches {
    pub(super) jobs: mpsc::Sender<ApplyJob>,
    /// Batches of faulted post-copy pages, which overtake the queued jobs.
    pub(super) urgent: mpsc::Sender<Pieces>,
    /// Prefaults guest memory for the pages of the first pre-copy round; `None` if the target reuses a retained memory
    /// image.
    pub(super) prefaulter: Option<Prefaulter>,
}

/// State with which the target receives the bulk streams of guest pages. All connections of the migration share it.
#[derive(Clone)]
pub(super) struct Bulk {
    events: LinkEvents<TargetEvent>,
    inlet: Inlet,
    /// Bitmask of the bulk streams that have been opened, by stream index.
    taken: Arc<AtomicU32>,
}

/// Sends the migration source the index of the memory image that the target has retained. Errors are ignored, because
/// the reader of the control stream reports a broken link.
pub(super) async fn send_index(connection: Connection, index: Vec<u8>) {
    let Ok(mut stream) = connection.open_uni().await else { return };
    if stream.write_all(&(index.len() as u64).to_le_bytes()).await.is_ok() {
        let _ = stream.write_chunk(index.into()).await;
        let _ = stream.finish();
    }
}

/// Starts a listener thread for one additional migration connection, which carries only bulk streams. Returns its UDP
/// port.
pub(super) fn listen_bulk(
    identity: &Identity,
    (ip, paths, ports): (IpAddr, Vec<sockets::Path>, Option<Ports>),
    pinned: CertificateFingerprint,
    bulk: &Bulk,
    meter: &Arc<CpuMeter>,
) -> Result<u16, String> {
    let (bound, is_bound) = std::sync::mpsc::channel();
    let (identity, bulk) = (identity.clone(), bulk.clone());
    let drive = move || async move {
        let endpoint = match endpoint::server(&identity, ip, &paths, ports.as_ref(), pinned) {
            Ok(endpoint) => endpoint,
            Err(error) => return drop(bound.send(Err(error.to_string()))),
        };
        let _ = bound.send(endpoint.local_addr().map_err(|error| error.to_string()));
        let (accepted, mut connections) = mpsc::channel(1);
        let accepting = tokio::spawn(accept(endpoint.clone(), accepted));
        // Wait for the source's bulk connection. Stop waiting if the migration ends, which closes the event queue.
        let connection = tokio::select! {
            connection = connections.recv() => connection,
            () = bulk.events.closed() => None,
        };
        accepting.abort();
        if let Some(connection) = connection {
            if let Some(inlet) = &bulk.inlet.stream
                && let Some(queues) = inlet.stripes.get()
            {
                endpoint::size_receive_window(&connection, queues.len() as u8);
            }
            let events = bulk.events.clone();
            tokio::spawn(serve_streams(connection.clone(), bulk));
            tokio::select! {
                // Don't report a closed bulk connection: the primary connection reports the loss of the link.
                _ = connection.closed() => {}
                () = events.closed() => connection.close(0_u8.into(), b"ended by the target"),
            }
        }
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, endpoint.wait_idle()).await;
    };
    super::spawn_driver("migrate-bulk", meter, drive).map_err(|error| error.to_string())?;
    let address = is_bound.recv().map_err(|error| error.to_string())??;
    Ok(address.port())
}

async fn serve_control(
    connection: Connection,
    events: LinkEvents<TargetEvent>,
    messages: mpsc::Receiver<Vec<u8>>,
) {
    let error = match connection.accept_bi().await {
        Ok((send, mut receive)) => {
            tokio::spawn(write_messages(send, messages));
            loop {
                match read_message::<ToTarget>(&mut receive).await {
                    Ok(message) => {
                        if events.send(TargetEvent::Message(message)).await.is_err() {
                            return;
                        }
                    }
                    Err(error) => break error,
                }
            }
        }
        Err(error) => error.to_string(),
    };
    let event = match connection.close_reason() {
        Some(ConnectionError::ApplicationClosed(close)) if close.error_code == 0_u8.into() => {
            let why = String::from_utf8_lossy(&close.reason);
            let why = why.chars().filter(|letter| !letter.is_control()).take(WHY_CHARS_MAX).collect();
            TargetEvent::LinkClosed { why }
        }
        Some(reason) => TargetEvent::LinkLost { error: reason.to_string() },
        None => TargetEvent::LinkLost { error },
    };
    let _ = events.send(event).await;
}

async fn serve_streams(connection: Connection, bulk: Bulk) {
    while let Ok(stream) = connection.accept_uni().await {
        let Bulk { events, inlet, taken } = bulk.clone();
        tokio::spawn(async move {
            match serve_stream(stream, &events, inlet, &taken).await {
                Ok(()) | Err(StreamError::Link) => {}
                Err(StreamError::Wire(error)) => {
                    let failure = TargetFailure::Pages { error: error.to_string() };
                    let _ = events.send(TargetEvent::Failed(failure)).await;
                }
            }
        });
    }
}

enum StreamError {
    /// The migration connection failed. The task that reads the control stream reports the error, so this variant
    /// carries none.
    Link,
    Wire(WireError),
}

impl From<WireError> for StreamError {
    fn from(error: WireError) -> Self {
        Self::Wire(error)
    }
}

impl From<ReadExactError> for StreamError {
    fn from(_: ReadExactError) -> Self {
        Self::Link
    }
}

async fn serve_stream(
    mut stream: RecvStream,
    events: &LinkEvents<TargetEvent>,
    Inlet { pages: mut batches, stream: inlet }: Inlet,
    taken: &AtomicU32,
) -> Result<(), StreamError> {
    let mut kind = [0];
    stream.read_exact(&mut kind).await?;
    match (StreamKind::from_byte(kind[0])?, inlet) {
        (StreamKind::Hypervisor, Some(inlet)) => {
            let layout = read_head(&mut stream, "machine layout").await?;
            inlet.head.try_send((layout, stream)).map_err(|_| WireError::StreamIndex { index: 0 }.into())
        }
        (StreamKind::Hypervisor | StreamKind::Stripe, None) => Err(WireError::OtherEngine.into()),
        // Only a greeting without `Launch` sets the stripes.
        (StreamKind::Bulk | StreamKind::Urgent, Some(inlet)) if inlet.stripes.get().is_some() => {
            Err(WireError::OtherEngine.into())
        }
        (StreamKind::Stripe, Some(inlet)) => {
            let index = read_index(&mut stream, taken).await?;
            let queue = inlet.stripes.get().and_then(|queues| queues.get(usize::from(index)));
            let queue = queue.ok_or(WireError::StreamIndex { index })?;
            let mut reader = StreamReader::new(stream);
            while queue.send(read_batch(&mut reader).await?).await.is_ok() {}
            Ok(())
        }
        (StreamKind::Bulk, _) => {
            let index = read_index(&mut stream, taken).await?;
            let mut reader = StreamReader::new(stream);
            loop {
                let batch = read_batch(&mut reader).await?;
                if let Some(ahead) = &mut batches.prefaulter {
                    ahead.prepare(&batch).await;
                }
                if batches.jobs.send(ApplyJob::Batch { stream: index, batch }).await.is_err() {
                    return Ok(());
                }
            }
        }
        (StreamKind::Urgent, _) => {
            let mut reader = StreamReader::new(stream);
            loop {
                let is_queued = batches.urgent.send(read_batch(&mut reader).await?).await.is_ok();
                if !is_queued || batches.jobs.send(ApplyJob::Urgent).await.is_err() {
                    return Ok(());
                }
            }
        }
        (StreamKind::State, _) => {
            let state = read_head(&mut stream, "machine state").await?;
            let _ = events.send(TargetEvent::StateReceived(state)).await;
            Ok(())
        }
    }
}

/// Reads the index of a bulk stream, which no other stream may have.
async fn read_index(stream: &mut RecvStream, taken: &AtomicU32) -> Result<u8, StreamError> {
    let mut index = [0];
    stream.read_exact(&mut index).await?;
    let index = index[0];
    let bit = 1_u32.checked_shl(u32::from(index)).unwrap_or(0);
    let before = taken.fetch_or(bit, Ordering::Relaxed);
    if index >= BULK_STREAMS_MAX || before & bit != 0 {
        return Err(WireError::StreamIndex { index }.into());
    }
    Ok(index)
}

/// Reads the length-prefixed content at the start of a stream.
async fn read_head(stream: &mut RecvStream, what: &'static str) -> Result<Vec<u8>, StreamError> {
    let mut length = [0; 8];
    stream.read_exact(&mut length).await?;
    let length = check_length(what, u64::from_le_bytes(length), STATE_BYTES_MAX)?;
    let mut content = vec![0; length];
    stream.read_exact(&mut content).await?;
    Ok(content)
}

/// Reads the next batch, after checking its length. An end of stream counts as a lost connection, which the reader of
/// the control stream reports.
async fn read_batch(reader: &mut StreamReader) -> Result<Pieces, StreamError> {
    reader.fill_to(BATCH_PREFIX_BYTES).await.map_err(|_| StreamError::Link)?;
    let length = reader.received.split_to(BATCH_PREFIX_BYTES).first(BATCH_PREFIX_BYTES).get_u32_le();
    let length = check_length("batch", length.into(), BATCH_BYTES_MAX)?;
    reader.fill_to(length).await.map_err(|_| StreamError::Link)?;
    Ok(reader.received.split_to(length))
}
