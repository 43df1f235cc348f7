//! Spreads a hypervisor's stream over several connections, so that several threads encrypt and send it.
//!
//! The pieces of the stream take the connections in turn, each with the length prefix of a batch. An empty piece ends it.

use super::RELAY_BYTES;
use crate::wire::{
    Pieces,
    batch::{BATCH_BYTES_MAX, BATCH_PREFIX_BYTES},
};
use bytes::{Bytes, BytesMut};
use std::{collections::VecDeque, sync::Arc};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

const _: () = assert!(RELAY_BYTES <= BATCH_BYTES_MAX);

pub(super) struct StripeWriter {
    /// The queues of the connections, beginning with the next one.
    queues: VecDeque<mpsc::Sender<Bytes>>,
    /// Limits the unacknowledged bytes of all connections. The hypervisor counts them as delivered, so they add to the downtime.
    window: Arc<Semaphore>,
}

/// A piece that occupies the window until QUIC drops it.
struct InFlight {
    bytes: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for InFlight {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl StripeWriter {
    pub(super) fn new(queues: Vec<mpsc::Sender<Bytes>>, window_bytes: u64) -> Self {
        Self { queues: queues.into(), window: Arc::new(Semaphore::new(window_bytes as usize)) }
    }

    /// Sends a piece, whose first [`BATCH_PREFIX_BYTES`] are reserved for its length. Returns `None` if the link has failed.
    pub(super) async fn write(&mut self, mut piece: BytesMut) -> Option<()> {
        let length = (piece.len() - BATCH_PREFIX_BYTES) as u32;
        piece[..BATCH_PREFIX_BYTES].copy_from_slice(&length.to_le_bytes());
        let permit = self.window.clone().acquire_many_owned(length).await.ok()?;
        self.queues[0]
            .send(Bytes::from_owner(InFlight { bytes: piece.freeze(), _permit: permit }))
            .await
            .ok()?;
        self.queues.rotate_left(1);
        Some(())
    }
}

/// Holds the queues of the connections, beginning with the next one.
pub(super) struct StripeReader(pub(super) VecDeque<mpsc::Receiver<Pieces>>);

impl StripeReader {
    /// Returns the next piece. If the link has failed, it waits until the migration has ended, and returns `None`.
    pub(super) async fn read(&mut self) -> Option<Pieces> {
        let piece = self.0[0].recv().await;
        self.0.rotate_left(1);
        piece
    }
}
