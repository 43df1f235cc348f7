//! Volume export, and the transfer session handling shared with imports. Data passes through the volume's own process
//! on this host.
//!
//! ```text
//!  client ──parts──▶ import ──pieces──▶ poold-vm --volume ──▶ replicas
//!                      │  └── ImportVolume, EndTransferSession ──▶ pool
//!  client ◀──parts── export ◀──pieces── poold-vm --volume
//! ```
//! On any interruption the session's guard is dropped; the reconciler then ends the session, and an incomplete import
//! is deleted.

use crate::supervisor::owner_of;
use crate::supervisor::{Machine, MachineError, ProcessKey, Supervisor};
use futures::{Stream, StreamExt as _};
use pool_state::{
    Command, Outcome, PoolState,
    command::{TransferEnd, VolumeCommand},
    state::{ServiceWanted, TaskState, TransferKey},
};
use poold_core::auth::Principal;
use poold_core::context::NodeContext;
use poold_core::progress::Progress;
use poold_core::scope;
use poold_core::status::detailed;
use poold_core::status::{found, unexpected};
use poold_core::transfer_sessions::TransferGuard;
use proto::{
    HostId, SnapshotId, TaskId, VolumeId,
    v1::{
        AgentSnapshotRequest, ExportVolumeHeader, ExportVolumePart, ExportVolumeRequest, VolumeEnd,
        VolumePiece, VolumeReadRequest, export_volume_part,
    },
};
use std::{pin::Pin, time::Duration};
use tokio::{sync::mpsc, time::Instant};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

/// Number of chunks buffered between the client and the volume's process: 8 MiB.
pub(crate) const CHUNK_QUEUE_LEN: usize = 8;

/// Timeout for the volume's process to open the volume.
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);

/// How long to wait for a volume's owner to return, e.g. while the VM of a failed host restarts elsewhere.
pub(super) const OWNER_TIMEOUT: Duration = Duration::from_secs(30);

/// Interval between attempts to reach a volume's owner.
const OWNER_POLL: Duration = Duration::from_millis(200);

/// The response stream of an export.
pub type PartStream = Pin<Box<dyn Stream<Item = Result<ExportVolumePart, Status>> + Send>>;

/// Runs the imports, exports and copies of volumes on this host.
#[derive(Clone)]
pub struct VolumeTransfers {
    pub context: NodeContext,
    /// The supervisor of this host's processes.
    pub supervisor: Supervisor,
}

impl VolumeTransfers {
    /// Streams a volume or a snapshot to the client.
    pub async fn export(
        &self,
        principal: &Principal,
        request: ExportVolumeRequest,
    ) -> Result<PartStream, Status> {
        let state = self.context.read().await?;
        let wanted = ReadSource::of(&state, &request)?;
        let header = wanted.header(&state)?;
        if let Some(pieces) = self.read_through_owner(&wanted).await? {
            let (sender, parts) = mpsc::channel(CHUNK_QUEUE_LEN);
            scope::spawn(async move {
                let sent = send_all(header, pieces, &sender, None).await;
                // A send error only means that the client has disconnected.
                let _ = sender.send(sent.map(|()| end_part())).await;
            });
            return Ok(Box::pin(ReceiverStream::new(parts)));
        }
        self.export_in_session(principal, request, wanted).await
    }

    /// Reads a snapshot through the volume's current owner, which keeps running since the snapshot is immutable.
    /// Returns `None` if no VM or NBD export has the volume open. Waits for an owner that is restarting.
    pub(super) async fn read_through_owner(
        &self,
        wanted: &ReadSource,
    ) -> Result<Option<Streaming<VolumePiece>>, Status> {
        let mut states = self.context.consensus.watch();
        let end = Instant::now() + OWNER_TIMEOUT;
        loop {
            let state = states.borrow_and_update().clone();
            let problem = match wanted.opened_by(&state) {
                OwnerStatus::Absent => return Ok(None),
                OwnerStatus::Starting => {
                    Status::aborted(format!("{} has not been reopened yet", wanted.volume))
                }
                OwnerStatus::At(host) => match self.at_owner(host, wanted.read()).await {
                    Ok(pieces) => return Ok(Some(pieces)),
                    Err(status) if is_transient(&status) => status,
                    Err(status) => return Err(status),
                },
            };
            if Instant::now() >= end {
                return Err(problem);
            }
            // Retry after the next pool state change, or after `OWNER_POLL`, since the volume's owner can become ready
            // without a state change.
            let _ = tokio::time::timeout(OWNER_POLL, states.changed()).await;
        }
    }

    /// Sends a volume read request to the volume's owner process on `host`, and returns the stream of data.
    async fn at_owner(
        &self,
        host: HostId,
        read: VolumeReadRequest,
    ) -> Result<Streaming<VolumePiece>, Status> {
        if host == self.context.host {
            let machine = owner_of(&self.supervisor, VolumeId(read.volume_id))?;
            return machine.volume_read(read).await.map_err(|error| broken(&error));
        }
        let VolumeReadRequest { volume_id, snapshot_id, since_snapshot_id, skip_damaged } = read;
        let request = AgentSnapshotRequest { volume_id, snapshot_id, since_snapshot_id, skip_damaged };
        let agent = self.context.clients.transfer(host);
        let mut agent = agent.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(agent.read_snapshot(request).await?.into_inner())
    }

    /// Opens the volume in a transfer session on this host and streams its data.
    async fn export_in_session(
        &self,
        principal: &Principal,
        request: ExportVolumeRequest,
        wanted: ReadSource,
    ) -> Result<PartStream, Status> {
        let (volume, meta) = (wanted.volume, request.meta);
        let transfer_session = self.context.transfer_sessions.begin();
        let command = self.begin_session_command(volume, &transfer_session);
        let (outcome, _) = self.begin_transfer(principal, meta, command).await?;
        let Outcome::Task(task) = outcome else { return Err(unexpected(outcome)) };
        let SessionRead { header, pieces, transfer_session } =
            self.start_read(&wanted, transfer_session, Some(task)).await?;
        let progress = self.context.progress.begin(task, header.size_bytes);
        let object = format!("volume {}", header.volume);
        let (sender, parts) = mpsc::channel(CHUNK_QUEUE_LEN);
        let copies = self.clone();
        scope::spawn(async move {
            let sent = send_all(header, pieces, &sender, Some(&progress)).await;
            let has_failed = sent.as_ref().is_err_and(|status| status.code() == Code::DataLoss);
            let epoch = copies.context.consensus.local().volumes.get(&volume).map(|volume| volume.epoch);
            if let Some(epoch) = epoch.filter(|_| has_failed || wanted.skip_damaged) {
                copies.check_damage((volume, epoch), None).await;
            }
            let ended = copies.end_session(&object, (volume, transfer_session), &sent).await;
            let last = sent.and(ended.map(drop));
            // A send error only means that the client has disconnected.
            let _ = sender.send(last.map(|()| end_part())).await;
        });
        Ok(Box::pin(ReceiverStream::new(parts)))
    }

    pub(super) fn begin_session_command(
        &self,
        volume: VolumeId,
        transfer_session: &TransferGuard,
    ) -> Command {
        Command::Volume(VolumeCommand::ExportVolume {
            volume,
            host: self.context.host,
            key: transfer_session.key(),
        })
    }

    /// Opens an unused volume in a transfer session on this host, for an internal read.
    pub(super) async fn open_for_read(&self, wanted: &ReadSource) -> Result<SessionRead, Status> {
        let transfer_session = self.context.transfer_sessions.begin();
        let reported =
            self.context.try_report(self.begin_session_command(wanted.volume, &transfer_session)).await;
        // Report a refused session as retryable, because another transfer may be reading the volume at the moment.
        reported.map_err(|error| Status::aborted(error.to_string()))?;
        self.start_read(wanted, transfer_session, None).await
    }

    /// Waits until the transfer session's volume is open and starts reading it. Ends the session on failure.
    async fn start_read(
        &self,
        wanted: &ReadSource,
        transfer_session: TransferGuard,
        task: Option<TaskId>,
    ) -> Result<SessionRead, Status> {
        let volume = wanted.volume;
        let header = wanted.header(&self.context.consensus.local())?;
        let pieces = match self.wait_until_open(volume, transfer_session.key(), task).await {
            Ok(machine) => machine.volume_read(wanted.read()).await.map_err(|error| broken(&error)),
            Err(status) => Err(status),
        };
        match pieces {
            Ok(pieces) => Ok(SessionRead { header, pieces, transfer_session }),
            Err(status) => {
                // End the transfer session, and return the original error even if that fails too.
                let object = format!("volume {}", header.volume);
                let _ = self.end_session(&object, (volume, transfer_session), &Err(status.clone())).await;
                Err(status)
            }
        }
    }

    /// Waits until the volume's process has opened it for the transfer session `key`, and returns a client for that
    /// process. If the session ends first, returns the error recorded in `task`.
    pub(crate) async fn wait_until_open(
        &self,
        volume: VolumeId,
        key: TransferKey,
        task: Option<TaskId>,
    ) -> Result<Machine, Status> {
        let mut states = self.context.consensus.watch();
        let settled = states.wait_for(|state| session_state(state, volume, key) != SessionState::Opening);
        let state = tokio::time::timeout(OPEN_TIMEOUT, settled).await;
        let Ok(Ok(state)) = state else {
            return Err(Status::deadline_exceeded(format!(
                "{volume} was not opened within {OPEN_TIMEOUT:?}"
            )));
        };
        match session_state(&state, volume, key) {
            SessionState::Open(key) => {
                self.supervisor.machine(key).ok_or_else(|| Status::aborted(format!("{key} has ended")))
            }
            SessionState::Opening | SessionState::Ended => {
                let task = task.and_then(|task| state.tasks.get(&task)).map(|task| &task.state);
                let problem = match task {
                    Some(TaskState::Failed { problem }) => problem.clone(),
                    Some(TaskState::Cancelled) => "it was cancelled".to_owned(),
                    _ => "its process exited".to_owned(),
                };
                Err(Status::aborted(format!("{volume} can't be opened: {problem}")))
            }
        }
    }

    /// Reports the end and result of a transfer session to the pool. If that fails, the reconciler ends the session
    /// once its `TransferGuard` is dropped.
    pub(crate) async fn end_session(
        &self,
        object: &str,
        (volume, transfer_session): (VolumeId, TransferGuard),
        result: &Result<(), Status>,
    ) -> Result<std::sync::Arc<PoolState>, Status> {
        let end = match result {
            Ok(()) => TransferEnd::Done,
            Err(status) => TransferEnd::Failed { problem: status.message().to_owned() },
        };
        let command =
            Command::Volume(VolumeCommand::EndTransferSession { volume, key: transfer_session.key(), end });
        let ended = self.context.try_report(command).await;
        drop(transfer_session);
        ended.map_err(|error| {
            let cause = format!("can't report the end of the copy to the pool: {error}");
            detailed(Code::Aborted, "COPY_NOT_ENDED", object, "try again", &cause)
        })?;
        Ok(self.context.consensus.local())
    }
}

/// A volume that is being read in a transfer session.
pub(super) struct SessionRead {
    header: ExportVolumeHeader,
    /// The stream of data pieces read from the volume.
    pub(super) pieces: Streaming<VolumePiece>,
    /// Guard of the transfer session. The code that consumes `pieces` must end the session.
    pub(super) transfer_session: TransferGuard,
}

/// The data that a transfer session reads: a volume, one of its snapshots, or the changes since a snapshot.
pub(super) struct ReadSource {
    pub(super) volume: VolumeId,
    pub(super) snapshot: Option<SnapshotId>,
    pub(super) since: Option<SnapshotId>,
    pub(super) skip_damaged: bool,
}

impl ReadSource {
    fn of(state: &PoolState, request: &ExportVolumeRequest) -> Result<Self, Status> {
        let volume = found(state.resolve_volume(&request.volume))?;
        let snapshot = |name: &str| match name {
            "" => Ok(None),
            name => {
                let snapshot = found(state.resolve_snapshot(&format!("{}@{name}", volume.name)))?;
                match snapshot.taken_at() {
                    Some(_) => Ok(Some(snapshot.id)),
                    None => found(Err(state.not_ready(snapshot))),
                }
            }
        };
        let wanted = Self {
            volume: volume.id,
            snapshot: snapshot(&request.snapshot)?,
            since: snapshot(&request.since)?,
            skip_damaged: request.skip_damaged,
        };
        if wanted.since.is_some() && wanted.snapshot.is_none() {
            return Err(Status::invalid_argument("an incremental export needs a snapshot to export up to"));
        }
        Ok(wanted)
    }

    /// Returns the host on which a VM or NBD export has the volume open and can serve the requested snapshot, or why
    /// there is none.
    fn opened_by(&self, state: &PoolState) -> OwnerStatus {
        let volume = state.volumes.get(&self.volume).filter(|_| self.snapshot.is_some());
        let Some((volume, owner)) = volume.and_then(|volume| Some((volume, volume.owner?))) else {
            return OwnerStatus::Absent;
        };
        let is_open = match (owner.vm().and_then(|vm| state.vms.get(&vm)), &volume.service) {
            (Some(vm), _) => vm.is_reported_running(),
            (None, Some(service)) if service.nbd.is_some() && service.wanted == ServiceWanted::Open => {
                service.serves_at(volume.epoch)
            }
            _ => return OwnerStatus::Absent,
        };
        if is_open { OwnerStatus::At(owner.host) } else { OwnerStatus::Starting }
    }

    fn read(&self) -> VolumeReadRequest {
        let number = |snapshot: Option<SnapshotId>| snapshot.map_or(0, |snapshot| snapshot.0);
        VolumeReadRequest {
            volume_id: self.volume.0,
            snapshot_id: number(self.snapshot),
            since_snapshot_id: number(self.since),
            skip_damaged: self.skip_damaged,
        }
    }

    fn header(&self, state: &PoolState) -> Result<ExportVolumeHeader, Status> {
        let volume = found(state.volume(self.volume))?;
        let size = match self.snapshot {
            Some(snapshot) => found(state.snapshot(snapshot))?.size,
            None => volume.size,
        };
        Ok(ExportVolumeHeader { volume: volume.name.clone(), size_bytes: size.0 })
    }
}

/// Whether and where a VM or NBD export has a volume open.
enum OwnerStatus {
    Absent,
    /// The VM or NBD export process that will own the volume is starting.
    Starting,
    At(HostId),
}

/// Returns whether an error may go away with the volume's next owner.
fn is_transient(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Aborted | Code::Unavailable | Code::DeadlineExceeded | Code::FailedPrecondition
    )
}

fn end_part() -> ExportVolumePart {
    ExportVolumePart { part: Some(export_volume_part::Part::End(VolumeEnd::default())) }
}

/// Runs a volume process's streaming `write` call concurrently with `forward`, which feeds it chunks. If the write ends
/// early, returns at once: the next chunk may be long in coming while a client skips gigabytes of zeros.
pub(crate) async fn forward_and_write<T>(
    forward: impl Future<Output = Result<(), Status>>,
    write: impl Future<Output = Result<T, MachineError>>,
) -> Result<(), Status> {
    let mut write = std::pin::pin!(write);
    tokio::select! {
        written = &mut write => return written.map(drop).map_err(|error| broken(&error)),
        forwarded = forward => forwarded?,
    }
    write.await.map(drop).map_err(|error| broken(&error))
}

/// Returns the offset just past the end of a chunk.
pub(super) fn end_of(piece: &VolumePiece) -> u64 {
    piece.offset.saturating_add(piece.zero_bytes().max(piece.data.len() as u64))
}

/// Sends the header and all chunks, but not the end marker.
async fn send_all(
    header: ExportVolumeHeader,
    mut pieces: Streaming<VolumePiece>,
    parts: &mpsc::Sender<Result<ExportVolumePart, Status>>,
    progress: Option<&Progress>,
) -> Result<(), Status> {
    let gone = || Status::cancelled("the client broke the export off");
    let part = |part| ExportVolumePart { part: Some(part) };
    parts.send(Ok(part(export_volume_part::Part::Header(header)))).await.map_err(|_| gone())?;
    loop {
        // Watch for a client disconnect while waiting for the next chunk, so that the volume is released promptly even
        // if a rate limit or a hole delays that chunk.
        let piece = tokio::select! {
            piece = pieces.next() => piece,
            () = parts.closed() => return Err(gone()),
        };
        let Some(piece) = piece.transpose()? else { return Ok(()) };
        let end = end_of(&piece);
        parts.send(Ok(part(export_volume_part::Part::Piece(piece)))).await.map_err(|_| gone())?;
        if let Some(progress) = progress {
            progress.reached(end);
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SessionState {
    Opening,
    Open(ProcessKey),
    Ended,
}

fn session_state(state: &PoolState, volume: VolumeId, key: TransferKey) -> SessionState {
    let Some(volume) = state.volumes.get(&volume) else { return SessionState::Ended };
    let Some(service) = &volume.service else { return SessionState::Ended };
    match service.transfer_session {
        Some(transfer_session) if transfer_session.key == key && service.serves_at(volume.epoch) => {
            SessionState::Open(ProcessKey::volume(volume.id, volume.epoch))
        }
        Some(transfer_session) if transfer_session.key == key => SessionState::Opening,
        _ => SessionState::Ended,
    }
}

pub(super) fn broken(error: &MachineError) -> Status {
    let text = error.to_string();
    if !matches!(error, MachineError::Refused { code: Code::ResourceExhausted, .. }) {
        return Status::aborted(text);
    }
    let remedy = "delete unused volumes or snapshots, or add a host; `poolctl host list -o wide` shows how full they are";
    detailed(Code::ResourceExhausted, "NO_SPACE", "the pool", remedy, &text)
}

#[cfg(test)]
mod tests {
    use crate::transfers::exports::*;
    use prost::Message as _;
    use proto::v1::ErrorDetail;

    #[test]
    fn a_full_disk_is_told_with_a_way_on() {
        let refused = |code, cause: &str| MachineError::Refused {
            key: ProcessKey::volume(VolumeId(9), proto::Epoch(1)),
            call: "VolumeWrite",
            code,
            cause: cause.to_owned(),
        };
        let full = broken(&refused(Code::ResourceExhausted, "the disk is full"));
        let detail = ErrorDetail::decode(full.details()).unwrap();
        assert!(detail.remedy.contains("host list"), "{}", detail.remedy);
        assert_eq!(broken(&refused(Code::NotFound, "no snapshot `no space left`")).code(), Code::Aborted);
    }
}
