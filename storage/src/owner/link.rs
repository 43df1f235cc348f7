//! The owner's link to one replica, which reconnects for as long as the volume is open.

use super::config::ReplicaRoute;
use super::core::Generation;
use super::dialer::{CONNECT_TIMEOUT, Dialer};
use crate::frames::{FRAMES_MAX, Frame, FrameReader, FrameWriter, WriteChunks};
use crate::incoming::{Buffered, Incoming};
use crate::wire::{Request, Response, VERSION_6_OFFER, VERSION_7_OFFER, WIRE_VERSION};
use bytes::Bytes;
use socket2::SockRef;
use sockets::{Pacing, QuietStream, StreamReader};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use types::{Incarnation, StoreId};

/// Delay between connection attempts to a replica.
const RECONNECT: Duration = Duration::from_millis(200);

/// Socket send buffer size for the local replica: twice the largest frame. With less, each frame would be sent in
/// pieces, and each piece would wait for the replica to be scheduled.
const SEND_BUFFER_BYTES: usize = 2 << 20;

/// Time after the last copied blocks for which a link is still taken to carry a resync.
const RESYNC_LINGER: Duration = Duration::from_millis(100);

/// An event on the owner's connection to one replica, reported to the volume's task.
#[derive(Debug)]
pub struct LinkEvent {
    /// The block store that the link connects to.
    pub store: StoreId,
    /// Generation of the replica connection that produced the event.
    pub generation: Generation,
    /// The event on the connection to the replica, with any data received.
    pub kind: LinkEventKind,
}

/// An event on the connection between a volume's owner and a replica.
#[derive(Debug)]
pub enum LinkEventKind {
    /// The link has connected and completed the greeting. Dropping `frames` closes the connection.
    Up { incarnation: Incarnation, frames: FrameSender },
    /// The connection to the replica was lost.
    Down,
    /// Frames received from the replica, in order.
    Frames(Vec<Frame<Response>>),
}

/// Sends frames to a replica in order, without blocking. The owner bounds the data in flight.
#[derive(Debug)]
pub struct FrameSender(mpsc::UnboundedSender<(Request, Bytes)>);

impl FrameSender {
    /// Queues a frame. Errors are ignored, because the link reports a lost connection itself.
    pub fn send(&self, request: Request, data: Bytes) {
        let _ = self.0.send((request, data));
    }
}

/// Task that maintains the connection to one replica.
pub struct LinkTask {
    store: StoreId,
    route: ReplicaRoute,
    events: mpsc::Sender<LinkEvent>,
    generations: Arc<AtomicU64>,
    /// Total bytes of frames sent to the replica.
    sent: Arc<AtomicU64>,
    /// On while the link carries a resync, which must not delay other traffic on the network.
    pacing: Pacing,
}

impl LinkTask {
    /// Creates the task that maintains the owner's connection to `store` and reports to `events`. The connection
    /// counter `generations` is shared by all links of the volume; the byte counter `sent` by all connections to this
    /// store.
    pub fn new(
        store: StoreId,
        route: ReplicaRoute,
        events: mpsc::Sender<LinkEvent>,
        generations: Arc<AtomicU64>,
        sent: Arc<AtomicU64>,
    ) -> Self {
        Self { store, route, events, generations, sent, pacing: Pacing::default() }
    }

    /// Connects to the replica and reconnects after every failure, until the volume is closed.
    pub async fn run(self) {
        match &self.route {
            ReplicaRoute::Unix(path) => while self.pause_after(self.serve_local(path).await).await {},
            ReplicaRoute::Quic { addresses, fingerprint } => {
                let dialer = Dialer::new(addresses, *fingerprint, self.pacing.clone());
                while self.pause_after(self.serve_remote(&dialer).await).await {}
            }
        }
    }

    /// Waits after a connection has ended, and returns whether the volume is still open.
    async fn pause_after(&self, result: io::Result<()>) -> bool {
        if let Err(error) = result {
            tracing::debug!(%error, store = %self.store, "link");
        }
        tokio::time::sleep(RECONNECT).await;
        !self.events.is_closed()
    }

    async fn serve_local(&self, path: &Path) -> io::Result<()> {
        let stream = tokio::time::timeout(CONNECT_TIMEOUT, UnixStream::connect(path)).await??;
        SockRef::from(&stream).set_send_buffer_size(SEND_BUFFER_BYTES)?;
        let (read, write) = tokio::io::split(QuietStream::try_from(stream)?);
        self.converse(Buffered::new(read), write).await
    }

    async fn serve_remote(&self, dialer: &Dialer<'_>) -> io::Result<()> {
        let mut connection = dialer.connect().await?;
        loop {
            let (write, read) = connection.open_bi().await.map_err(io::Error::other)?;
            let mut conversation = std::pin::pin!(self.converse(StreamReader::new(read), write));
            let next = tokio::select! {
                result = &mut conversation => {
                    connection.close(0_u32.into(), b"done");
                    return result;
                }
                next = dialer.replacement(&connection) => next,
            };
            tracing::warn!(store = %self.store, address = %next.remote_address(), "changing the link to a replica");
            std::mem::replace(&mut connection, next).close(0_u32.into(), b"done");
            // It fails at once, and reports the end of its connection.
            drop(conversation.await);
        }
    }

    async fn converse(&self, read: impl Incoming, write: impl WriteChunks) -> io::Result<()> {
        let (mut read, mut write) = (FrameReader::new(read), FrameWriter::new(write));
        let greeting = async {
            write.push(&Request::Hello { version: WIRE_VERSION }, &Bytes::new());
            write.flush().await?;
            read.next::<Response>().await
        };
        let greeting = tokio::time::timeout(CONNECT_TIMEOUT, greeting).await??;
        let Response::Welcome { version: WIRE_VERSION, incarnation } = greeting.header else {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the replica's greeting has an unsupported protocol version",
            ));
        };
        read.trust();
        let (frames, outbox) = mpsc::unbounded_channel();
        let generation = Generation(self.generations.fetch_add(1, Ordering::Relaxed));
        let frames = FrameSender(frames);
        self.report(generation, LinkEventKind::Up { incarnation, frames }).await;
        let result = tokio::select! {
            result = self.send_all(write, outbox) => result,
            result = self.receive(&mut read, generation) => result,
        };
        self.report(generation, LinkEventKind::Down).await;
        result
    }

    async fn receive(&self, read: &mut FrameReader<impl Incoming>, generation: Generation) -> io::Result<()> {
        loop {
            let first: Frame<Response> = read.next().await?;
            if let Response::Answer { id: VERSION_6_OFFER | VERSION_7_OFFER, .. } = first.header {
                continue;
            }
            let mut frames = vec![first];
            while frames.len() < FRAMES_MAX
                && let Some(frame) = read.next_ready()?
            {
                frames.push(frame);
            }
            self.report(generation, LinkEventKind::Frames(frames)).await;
        }
    }

    async fn send_all(
        &self,
        mut write: FrameWriter<impl WriteChunks>,
        mut outbox: mpsc::UnboundedReceiver<(Request, Bytes)>,
    ) -> io::Result<()> {
        let mut frames = Vec::with_capacity(FRAMES_MAX);
        let mut last_copy = None;
        while outbox.recv_many(&mut frames, FRAMES_MAX).await > 0 {
            if frames.iter().any(|(request, _)| matches!(request, Request::Copy { .. })) {
                last_copy = Some(Instant::now());
            }
            last_copy = last_copy.filter(|time| time.elapsed() < RESYNC_LINGER);
            self.pacing.set(last_copy.is_some());
            for (request, data) in frames.drain(..) {
                write.push(&request, &data);
            }
            self.sent.fetch_add(write.flush().await?, Ordering::Relaxed);
        }
        // The frame channel is closed, which is how the owner ends this connection.
        Ok(())
    }

    async fn report(&self, generation: Generation, kind: LinkEventKind) {
        // Ignore a send error, which only means that the volume has been closed.
        let _ = self.events.send(LinkEvent { store: self.store, generation, kind }).await;
    }
}
