//! Writes pieces to several volumes in any order.

use super::exports::{CHUNK_QUEUE_LEN, VolumeTransfers, broken, end_of};
use crate::supervisor::Machine;
use pool_state::command::ImportedDisk;
use poold_core::{progress::Progress, status::found};
use proto::{TaskId, v1::VolumePiece};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

/// A running `VolumeWrite` call.
struct Call {
    pieces: mpsc::Sender<VolumePiece>,
    result: AbortOnDropHandle<Result<(), Status>>,
}

/// The writer of one volume in a transfer session.
pub(super) struct Writer {
    pub machine: Machine,
    progress: Progress,
    call: Option<Call>,
}

/// The writers of an import's disks, in order.
#[derive(Default)]
pub(super) struct Writers(Vec<Writer>);

impl Writers {
    /// Adds a disk once its process has opened it.
    pub async fn add(
        &mut self,
        transfers: &VolumeTransfers,
        disk: ImportedDisk,
        task: TaskId,
    ) -> Result<(), Status> {
        let machine = transfers.wait_until_open(disk.volume, disk.key, Some(task)).await?;
        let size = found(transfers.context.consensus.local().volume(disk.volume))?.size;
        self.0.push(Writer { machine, progress: transfers.context.progress.begin(task, size.0), call: None });
        Ok(())
    }

    pub fn get(&mut self, disk: usize) -> Result<&mut Writer, Status> {
        self.0.get_mut(disk).ok_or_else(|| Status::invalid_argument(format!("the import has no disk {disk}")))
    }

    /// Queues a piece for its disk.
    pub async fn write(&mut self, piece: VolumePiece) -> Result<(), Status> {
        let Writer { machine, progress, call } = self.get(piece.disk() as usize)?;
        progress.reached(end_of(&piece));
        let Call { pieces, result } = call.get_or_insert_with(|| {
            let (machine, (pieces, queue)) = (machine.clone(), mpsc::channel(CHUNK_QUEUE_LEN));
            let write = async move {
                machine
                    .volume_write(ReceiverStream::new(queue))
                    .await
                    .map(drop)
                    .map_err(|error| broken(&error))
            };
            Call { pieces, result: AbortOnDropHandle::new(tokio::spawn(write)) }
        });
        tokio::select! {
            Ok(()) = pieces.send(piece) => Ok(()),
            ended = result => Err(ended.ok().and_then(Result::err).unwrap_or_else(ended_early)),
        }
    }

    /// Makes all pieces durable.
    pub async fn flush(&mut self) -> Result<(), Status> {
        let results: Vec<_> = self.0.iter_mut().filter_map(|it| Some(it.call.take()?.result)).collect();
        for result in results {
            result.await.map_err(|_| ended_early())??;
        }
        Ok(())
    }
}

fn ended_early() -> Status {
    Status::aborted("a volume's process has stopped accepting data")
}
