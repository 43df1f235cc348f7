//! Full clones: copies a snapshot into an independent volume. Another host's daemon takes over if necessary.
//!
//! The new volume has its own process on the host that the pool state names. That host's reconciler runs the copy, and
//! restarts it from the beginning after an interruption. The source is read through its current owner, or else through
//! a transfer session.

use crate::supervisor::{Machine, ProcessKey};
use crate::transfers::exports::{
    CHUNK_QUEUE_LEN, ReadSource, SessionRead, VolumeTransfers, end_of, forward_and_write,
};
use futures::StreamExt as _;
use pool_state::state::{TransferPurpose, TransferSession};
use poold_core::progress::Progress;
use poold_core::status::found;
use proto::{Epoch, VolumeId, v1::VolumePiece};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

impl VolumeTransfers {
    /// Copies a snapshot into a volume that a process on this host has open at this epoch.
    ///
    /// # Errors
    /// Fails if the snapshot can't be read at present or the volume can't be written.
    pub async fn copy_snapshot(
        &self,
        (volume, epoch): (VolumeId, Epoch),
        transfer_session: TransferSession,
    ) -> Result<(), Status> {
        let TransferPurpose::Copy { snapshot } = transfer_session.purpose else {
            return Err(Status::invalid_argument(format!("{volume} is not being filled from a snapshot")));
        };
        let key = ProcessKey::volume(volume, epoch);
        let target =
            self.supervisor.machine(key).ok_or_else(|| Status::aborted(format!("{key} has ended")))?;
        let state = self.context.consensus.local();
        let found = found(state.snapshot(snapshot))?;
        let wanted =
            ReadSource { volume: found.volume, snapshot: Some(snapshot), since: None, skip_damaged: false };
        let progress = self.context.progress.begin(transfer_session.task, found.size.0);
        if let Some(pieces) = self.read_through_owner(&wanted).await? {
            return fill(&target, pieces, &progress).await;
        }
        let SessionRead { pieces, transfer_session, .. } = self.open_for_read(&wanted).await?;
        let filled = fill(&target, pieces, &progress).await;
        let ended =
            self.end_session(&wanted.volume.to_string(), (wanted.volume, transfer_session), &filled).await;
        filled.and(ended.map(drop))
    }
}

/// Writes the chunks to the target, skipping all-zero ones since a new volume reads as zeros.
async fn fill(
    target: &Machine,
    mut pieces: Streaming<VolumePiece>,
    progress: &Progress,
) -> Result<(), Status> {
    let (sender, queue) = mpsc::channel(CHUNK_QUEUE_LEN);
    let forward = async move {
        while let Some(piece) = pieces.next().await {
            let piece = piece?;
            let end = end_of(&piece);
            if piece.data.iter().any(|byte| *byte != 0) && sender.send(piece).await.is_err() {
                // The clone's volume process has stopped accepting data; the `volume_write` call below returns its
                // error.
                break;
            }
            progress.reached(end);
        }
        Ok(())
    };
    forward_and_write(forward, target.volume_write(ReceiverStream::new(queue))).await
}
