//! Relays a hypervisor's stream from its socket to the link, within the bandwidth limit.

use super::{RELAY_BYTES, source_link::write_head, stripes::StripeWriter};
use crate::{
    moment::Moment,
    rate::TokenBucket,
    stream::into_async,
    wire::{StreamKind, batch::BATCH_PREFIX_BYTES},
};
use bytes::{BufMut as _, BytesMut};
use quinn::Connection;
use std::{io, num::NonZeroU64, os::unix::net::UnixStream, time::Instant};
use tokio::{
    io::AsyncReadExt as _,
    sync::{oneshot, watch},
};

/// Bytes that bypass the bandwidth limit after the pause. They cover the socket's buffer and the device state, which the
/// hypervisor leaves out of its downtime estimate.
const UNLIMITED_BYTES: u64 = 2 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RelayPhase {
    PreCopy,
    Paused,
    /// The source has announced the pause, so the target may see the end of the stream and confirm it.
    Announced,
}

pub(super) struct Relay {
    pub(super) layout: oneshot::Receiver<Vec<u8>>,
    pub(super) socket: oneshot::Receiver<UnixStream>,
    pub(super) phase: watch::Receiver<RelayPhase>,
    pub(super) bytes_per_s: Option<NonZeroU64>,
}

impl Relay {
    /// Sends the layout on `connection`. The stream follows it, unless there are `stripes`.
    pub(super) async fn run(
        mut self,
        connection: &Connection,
        mut stripes: Option<StripeWriter>,
    ) -> io::Result<()> {
        // The controller reports why it has no layout or no socket.
        let Ok(layout) = self.layout.await else { return Ok(()) };
        let mut stream = connection.open_uni().await?;
        write_head(&mut stream, StreamKind::Hypervisor, layout).await?;
        let Ok(socket) = self.socket.await else { return Ok(stream.reset(0_u8.into())?) };
        let mut socket = into_async(socket)?;
        let mut bucket = self.bytes_per_s.map(|limit| TokenBucket::new(limit, Moment::default()));
        let (origin, mut unlimited, mut buffer) = (Instant::now(), UNLIMITED_BYTES, BytesMut::new());
        loop {
            if buffer.capacity() < RELAY_BYTES / 2 {
                buffer = BytesMut::with_capacity(RELAY_BYTES);
            }
            buffer.put_bytes(0, if stripes.is_some() { BATCH_PREFIX_BYTES } else { 0 });
            let bytes = socket.read_buf(&mut buffer).await? as u64;
            if bytes == 0 {
                let _ = self.phase.wait_for(|phase| *phase == RelayPhase::Announced).await;
            }
            let has_link = match &mut stripes {
                Some(stripes) => stripes.write(buffer.split()).await.is_some(),
                None => stream.write_chunk(buffer.split().freeze()).await.map(|()| true)?,
            };
            // Each connection reports its own failure.
            if bytes == 0 || !has_link {
                return Ok(stream.finish()?);
            }
            if *self.phase.borrow_and_update() != RelayPhase::PreCopy && unlimited > 0 {
                unlimited = unlimited.saturating_sub(bytes);
            } else if let Some(bucket) = &mut bucket {
                let wait = bucket.take(Moment(origin.elapsed()), bytes);
                if !wait.is_zero() {
                    let _ = tokio::time::timeout(wait, self.phase.changed()).await;
                }
            }
        }
    }
}
