//! Volumes into the pool and out of it, through the volume's own process at this host.
//!
//! ```text
//!  client ──parts──▶ import ──pieces──▶ poold-vm --volume ──▶ replicas
//!                      │  └── ImportVolume, EndLoan ──▶ pool
//!  client ◀──parts── export ◀──pieces── poold-vm --volume
//! ```
//! Whatever breaks off, the loan's guard is dropped; the reconciler then ends the loan, and an import that is not whole goes.

use crate::supervisor::owner_of;
use crate::supervisor::{Machine, MachineError, ProcessKey, Supervisor};
use futures::{Stream, StreamExt as _};
use pool_state::{
    Command, Outcome, PoolState,
    command::{LoanEnd, VolumeCommand},
    state::{LoanKey, ServiceWanted, TaskState},
};
use poold_core::auth::Principal;
use poold_core::context::NodeContext;
use poold_core::loans::LoanGuard;
use poold_core::progress::Progress;
use poold_core::status::detailed;
use poold_core::status::{found, unexpected};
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

/// Pieces that wait between the client and the process: 8 MiB.
pub(super) const PIECES_AHEAD: usize = 8;

/// How long the volume's process may take to open it.
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);

/// How long an owner that others have asked for may take to be there again: a lost host's VM starts elsewhere.
const OWNER_TIMEOUT: Duration = Duration::from_secs(30);

/// How often it is asked again.
const OWNER_POLL: Duration = Duration::from_millis(200);

/// The parts of an export.
pub type PartStream = Pin<Box<dyn Stream<Item = Result<ExportVolumePart, Status>> + Send>>;

/// What both directions work with.
#[derive(Clone)]
pub struct Copies {
    /// The node.
    pub context: NodeContext,
    /// Its processes.
    pub supervisor: Supervisor,
}

impl Copies {
    /// Sends a volume or a snapshot to the client.
    pub async fn export(
        &self,
        principal: &Principal,
        request: ExportVolumeRequest,
    ) -> Result<PartStream, Status> {
        let state = self.context.read().await?;
        let wanted = Wanted::of(&state, &request)?;
        let header = wanted.header(&state)?;
        if let Some(pieces) = self.read_where_open(&wanted).await? {
            let (sender, parts) = mpsc::channel(PIECES_AHEAD);
            tokio::spawn(async move {
                let sent = send_all(header, pieces, &sender, None).await;
                // A client that has gone needs no end.
                let _ = sender.send(sent.map(|()| end_part())).await;
            });
            return Ok(Box::pin(ReceiverStream::new(parts)));
        }
        self.export_lent(principal, request, wanted).await
    }

    /// What the owner reads that others have the volume open by; none if nobody has. It reads what does not change while it goes on.
    /// One that is being started again, elsewhere or anew, is waited for.
    pub(super) async fn read_where_open(
        &self,
        wanted: &Wanted,
    ) -> Result<Option<Streaming<VolumePiece>>, Status> {
        let mut states = self.context.consensus.watch();
        let end = Instant::now() + OWNER_TIMEOUT;
        loop {
            let state = states.borrow_and_update().clone();
            let problem = match wanted.opened_by(&state) {
                Opened::ByNobody => return Ok(None),
                Opened::Soon => Status::aborted(format!("{} is not open again yet", wanted.volume)),
                Opened::At(host) => match self.at_owner(host, wanted.read()).await {
                    Ok(pieces) => return Ok(Some(pieces)),
                    Err(status) if may_pass(&status) => status,
                    Err(status) => return Err(status),
                },
            };
            if Instant::now() >= end {
                return Err(problem);
            }
            // What it reads of may also come without a change of the state.
            let _ = tokio::time::timeout(OWNER_POLL, states.changed()).await;
        }
    }

    /// What the owner at a host reads.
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

    /// Opens the volume by a process of this host and sends what it reads.
    async fn export_lent(
        &self,
        principal: &Principal,
        request: ExportVolumeRequest,
        wanted: Wanted,
    ) -> Result<PartStream, Status> {
        let (volume, meta) = (wanted.volume, request.meta);
        let (outcome, loan) = {
            let loan = self.context.loans.begin();
            let (outcome, _) = self.context.change(principal, meta, self.loan_of(volume, &loan)).await?;
            (outcome, loan)
        };
        let Outcome::Task(task) = outcome else { return Err(unexpected(outcome)) };
        let Lent { header, pieces, loan } = self.lent(&wanted, loan, Some(task)).await?;
        let progress = self.context.progress.begin(task, header.size_bytes);
        let object = format!("volume {}", header.volume);
        let (sender, parts) = mpsc::channel(PIECES_AHEAD);
        let copies = self.clone();
        tokio::spawn(async move {
            let sent = send_all(header, pieces, &sender, Some(&progress)).await;
            let has_failed = sent.as_ref().is_err_and(|status| status.code() == Code::DataLoss);
            let epoch = copies.context.consensus.local().volumes.get(&volume).map(|volume| volume.epoch);
            if let Some(epoch) = epoch.filter(|_| has_failed || wanted.skip_damaged) {
                copies.check_damage((volume, epoch), None).await;
            }
            let ended = copies.end(&object, (volume, loan), &sent).await;
            let last = sent.and(ended.map(drop));
            // A client that has gone needs no end.
            let _ = sender.send(last.map(|()| end_part())).await;
        });
        Ok(Box::pin(ReceiverStream::new(parts)))
    }

    pub(super) fn loan_of(&self, volume: VolumeId, loan: &LoanGuard) -> Command {
        Command::Volume(VolumeCommand::ExportVolume { volume, host: self.context.host, key: loan.key() })
    }

    /// A volume that nobody has open, opened by a process of this host for the pool's own work, which reads it.
    pub(super) async fn lend(&self, wanted: &Wanted) -> Result<Lent, Status> {
        let loan = self.context.loans.begin();
        let reported = self.context.try_report(self.loan_of(wanted.volume, &loan)).await;
        // Somebody else may read it now.
        reported.map_err(|error| Status::aborted(error.to_string()))?;
        self.lent(wanted, loan, None).await
    }

    /// What is read of a volume that was lent, once it is open.
    async fn lent(&self, wanted: &Wanted, loan: LoanGuard, task: Option<TaskId>) -> Result<Lent, Status> {
        let volume = wanted.volume;
        let header = wanted.header(&self.context.consensus.local())?;
        let pieces = match self.opened(volume, loan.key(), task).await {
            Ok(machine) => machine.volume_read(wanted.read()).await.map_err(|error| broken(&error)),
            Err(status) => Err(status),
        };
        match pieces {
            Ok(pieces) => Ok(Lent { header, pieces, loan }),
            Err(status) => {
                // What it failed of comes first.
                let object = format!("volume {}", header.volume);
                let _ = self.end(&object, (volume, loan), &Err(status.clone())).await;
                Err(status)
            }
        }
    }

    /// The process of a lent volume, once it serves. `task`: what says why it does not.
    pub(super) async fn opened(
        &self,
        volume: VolumeId,
        key: LoanKey,
        task: Option<TaskId>,
    ) -> Result<Machine, Status> {
        let mut states = self.context.consensus.watch();
        let settled = states.wait_for(|state| loan_state(state, volume, key) != LoanState::Opening);
        let state = tokio::time::timeout(OPEN_TIMEOUT, settled).await;
        let Ok(Ok(state)) = state else {
            return Err(Status::deadline_exceeded(format!(
                "{volume} was not opened within {OPEN_TIMEOUT:?}"
            )));
        };
        match loan_state(&state, volume, key) {
            LoanState::Open(key) => {
                self.supervisor.machine(key).ok_or_else(|| Status::aborted(format!("{key} has ended")))
            }
            LoanState::Opening | LoanState::Ended => {
                let task = task.and_then(|task| state.tasks.get(&task)).map(|task| &task.state);
                let problem = match task {
                    Some(TaskState::Failed { problem }) => problem.clone(),
                    Some(TaskState::Cancelled) => "it was cancelled".to_owned(),
                    _ => "its process ended".to_owned(),
                };
                Err(Status::aborted(format!("{volume} can't be opened: {problem}")))
            }
        }
    }

    /// Tells the pool how the work ended. Without an answer the reconciler does, when the guard is gone.
    pub(super) async fn end(
        &self,
        object: &str,
        (volume, loan): (VolumeId, LoanGuard),
        result: &Result<(), Status>,
    ) -> Result<std::sync::Arc<PoolState>, Status> {
        let end = match result {
            Ok(()) => LoanEnd::Done,
            Err(status) => LoanEnd::Failed { problem: status.message().to_owned() },
        };
        let command = Command::Volume(VolumeCommand::EndLoan { volume, key: loan.key(), end });
        let ended = self.context.try_report(command).await;
        drop(loan);
        ended.map_err(|error| {
            let cause = format!("the pool does not know that the copy has ended: {error}");
            detailed(Code::Aborted, "COPY_NOT_ENDED", object, "try it again", &cause)
        })?;
        Ok(self.context.consensus.local())
    }
}

/// A volume that is open for being read.
pub(super) struct Lent {
    header: ExportVolumeHeader,
    /// What it holds.
    pub(super) pieces: Streaming<VolumePiece>,
    /// To be ended.
    pub(super) loan: LoanGuard,
}

/// What a client wants to read.
pub(super) struct Wanted {
    pub(super) volume: VolumeId,
    pub(super) snapshot: Option<SnapshotId>,
    pub(super) since: Option<SnapshotId>,
    pub(super) skip_damaged: bool,
}

impl Wanted {
    fn of(state: &PoolState, request: &ExportVolumeRequest) -> Result<Self, Status> {
        let volume = found(state.find_volume(&request.volume))?;
        let snapshot = |name: &str| match name {
            "" => Ok(None),
            name => {
                let snapshot = found(state.find_snapshot(&format!("{}@{name}", volume.name)))?;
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
            return Err(Status::invalid_argument(
                "what has changed since a snapshot is exported up to another one",
            ));
        }
        Ok(wanted)
    }

    /// Who has the volume open for others, if a snapshot of it can be read there.
    fn opened_by(&self, state: &PoolState) -> Opened {
        let volume = state.volumes.get(&self.volume).filter(|_| self.snapshot.is_some());
        let Some((volume, owner)) = volume.and_then(|volume| Some((volume, volume.owner?))) else {
            return Opened::ByNobody;
        };
        let is_open = match (owner.vm().and_then(|vm| state.vms.get(&vm)), &volume.service) {
            (Some(vm), _) => vm.is_reported_running(),
            (None, Some(service)) if service.nbd.is_some() && service.wanted == ServiceWanted::Open => {
                service.serves_at(volume.epoch)
            }
            _ => return Opened::ByNobody,
        };
        if is_open { Opened::At(owner.host) } else { Opened::Soon }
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

/// Who has a volume open for others than the pool itself.
enum Opened {
    ByNobody,
    /// Its process is being started.
    Soon,
    At(HostId),
}

/// Whether it may be cured by waiting for the next owner.
fn may_pass(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Aborted | Code::Unavailable | Code::DeadlineExceeded | Code::FailedPrecondition
    )
}

fn end_part() -> ExportVolumePart {
    ExportVolumePart { part: Some(export_volume_part::Part::End(VolumeEnd {})) }
}

/// Forwards pieces to a process that writes them. One that ends early is not waited for until the next piece comes: from a client
/// that reads gigabytes of zeros that may be long.
pub(super) async fn both<T>(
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

/// The byte behind a piece.
pub(super) fn end_of(piece: &VolumePiece) -> u64 {
    piece.offset.saturating_add(piece.data.len() as u64)
}

/// Sends the header and all pieces; not the end.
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
        // One that goes while nothing is read, because of a limit or a hole, keeps the volume from nobody.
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
enum LoanState {
    Opening,
    Open(ProcessKey),
    Ended,
}

fn loan_state(state: &PoolState, volume: VolumeId, key: LoanKey) -> LoanState {
    let Some(volume) = state.volumes.get(&volume) else { return LoanState::Ended };
    let Some(service) = &volume.service else { return LoanState::Ended };
    match service.loan {
        Some(loan) if loan.key == key && service.serves_at(volume.epoch) => {
            LoanState::Open(ProcessKey::volume(volume.id, volume.epoch))
        }
        Some(loan) if loan.key == key => LoanState::Opening,
        _ => LoanState::Ended,
    }
}

pub(super) fn broken(error: &MachineError) -> Status {
    let text = error.to_string();
    if !text.contains("no space left") {
        return Status::aborted(text);
    }
    let remedy =
        "delete what is not needed, or add a host; `poolctl host list -o wide` shows how full they are";
    detailed(Code::ResourceExhausted, "NO_SPACE", "the pool", remedy, &text)
}

#[cfg(test)]
mod tests {
    use crate::transfers::copies::*;
    use prost::Message as _;
    use proto::v1::ErrorDetail;

    #[test]
    fn a_full_disk_is_told_with_a_way_on() {
        let refused = MachineError::Refused {
            key: ProcessKey::volume(VolumeId(9), proto::Epoch(1)),
            call: "VolumeWrite",
            cause: "write the volume at byte 4096: no space left".to_owned(),
        };
        let detail = ErrorDetail::decode(broken(&refused).details()).unwrap();
        assert!(detail.remedy.contains("host list"), "{}", detail.remedy);
    }
}
