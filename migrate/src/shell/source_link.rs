//! Source side of the migration's QUIC connections.

use super::{
    CLOSE_TIMEOUT, LinkEvents, QUEUE_BATCHES, QUEUE_MESSAGES, cpu::CpuMeter, endpoint, identity::Identity,
};
use crate::{
    index::{self, INDEX_BYTES_MAX, RetainedPages},
    source::SourceEvent,
    wire::{CONTROL_BYTES_MAX, StreamKind, ToSource, WireError, check_length, control},
};
use bytes::Bytes;
use quinn::{Connection, Endpoint, RecvStream, SendStream};
use sockets::Pacing;
use std::{
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};
use tokio::sync::{mpsc, oneshot};
use types::CertificateFingerprint;

/// Stream priorities, highest first: faulted post-copy pages, control messages, VM state, then all other pages.
const PRIORITY_URGENT: i32 = 3;
const PRIORITY_CONTROL: i32 = 2;
const PRIORITY_STATE: i32 = 1;

/// Addresses and credentials for connecting to the target.
pub(super) struct Dial {
    pub(super) identity: Identity,
    pub(super) local_ip: IpAddr,
    pub(super) paths: Vec<sockets::Path>,
    pub(super) target: SocketAddr,
    pub(super) pinned: CertificateFingerprint,
    /// Shared by all connections of the migration, because they use the same link.
    pub(super) pacing: Pacing,
}

/// A migration's extra QUIC connections for page data, each added once it is established.
pub(super) type ExtraConnections = Arc<Mutex<Vec<Connection>>>;

/// The source's QUIC connections to the target of one migration.
pub(super) struct Link {
    pub(super) endpoint: Endpoint,
    /// Primary connection, which carries control messages and the VM state.
    pub(super) connection: Connection,
    pub(super) extra_connections: ExtraConnections,
    /// Queue of encoded control messages to send.
    pub(super) messages: mpsc::Sender<Vec<u8>>,
}

impl Link {
    fn lock_extra_connections(&self) -> MutexGuard<'_, Vec<Connection>> {
        // Ignore lock poisoning: the list of connections stays valid after a panic.
        self.extra_connections.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the bytes sent over all connections so far, including protocol overhead.
    pub(super) fn bytes_sent(&self) -> u64 {
        let sent = |connection: &Connection| connection.stats().udp_tx.bytes;
        sent(&self.connection) + self.lock_extra_connections().iter().map(sent).sum::<u64>()
    }

    /// Closes all connections and sends the reason to the target.
    pub(super) fn close(&self, why: &str) {
        for connection in self.lock_extra_connections().iter().chain([&self.connection]) {
            connection.close(0_u8.into(), why.as_bytes());
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum DialError {
    #[error(transparent)]
    Endpoint(#[from] super::SpawnError),
    #[error(transparent)]
    Connect(#[from] quinn::ConnectError),
    #[error(transparent)]
    Connection(#[from] quinn::ConnectionError),
    #[error(transparent)]
    Write(#[from] quinn::WriteError),
    #[error(transparent)]
    Read(#[from] quinn::ReadExactError),
    #[error(transparent)]
    Wire(#[from] WireError),
    #[error("a connection thread has exited")]
    Ended,
}

/// Connects to the target and opens the control stream. Messages from the target and the loss of the link are reported
/// to `events`.
pub(super) async fn dial(dial: Dial, events: LinkEvents<SourceEvent>) -> Result<Link, DialError> {
    let (endpoint, connection) = connect(&dial).await?;
    let (control_send, control_receive) = connection.open_bi().await?;
    // Prioritise the control stream. This fails only if the stream is closed, which the next write reports.
    let _ = control_send.set_priority(PRIORITY_CONTROL);
    let (messages, queue) = mpsc::channel(QUEUE_MESSAGES);
    tokio::spawn(write_messages(control_send, queue));
    tokio::spawn(read_messages(control_receive, connection.clone(), events));
    Ok(Link { endpoint, connection, extra_connections: ExtraConnections::default(), messages })
}

/// Establishes the additional connections and opens all bulk streams, spread over the connections. Returns the batch
/// queues in stream order.
pub(super) async fn open_bulk(
    first: Connection,
    dials: Vec<Dial>,
    (kind, streams): (StreamKind, u8),
    (more, meter): (&ExtraConnections, &Arc<CpuMeter>),
    events: &LinkEvents<SourceEvent>,
) -> Result<Vec<mpsc::Sender<Bytes>>, DialError> {
    let connections = dials.len() + 1;
    let of_connection = |index: usize| (0..streams).skip(index).step_by(connections).collect::<Vec<_>>();
    let mut opened = open_streams(&first, kind, of_connection(0)).await?;
    for (index, dial) in (1..).zip(dials) {
        let (ready, is_ready) = oneshot::channel();
        let (indexes, events) = (of_connection(index), events.clone());
        super::spawn_driver("migrate-bulk", meter, move || drive_bulk(dial, kind, indexes, ready, events))?;
        let ended = || DialError::Ended;
        let (connection, queues) = is_ready.await.map_err(|_| ended())??;
        more.lock().unwrap_or_else(PoisonError::into_inner).push(connection);
        opened.extend(queues);
    }
    opened.sort_by_key(|(index, _)| *index);
    Ok(opened.into_iter().map(|(_, queue)| queue).collect())
}

type Opened = Vec<(u8, mpsc::Sender<Bytes>)>;

/// Drives one additional bulk connection on the current thread until it is closed.
async fn drive_bulk(
    dial: Dial,
    kind: StreamKind,
    indexes: Vec<u8>,
    ready: oneshot::Sender<Result<(Connection, Opened), DialError>>,
    events: LinkEvents<SourceEvent>,
) {
    let open = async {
        let (endpoint, connection) = connect(&dial).await?;
        let opened = open_streams(&connection, kind, indexes).await?;
        Ok((endpoint, connection, opened))
    };
    match open.await {
        Ok((endpoint, connection, opened)) => {
            // Handing over the connection fails if the migration was aborted meanwhile; the connection is then dropped
            // and closed.
            if ready.send(Ok((connection.clone(), opened))).is_ok() {
                let error = connection.closed().await.to_string();
                let _ = events.send(SourceEvent::LinkLost { error }).await;
            }
            drop(connection);
            let _ = tokio::time::timeout(CLOSE_TIMEOUT, endpoint.wait_idle()).await;
        }
        Err(error) => drop(ready.send(Err(error))),
    }
}

async fn open_streams(
    connection: &Connection,
    kind: StreamKind,
    indexes: Vec<u8>,
) -> Result<Opened, DialError> {
    let mut opened = Vec::new();
    for index in indexes {
        let mut stream = connection.open_uni().await?;
        stream.write_all(&[kind.to_byte(), index]).await?;
        let (queue, batches) = mpsc::channel(QUEUE_BATCHES);
        tokio::spawn(write_batches(stream, batches));
        opened.push((index, queue));
    }
    Ok(opened)
}

async fn connect(dial: &Dial) -> Result<(Endpoint, Connection), DialError> {
    let endpoint =
        endpoint::client(&dial.identity, dial.local_ip, &dial.paths, dial.pinned, dial.pacing.clone())?;
    let connection = endpoint.connect(dial.target, super::identity::SERVER_NAME)?.await?;
    endpoint::size_send_window(&connection);
    Ok((endpoint, connection))
}

/// Writes queued batches to the stream. Stops silently on a link error, which the control stream's reader reports.
async fn write_batches(mut stream: SendStream, mut batches: mpsc::Receiver<Bytes>) {
    while let Some(batch) = batches.recv().await {
        if stream.write_chunk(batch).await.is_err() {
            break;
        }
    }
}

pub(super) async fn write_messages(mut stream: SendStream, mut messages: mpsc::Receiver<Vec<u8>>) {
    while let Some(message) = messages.recv().await {
        if stream.write_all(&message).await.is_err() {
            break;
        }
    }
}

async fn read_messages(mut stream: RecvStream, connection: Connection, events: LinkEvents<SourceEvent>) {
    let error = loop {
        match read_message::<ToSource>(&mut stream).await {
            Ok(message) => {
                if events.send(SourceEvent::Message(message)).await.is_err() {
                    return;
                }
            }
            Err(error) => break error,
        }
    };
    let error = connection.close_reason().map_or(error, |reason| reason.to_string());
    let _ = events.send(SourceEvent::LinkLost { error }).await;
}

/// Reads one length-prefixed control message. The error is a plain string, because every error simply ends the link.
pub(super) async fn read_message<M: serde::de::DeserializeOwned + control::Bounded>(
    stream: &mut RecvStream,
) -> Result<M, String> {
    let mut length = [0; 4];
    stream.read_exact(&mut length).await.map_err(|error| error.to_string())?;
    let length = u64::from(u32::from_le_bytes(length));
    let length =
        check_length("control message", length, CONTROL_BYTES_MAX).map_err(|error| error.to_string())?;
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await.map_err(|error| error.to_string())?;
    control::decode(&body).map_err(|error| error.to_string())
}

/// Sends faulted post-copy pages on a dedicated high-priority stream until the queue is closed.
pub(super) async fn send_urgent(
    connection: Connection,
    batches: mpsc::Receiver<Bytes>,
) -> Result<(), DialError> {
    let mut stream = connection.open_uni().await?;
    let _ = stream.set_priority(PRIORITY_URGENT);
    stream.write_all(&[StreamKind::Urgent.to_byte()]).await?;
    write_batches(stream, batches).await;
    Ok(())
}

/// Reads the index of the memory image that the target has retained.
pub(super) async fn read_index(connection: &Connection, page_count: u64) -> Result<RetainedPages, DialError> {
    let mut stream = connection.accept_uni().await?;
    let mut length = [0; 8];
    stream.read_exact(&mut length).await?;
    let length = check_length("index", u64::from_le_bytes(length), INDEX_BYTES_MAX)?;
    let mut bytes = vec![0; length];
    stream.read_exact(&mut bytes).await?;
    Ok(index::decode(&bytes, page_count)?)
}

/// Sends the saved VM state on a dedicated stream.
pub(super) async fn send_state(connection: Connection, state: Vec<u8>) -> Result<(), DialError> {
    let mut stream = connection.open_uni().await?;
    let _ = stream.set_priority(PRIORITY_STATE);
    write_head(&mut stream, StreamKind::State, state).await?;
    // Ignore the result: `finish` fails only if the stream is already closed.
    let _ = stream.finish();
    Ok(())
}

/// Begins a stream with its kind and length-prefixed `content`.
pub(super) async fn write_head(
    stream: &mut SendStream,
    kind: StreamKind,
    content: Vec<u8>,
) -> Result<(), quinn::WriteError> {
    let mut head = vec![kind.to_byte()];
    head.extend_from_slice(&(content.len() as u64).to_le_bytes());
    stream.write_all(&head).await?;
    stream.write_chunk(Bytes::from(content)).await
}
