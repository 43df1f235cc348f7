//! Sizes the volume for a stream of unknown length: it doubles as needed, and is cut to size at the end.

use super::exports::{VolumeTransfers, broken};
use crate::supervisor::Machine;
use pool_state::{command::VolumeCommand, state::TransferKey};
use proto::{ByteCount, VolumeId, v1::VolumePiece};
use std::time::Duration;
use tokio::time::Instant;
use tonic::Status;

/// Time in which a volume's process must learn of a new size.
const GROWTH_TIMEOUT: Duration = Duration::from_secs(60);
const GROWTH_POLL: Duration = Duration::from_millis(20);

/// A volume that grows with its import.
pub(super) struct Growth<'a> {
    transfers: &'a VolumeTransfers,
    session: (VolumeId, TransferKey),
    size: u64,
    /// The end of the data so far.
    used: u64,
}

impl<'a> Growth<'a> {
    pub fn new(transfers: &'a VolumeTransfers, session: (VolumeId, TransferKey), size: u64) -> Self {
        Self { transfers, session, size, used: 0 }
    }

    /// Returns once the volume's process accepts writes up to `end`.
    pub async fn reach(&mut self, end: u64, machine: &Machine) -> Result<(), Status> {
        self.used = self.used.max(end);
        if end <= self.size {
            return Ok(());
        }
        self.resize(end.checked_next_power_of_two().unwrap_or(end)).await?;
        let deadline = Instant::now() + GROWTH_TIMEOUT;
        loop {
            let probe = VolumePiece { offset: self.size, ..VolumePiece::default() };
            match machine.volume_write(tokio_stream::once(probe)).await {
                Err(_) if Instant::now() < deadline => tokio::time::sleep(GROWTH_POLL).await,
                result => return result.map(drop).map_err(|error| broken(&error)),
            }
        }
    }

    /// Sets the volume's size, which must include all its data.
    pub async fn resize(&mut self, size: u64) -> Result<(), Status> {
        if size < self.used {
            return Err(Status::invalid_argument("the end of the import has a size below that of its data"));
        }
        let (volume, key) = self.session;
        let command = VolumeCommand::ResizeImport { volume, key, size: ByteCount(size) };
        self.size = size;
        let reported = self.transfers.context.try_report(command.into()).await;
        reported.map_err(|error| Status::aborted(format!("can't resize {volume}: {error}")))
    }
}
