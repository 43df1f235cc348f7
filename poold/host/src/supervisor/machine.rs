//! Client for the gRPC service `Machine` of one VM process, over the Unix socket in its directory.
//!
//! The channel connects on first use and reconnects after a failure. Every call has a timeout, so that a hung process
//! can't hang the daemon. Each volume transfer gets its own connection, since it may stall and must not block other
//! calls.

use super::{ProcessKey, StopMode, Subject};
use futures::Stream;
use hyper_util::rt::TokioIo;
use proto::{
    CertificateFingerprint, MigrationId,
    v1::{self, MachineStatus, machine_client::MachineClient},
};
use std::{
    future::Future,
    path::PathBuf,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::net::UnixStream;
use tonic::{
    Code, Response, Status, Streaming,
    transport::{Channel, Endpoint},
};

/// Timeout for a call that a VM process answers without I/O, such as a status query.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout for a call that changes the VM's run state.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for a call that allocates guest memory or opens volumes.
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);

/// Timeout for a change through the guest agent, whose session may have to be restarted first.
const GUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// Timeout for snapshots of all disks, including the guest's freeze hooks, e.g. for databases.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(75);

/// Timeout for inspecting whether a volume boots, which reads a kernel and its initrd.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(120);

/// Timeout for checking a volume's damaged blocks. Reading each one may take seconds on a failing disk.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3600);

/// Timeout for filling a volume. The pool ends a stalled transfer much earlier, but a large restore takes days.
const COPY_TIMEOUT: Duration = Duration::from_secs(30 * 24 * 3600);

/// Failure of a call to a VM process.
#[derive(Debug, Clone, thiserror::Error)]
pub enum MachineError {
    /// The process did not answer: it is gone, hung or too slow.
    #[error("{key} did not answer {call}: {cause}")]
    NoAnswer {
        /// The VM or volume process that did not answer the gRPC call.
        key: ProcessKey,
        /// Name of the gRPC method.
        call: &'static str,
        /// The transport's error message.
        cause: String,
    },
    /// The process refused the call, e.g. because it is in the wrong state.
    #[error("{key} refused {call}: {cause}")]
    Refused {
        /// The VM or volume process that refused the gRPC call.
        key: ProcessKey,
        /// Name of the gRPC method.
        call: &'static str,
        /// The status code of the refusal.
        code: Code,
        /// The error message that the VM or volume process returned.
        cause: String,
    },
    /// The process accepted the call but failed to carry it out.
    #[error("{key} failed in {call}: {cause}")]
    Failed {
        /// The VM or volume process that received the gRPC call.
        key: ProcessKey,
        /// Name of the gRPC method.
        call: &'static str,
        /// The error message that the process returned.
        cause: String,
    },
}

/// Name of the socket in a process's directory.
pub(super) const SOCKET: &str = "machine.sock";

/// Client for one process's `Machine` service. Clones share the connection.
#[derive(Clone)]
pub struct Machine {
    key: ProcessKey,
    socket: Arc<PathBuf>,
    client: MachineClient<Channel>,
    /// The connection for lease extensions, whose tasks run on the control runtime.
    lease: Arc<MachineClient<Channel>>,
    /// The connection for the reads of backups, so that other calls don't queue behind their data.
    bulk: Arc<OnceLock<MachineClient<Channel>>>,
}

impl Machine {
    /// Creates a client for the given socket without connecting yet.
    pub fn at(socket: PathBuf, key: ProcessKey) -> Self {
        let socket = Arc::new(socket);
        let client = connect(socket.clone());
        let control = poold_core::control::runtime();
        let _entered = control.enter();
        Self { key, lease: Arc::new(connect(socket.clone())), socket, client, bulk: Arc::default() }
    }

    /// Returns a client with its own connection, for one volume transfer or screen session.
    fn transfer(&self) -> MachineClient<Channel> {
        connect(self.socket.clone())
    }

    fn bulk(&self) -> MachineClient<Channel> {
        self.bulk.get_or_init(|| self.transfer()).clone()
    }

    /// Returns the process's current status.
    ///
    /// # Errors
    /// Fails with a [`MachineError`], like every call of this client.
    pub async fn status(&self) -> Result<MachineStatus, MachineError> {
        let mut client = self.client.clone();
        self.call("Status", STATUS_TIMEOUT, client.status(v1::MachineStatusRequest {})).await
    }

    /// Sends the process its VM configuration.
    pub async fn configure(&self, config: v1::MachineConfig) -> Result<MachineStatus, MachineError> {
        let mut client = self.client.clone();
        self.call("Configure", OPEN_TIMEOUT, client.configure(config)).await
    }

    /// Opens the volumes and boots the VM.
    pub async fn start(&self) -> Result<MachineStatus, MachineError> {
        let mut client = self.client.clone();
        self.call("Start", OPEN_TIMEOUT, client.start(v1::MachineStartRequest {})).await
    }

    /// Pauses the vCPUs.
    pub async fn pause(&self) -> Result<MachineStatus, MachineError> {
        let mut client = self.client.clone();
        self.call("Pause", CHANGE_TIMEOUT, client.pause(v1::MachineChangeRequest {})).await
    }

    /// Resumes the vCPUs.
    pub async fn resume(&self) -> Result<MachineStatus, MachineError> {
        let mut client = self.client.clone();
        self.call("Resume", CHANGE_TIMEOUT, client.resume(v1::MachineChangeRequest {})).await
    }

    /// Stops the VM; the process exits after responding. `guest` is the guest's shutdown timeout.
    pub async fn stop(
        &self,
        mode: StopMode,
        guest: Duration,
        limit: Duration,
    ) -> Result<MachineStatus, MachineError> {
        let mut client = self.client.clone();
        let request = v1::MachineStopRequest {
            guest_timeout_ms: u64::try_from(guest.as_millis()).unwrap_or(u64::MAX),
            ..stop_request(self.key.subject, mode)
        };
        self.call("Stop", limit, client.stop(request)).await
    }

    /// Extends the process's lease deadline.
    pub async fn extend_lease(&self, request: v1::ExtendLeaseRequest) -> Result<MachineStatus, MachineError> {
        let mut client = MachineClient::clone(&self.lease);
        self.call("ExtendLease", STATUS_TIMEOUT, client.extend_lease(request)).await
    }

    /// Sends the VM or volume process the current replica sets of its volumes.
    pub async fn update_volumes(
        &self,
        volumes: Vec<v1::VolumeAttachment>,
    ) -> Result<MachineStatus, MachineError> {
        let mut client = self.client.clone();
        let request = v1::UpdateVolumesRequest { volumes };
        self.call("UpdateVolumes", CHANGE_TIMEOUT, client.update_volumes(request)).await
    }

    /// Sets the disks and NICs that the running VM should have (hot-plug and hot-unplug).
    pub async fn set_devices(&self, request: v1::SetDevicesRequest) -> Result<MachineStatus, MachineError> {
        let mut client = self.client.clone();
        self.call("SetDevices", CHANGE_TIMEOUT, client.set_devices(request)).await
    }

    /// Prepares a migration target: creates the paused VM and listens for the source.
    pub async fn prepare_incoming(
        &self,
        migration: MigrationId,
        source: CertificateFingerprint,
        paths: Vec<v1::MigrationPath>,
    ) -> Result<v1::PrepareIncomingResponse, MachineError> {
        let mut client = self.client.clone();
        let request = v1::PrepareIncomingRequest {
            migration_id: migration.0,
            source_certificate_sha256: source.0.to_vec(),
            paths,
            prove_memory: true,
        };
        self.call("PrepareIncoming", OPEN_TIMEOUT, client.prepare_incoming(request)).await
    }

    /// Tells the VM process to start an outgoing live migration.
    pub async fn start_outgoing(
        &self,
        request: v1::StartOutgoingRequest,
    ) -> Result<MachineStatus, MachineError> {
        let mut client = self.client.clone();
        self.call("StartOutgoing", CHANGE_TIMEOUT, client.start_outgoing(request)).await
    }

    /// Streams the process's status as the migration's phase changes.
    pub async fn watch_migration(
        &self,
        migration: MigrationId,
    ) -> Result<Streaming<MachineStatus>, MachineError> {
        let mut client = self.client.clone();
        let request = v1::WatchMigrationRequest { migration_id: migration.0 };
        self.call("WatchMigration", CHANGE_TIMEOUT, client.watch_migration(request)).await
    }

    /// Tells a migration's source process that the commit is being proposed. Once it has answered, it never resumes the
    /// VM on its own.
    pub async fn commit_proposed(&self, migration: MigrationId) -> Result<MachineStatus, MachineError> {
        let mut client = self.client.clone();
        let request = v1::MigrationStepRequest { migration_id: migration.0 };
        self.call("CommitProposed", STATUS_TIMEOUT, client.commit_proposed(request)).await
    }

    /// Replaces the options and firewall rules of the NICs.
    pub(crate) async fn set_network_policy(
        &self,
        policy: v1::NetworkPolicy,
    ) -> Result<MachineStatus, MachineError> {
        let mut client = self.client.clone();
        self.call("SetNetworkPolicy", STATUS_TIMEOUT, client.set_network_policy(policy)).await
    }

    /// Lets a migration's target offer to take the guest over.
    pub async fn offer_handover(
        &self,
        request: v1::OfferHandoverRequest,
    ) -> Result<MachineStatus, MachineError> {
        let mut client = self.client.clone();
        self.call("OfferHandover", STATUS_TIMEOUT, client.offer_handover(request)).await
    }

    /// Asks the source or target to give the migration up.
    pub async fn withdraw_migration(&self, migration: MigrationId) -> Result<MachineStatus, MachineError> {
        let mut client = self.client.clone();
        let request = v1::MigrationStepRequest { migration_id: migration.0 };
        self.call("WithdrawMigration", STATUS_TIMEOUT, client.withdraw_migration(request)).await
    }

    /// Tells the source or target the outcome of the migration.
    pub async fn migration_outcome(
        &self,
        request: v1::MigrationOutcomeRequest,
    ) -> Result<MachineStatus, MachineError> {
        let mut client = self.client.clone();
        self.call("MigrationOutcome", OPEN_TIMEOUT, client.migration_outcome(request)).await
    }

    /// Tells the process to run a snapshot, revert or clone operation on a volume, in order with the volume's writes.
    pub async fn volume_operate(
        &self,
        request: v1::VolumeOperateRequest,
    ) -> Result<v1::VolumeOperated, MachineError> {
        let mut client = self.client.clone();
        self.call("VolumeOperate", OPEN_TIMEOUT, client.volume_operate(request)).await
    }

    /// Starts a scrub, or cancels the running one.
    pub async fn volume_scrub(
        &self,
        request: v1::VolumeScrubRequest,
    ) -> Result<v1::ScrubStatus, MachineError> {
        let mut client = self.client.clone();
        self.call("VolumeScrub", CHANGE_TIMEOUT, client.volume_scrub(request)).await
    }

    /// Determines which suspect blocks of a volume no replica can read.
    pub async fn volume_check(
        &self,
        request: v1::VolumeCheckRequest,
    ) -> Result<v1::VolumeChecked, MachineError> {
        let mut client = self.client.clone();
        self.call("VolumeCheck", CHECK_TIMEOUT, client.volume_check(request)).await
    }

    /// Writes a stream of chunks into a volume. The data is durable when the call returns.
    pub async fn volume_write(
        &self,
        pieces: impl Stream<Item = v1::VolumePiece> + Send + 'static,
    ) -> Result<MachineStatus, MachineError> {
        let (mut client, _heap) = (self.transfer(), storage::heap::BulkTransfer::begin());
        self.call("VolumeWrite", COPY_TIMEOUT, client.volume_write(pieces)).await
    }

    /// Inspects whether a volume is bootable, with `cmdline` appended to its kernel command line.
    pub async fn volume_inspect(&self, cmdline: &str) -> Result<v1::BootInspection, MachineError> {
        let mut client = self.client.clone();
        let request = v1::VolumeInspectRequest { cmdline: cmdline.to_owned() };
        self.call("VolumeInspect", INSPECT_TIMEOUT, client.volume_inspect(request)).await
    }

    /// Reads a volume or one of its snapshots.
    pub async fn volume_read(
        &self,
        request: v1::VolumeReadRequest,
    ) -> Result<Streaming<v1::VolumePiece>, MachineError> {
        let mut client = self.transfer();
        self.call("VolumeRead", OPEN_TIMEOUT, client.volume_read(request)).await
    }

    /// Lists ranges of a snapshot. The caller sets the timeout, and gets the process's own status.
    pub async fn list_ranges(
        &self,
        request: v1::ListRangesRequest,
    ) -> Result<tonic::Response<v1::ListRangesResponse>, tonic::Status> {
        self.bulk().list_ranges(request).await
    }

    /// Reads a range of a snapshot, with timeout and status as in [`Self::list_ranges`].
    pub async fn read_range(
        &self,
        request: v1::ReadRangeRequest,
    ) -> Result<tonic::Response<v1::ReadRangeResponse>, tonic::Status> {
        self.bulk().read_range(request).await
    }

    /// Tells the source that the pool has returned the VM to it after the commit.
    pub async fn take_back(&self, request: v1::TakeBackRequest) -> Result<MachineStatus, MachineError> {
        let mut client = self.client.clone();
        self.call("TakeBack", OPEN_TIMEOUT, client.take_back(request)).await
    }

    /// Asks the source process of a completed migration for the VM's memory files, as descriptor numbers in that
    /// process.
    pub async fn keep_memory(&self, migration: MigrationId) -> Result<v1::KeepMemoryResponse, MachineError> {
        let mut client = self.client.clone();
        let request = v1::KeepMemoryRequest { migration_id: migration.0 };
        self.call("KeepMemory", CHANGE_TIMEOUT, client.keep_memory(request)).await
    }

    /// Returns the VM's cumulative statistics.
    pub async fn stats(&self) -> Result<v1::MachineStats, MachineError> {
        let mut client = self.client.clone();
        self.call("Stats", STATUS_TIMEOUT, client.stats(v1::MachineStatsRequest {})).await
    }

    /// Tells the VM process to have the guest agent change a setting in the guest, such as a user's SSH keys.
    pub async fn change_guest(
        &self,
        request: v1::ChangeGuestRequest,
    ) -> Result<v1::ChangeGuestResponse, MachineError> {
        let mut client = self.client.clone();
        self.call("ChangeGuest", GUEST_TIMEOUT, client.change_guest(request)).await
    }

    /// Passes a call to a container's agent. The status is kept, since its code tells the client whether to retry.
    pub async fn exec(&self, call: v1::ExecCall) -> Result<v1::ContainerOutput, Status> {
        let answer = tokio::time::timeout(CHANGE_TIMEOUT, self.bulk().exec(call)).await;
        let late = |_| Status::unavailable(format!("{} did not answer within {CHANGE_TIMEOUT:?}", self.key));
        answer.map_err(late)?.map(Response::into_inner)
    }

    /// Starts or continues saving the VM's memory to a volume.
    pub async fn save_memory(&self, volume: v1::VolumeAttachment) -> Result<MachineStatus, MachineError> {
        let mut client = self.client.clone();
        let request = v1::SaveMemoryRequest { volume: Some(volume) };
        self.call("SaveMemory", CHANGE_TIMEOUT, client.save_memory(request)).await
    }

    /// Ends saving the VM's memory; the guest continues to run.
    pub async fn end_save(&self) -> Result<MachineStatus, MachineError> {
        let mut client = self.client.clone();
        self.call("EndSave", CHANGE_TIMEOUT, client.end_save(v1::MachineChangeRequest {})).await
    }

    /// Resumes the guest from the saved memory that the process was started with.
    pub async fn use_memory(&self) -> Result<MachineStatus, MachineError> {
        let mut client = self.client.clone();
        self.call("UseMemory", CHANGE_TIMEOUT, client.use_memory(v1::MachineChangeRequest {})).await
    }

    /// Takes snapshots of all disks at one instant.
    pub async fn snapshot_disks(
        &self,
        request: v1::SnapshotDisksRequest,
        is_windows: bool,
    ) -> Result<v1::SnapshotDisksResponse, MachineError> {
        let mut client = self.client.clone();
        let timeout =
            SNAPSHOT_TIMEOUT + if is_windows { proto::pc::WINDOWS_FREEZE_TIMEOUT } else { Duration::ZERO };
        self.call("SnapshotDisks", timeout, client.snapshot_disks(request)).await
    }

    /// Reads serial console output from byte `offset`.
    pub async fn console_read(&self, offset: u64) -> Result<v1::ConsoleReadResponse, MachineError> {
        let mut client = self.client.clone();
        self.call("ConsoleRead", STATUS_TIMEOUT, client.console_read(v1::ConsoleReadRequest { offset })).await
    }

    /// Sends input to the serial console. Returns the offset of the first byte that was not accepted yet.
    pub async fn console_type(&self, request: v1::MachineTypeRequest) -> Result<u64, MachineError> {
        let mut client = self.client.clone();
        let typed = self.call("ConsoleType", STATUS_TIMEOUT, client.console_type(request)).await?;
        Ok(typed.next_offset)
    }

    /// Connects a viewer to the VM's screen and streams the output.
    pub async fn screen(
        &self,
        request: v1::MachineScreenRequest,
    ) -> Result<Streaming<v1::ScreenOutput>, MachineError> {
        let mut client = self.transfer();
        self.call("Screen", CHANGE_TIMEOUT, client.screen(request)).await
    }

    /// Sends a viewer's input to the VM's screen.
    pub async fn screen_input(
        &self,
        request: v1::ScreenInputRequest,
    ) -> Result<v1::ScreenInputResponse, MachineError> {
        let mut client = self.client.clone();
        self.call("ScreenInput", CHANGE_TIMEOUT, client.screen_input(request)).await
    }

    async fn call<T>(
        &self,
        call: &'static str,
        limit: Duration,
        answer: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, MachineError> {
        let key = self.key;
        match tokio::time::timeout(limit, answer).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(classify(key, call, &status)),
            Err(_) => Err(MachineError::NoAnswer { key, call, cause: format!("no reply within {limit:?}") }),
        }
    }
}

fn connect(socket: Arc<PathBuf>) -> MachineClient<Channel> {
    let connector = tower::service_fn(move |_| {
        let socket = socket.clone();
        async move { UnixStream::connect(socket.as_path()).await.map(TokioIo::new) }
    });
    // The URI is never resolved, since the connector opens the Unix socket.
    let channel = Endpoint::from_static("http://machine").connect_with_connector_lazy(connector);
    MachineClient::new(channel).max_decoding_message_size(proto::limits::GRPC_MESSAGE_BYTES_MAX)
}

/// Builds a stop request. Only VMs have a power button.
fn stop_request(subject: Subject, mode: StopMode) -> v1::MachineStopRequest {
    v1::MachineStopRequest {
        force: mode == StopMode::Kill,
        power_button: mode == StopMode::Shutdown && matches!(subject, Subject::Vm(_)),
        ..v1::MachineStopRequest::default()
    }
}

fn classify(key: ProcessKey, call: &'static str, status: &Status) -> MachineError {
    let cause = status.message().to_owned();
    let code = status.code();
    match code {
        Code::FailedPrecondition
        | Code::InvalidArgument
        | Code::Aborted
        | Code::NotFound
        | Code::ResourceExhausted => MachineError::Refused { key, call, code, cause },
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown => {
            MachineError::NoAnswer { key, call, cause }
        }
        _ => MachineError::Failed { key, call, cause },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::{VmId, VolumeId};

    #[test]
    fn an_orderly_stop_presses_a_vms_power_button_and_flushes_a_volume() {
        let ask = |subject, mode| {
            let request = stop_request(subject, mode);
            (request.force, request.power_button)
        };
        let (vm, volume) = (Subject::Vm(VmId(7)), Subject::Volume(VolumeId(7)));
        assert_eq!(ask(vm, StopMode::Shutdown), (false, true));
        assert_eq!([vm, volume].map(|subject| ask(subject, StopMode::PowerOff)), [(false, false); 2]);
        assert_eq!(ask(volume, StopMode::Shutdown), (false, false));
        assert_eq!([vm, volume].map(|subject| ask(subject, StopMode::Kill)), [(true, false); 2]);
    }

    #[test]
    fn systemd_never_gives_the_daemon_up_and_a_vm_that_is_killed_does_not_stop_it() {
        let unit = include_str!("../../../dist/poold.service");
        let mut section = "";
        let mut lines = Vec::new();
        for line in unit.lines().filter(|line| !line.starts_with('#')) {
            section = line.strip_prefix('[').and_then(|line| line.strip_suffix(']')).unwrap_or(section);
            lines.push((section, line));
        }
        for expected in [
            // The unit must disable systemd's start rate limit, or systemd gives up after five failed starts within ten
            // seconds.
            ("Unit", "StartLimitIntervalSec=0"),
            ("Service", "Restart=always"),
            ("Service", "RestartSec=1"),
            // VMs may share the daemon's control group, and the OOM kill of a VM must not stop the whole unit.
            ("Service", "OOMPolicy=continue"),
        ] {
            assert!(lines.contains(&expected), "{expected:?} is not in the unit");
        }
    }
}
