//! Requests from the control service to the process's main task, and the reasons for refusing them.

use crate::container::Container;
use crate::guest_agent::AgentError;
use proto::{StopMode, Subject, v1};
use std::sync::Arc;
use std::time::Duration;
use storage::nbd::Export;
use storage::owner::VolumeHandle;
use tokio::sync::oneshot;

/// Default shutdown timeout of a guest in seconds. It is about what init systems allow their services, and less than
/// the host's init system allows this process.
const STOP_TIMEOUT_S: u64 = 75;

/// Read and write access to a volume, subject to its lease and I/O limits.
#[derive(Clone)]
pub struct Content(pub Arc<dyn Export>);

impl std::fmt::Debug for Content {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Content")
    }
}

/// Channel on which the VM or volume process answers a request from its daemon.
pub type Answer<T> = oneshot::Sender<Result<T, Refusal>>;

/// Reply channel of a request that returns the process's resulting status.
pub type Reply = Answer<v1::MachineStatus>;

/// Time that a guest may take to shut down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GuestShutdownTimeout(pub Duration);

impl GuestShutdownTimeout {
    /// Converts the timeout in milliseconds from a daemon's request. Zero selects the default.
    pub fn of_message(ms: u64) -> Self {
        if ms == 0 { Self::default() } else { Self(Duration::from_millis(ms)) }
    }
}

impl Default for GuestShutdownTimeout {
    fn default() -> Self {
        Self(Duration::from_secs(STOP_TIMEOUT_S))
    }
}

/// A request from the daemon. Requests are handled in arrival order.
pub enum Request {
    /// Configures the process with its VM or volume.
    Configure(Box<v1::MachineConfig>, Reply),
    /// Boots the VM, or serves the volume.
    Start(Reply),
    /// Stops the workload and ends the process. The timeout applies if the guest is asked to shut down.
    Stop(StopMode, GuestShutdownTimeout, Reply),
    /// Extends the lease to a new deadline.
    ExtendLease(v1::ExtendLeaseRequest, Reply),
    /// Gives the process the current replicas of its volumes and their addresses.
    UpdateVolumes(Vec<v1::VolumeAttachment>, Reply),
    /// Opens a volume that has no VM for reading and writing.
    OpenContent(Answer<Content>),
    /// Opens a volume for snapshot reads and for operations ordered with its writes. Id 0 selects the process's only
    /// volume.
    OpenVolume(u64, Answer<VolumeHandle>),
    Vm(VmRequest),
}

/// A request that only a VM process can handle.
pub enum VmRequest {
    /// Pauses the vCPUs on behalf of the operator.
    Pause(Reply),
    /// Resumes the vCPUs after an operator's `Pause`.
    Resume(Reply),
    /// Sends input to the serial console. The reply holds the offset of the first byte not yet accepted.
    Type(v1::MachineTypeRequest, Answer<v1::MachineTypeResponse>),
    /// Connects a viewer to the VM's screen.
    Screen(v1::MachineScreenRequest, Answer<std::os::unix::net::UnixStream>),
    /// Requests the VM's statistics. The gRPC service adds the process status to the reply.
    Stats(Answer<v1::MachineStats>),
    /// Prepares this process as the target of a migration.
    PrepareIncoming(v1::PrepareIncomingRequest, Answer<v1::PrepareIncomingResponse>),
    /// Starts a migration with this process as the source.
    StartOutgoing(v1::StartOutgoingRequest, Reply),
    /// Announces that the daemon is about to propose the migration's commit.
    CommitProposed(u64, Reply),
    /// Lets the migration's source hand the guest over.
    OfferHandover(v1::OfferHandoverRequest, Reply),
    /// Gives an armed migration up, if that is still possible.
    WithdrawMigration(u64, Reply),
    /// Delivers the migration's outcome as committed in the Raft log.
    Outcome(v1::MigrationOutcomeRequest, Reply),
    /// Resumes the VM on the migration source, after the pool has moved the VM back there following a committed
    /// migration.
    TakeBack(v1::TakeBackRequest, Reply),
    /// Sets the VM's desired disks, NICs and memory size (hot-plug).
    SetDevices(v1::SetDevicesRequest, Reply),
    /// Hands over the memory of a VM that has migrated away, to be retained for a return migration.
    KeepMemory(u64, Answer<v1::KeepMemoryResponse>),
    /// Saves the VM's memory and device state to a volume.
    SaveMemory(v1::SaveMemoryRequest, Reply),
    /// Abandons a memory save that the pool has given up.
    EndSave(Reply),
    /// Lets a restored guest run, once the pool has recorded that its saved memory image is consumed.
    UseMemory(Reply),
    /// Applies a change in the guest through the guest agent.
    ChangeGuest(v1::ChangeGuestRequest, Answer<v1::ChangeGuestResponse>),
    /// Returns the client of a container's agent.
    Container(Answer<Arc<Container>>),
    /// Snapshots all of the VM's disks at the same instant.
    SnapshotDisks(v1::SnapshotDisksRequest, Answer<v1::SnapshotDisksResponse>),
    /// Replaces the options and firewall rules of the NICs.
    SetNetworkPolicy(v1::NetworkPolicy, Reply),
}

impl VmRequest {
    /// Answers the request with `refusal`. Send errors are ignored, because a caller that has disconnected retries.
    pub fn refuse(self, refusal: Refusal) {
        match self {
            Self::Pause(reply)
            | Self::Resume(reply)
            | Self::StartOutgoing(_, reply)
            | Self::SetDevices(_, reply)
            | Self::SetNetworkPolicy(_, reply)
            | Self::CommitProposed(_, reply)
            | Self::OfferHandover(_, reply)
            | Self::WithdrawMigration(_, reply)
            | Self::Outcome(_, reply)
            | Self::SaveMemory(_, reply)
            | Self::EndSave(reply)
            | Self::UseMemory(reply)
            | Self::TakeBack(_, reply) => drop(reply.send(Err(refusal))),
            Self::Type(_, answer) => drop(answer.send(Err(refusal))),
            Self::Screen(_, answer) => drop(answer.send(Err(refusal))),
            Self::Container(answer) => drop(answer.send(Err(refusal))),
            Self::Stats(answer) => drop(answer.send(Err(refusal))),
            Self::PrepareIncoming(_, answer) => drop(answer.send(Err(refusal))),
            Self::KeepMemory(_, answer) => drop(answer.send(Err(refusal))),
            Self::ChangeGuest(_, answer) => drop(answer.send(Err(refusal))),
            Self::SnapshotDisks(_, answer) => drop(answer.send(Err(refusal))),
        }
    }
}

/// Reasons for refusing a request. A refused request changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The request is not possible in the process's current state.
    #[error("{action} is not possible while {} is {state}", name(.subject))]
    WrongState { subject: Option<Subject>, action: &'static str, state: &'static str },
    /// The request needs a VM, but this is a volume process.
    #[error("this is a volume process, but the request is only valid for VMs")]
    NotForVolumes,
    /// The VM or volume process has already been configured with different settings.
    #[error("this process is already configured for {subject} at epoch {epoch}")]
    Configured { subject: Subject, epoch: u64 },
    /// A field of the request is invalid.
    #[error("field `{field}`: {problem}")]
    Invalid { field: &'static str, problem: String },
    /// The migration's source has already aborted it and resumed the guest.
    #[error("migration {migration} has been aborted: {cause}")]
    Aborted { migration: u64, cause: String },
    /// The request names a migration other than the current one.
    #[error("no migration {migration} in this process")]
    UnknownMigration { migration: u64 },
    /// The guest agent is unavailable or refused the request.
    #[error(transparent)]
    Agent(#[from] AgentError),
    /// The request was valid, but carrying it out failed.
    #[error("{action} failed: {cause}")]
    Failed { action: &'static str, cause: String },
}

fn name(subject: &Option<Subject>) -> String {
    subject.map_or_else(|| "this process".to_owned(), |subject| subject.to_string())
}

/// Validates a request field.
///
/// # Errors
/// `is_fine` is false; the refusal names the field and the problem.
pub fn check(is_fine: bool, field: &'static str, problem: impl FnOnce() -> String) -> Result<(), Refusal> {
    if is_fine { Ok(()) } else { Err(Refusal::Invalid { field, problem: problem() }) }
}

impl From<Refusal> for tonic::Status {
    fn from(refusal: Refusal) -> Self {
        let text = refusal.to_string();
        match refusal {
            Refusal::WrongState { .. }
            | Refusal::NotForVolumes
            | Refusal::Configured { .. }
            | Refusal::Agent(_)
            | Refusal::Aborted { .. } => Self::failed_precondition(text),
            Refusal::Invalid { .. } => Self::invalid_argument(text),
            Refusal::UnknownMigration { .. } => Self::not_found(text),
            Refusal::Failed { .. } => Self::internal(text),
        }
    }
}
