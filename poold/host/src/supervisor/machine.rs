//! Client of the service `Machine` of one VM process, over the unix socket in its directory.
//!
//! The channel connects when it is first used and again after a failure. Every call has a time limit of its own: a
//! process that hangs must not hang the daemon. What fills or reads a volume has a connection of its own: its other end may stand
//! still, and the deadlines of the lease must not wait behind it.

use super::{ProcessKey, StopMode, Subject};
use futures::Stream;
use hyper_util::rt::TokioIo;
use proto::{
    CertificateFingerprint, MigrationId,
    v1::{self, MachineStatus, machine_client::MachineClient},
};
use std::{future::Future, path::PathBuf, sync::Arc, time::Duration};
use tokio::net::UnixStream;
use tonic::{
    Code, Response, Status, Streaming,
    transport::{Channel, Endpoint},
};

/// Limit of a question that the process answers from memory.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Limit of a step that changes the machine's run state.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Limit of a step that allocates guest memory or opens volumes.
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);

/// Limit of a change by the guest agent: it may have to begin anew first.
const GUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// Limit of snapshots of all disks: hooks of databases in the guest come first.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(75);

/// Limit of looking whether a volume boots, which reads a kernel and its initrd.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(120);

/// Limit of a check for damaged blocks: a failing disk may take seconds for each.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3600);

/// Limit of filling a volume: that of the work in the pool's state comes first.
const COPY_TIMEOUT: Duration = Duration::from_secs(4 * 3600);

/// A call to a VM process failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum MachineError {
    /// No answer: not there, hung, or too slow.
    #[error("{key} did not answer {call}: {cause}")]
    NoAnswer {
        /// Which process.
        key: ProcessKey,
        /// Which call.
        call: &'static str,
        /// What the transport says.
        cause: String,
    },
    /// The process refused: not in a state for this.
    #[error("{key} refused {call}: {cause}")]
    Refused {
        /// Which process.
        key: ProcessKey,
        /// Which call.
        call: &'static str,
        /// Its own words.
        cause: String,
    },
    /// The process tried and failed.
    #[error("{key} failed in {call}: {cause}")]
    Failed {
        /// Which process.
        key: ProcessKey,
        /// Which call.
        call: &'static str,
        /// Its own words.
        cause: String,
    },
    /// The process is of an older release, and lives on.
    #[error(
        "the VM still runs in a process of an older release, which knows no {call}: reboot it, or move it to another host"
    )]
    TooOld {
        /// Which call.
        call: &'static str,
    },
}

/// Handle of the service; clones share the connection.
#[derive(Clone)]
pub struct Machine {
    key: ProcessKey,
    socket: Arc<PathBuf>,
    client: MachineClient<Channel>,
}

impl Machine {
    /// The service on the given socket; nothing is connected yet.
    pub fn at(socket: PathBuf, key: ProcessKey) -> Self {
        let socket = Arc::new(socket);
        let client = connect(socket.clone());
        Self { key, socket, client }
    }

    /// The service on a connection for one transfer.
    fn transfer(&self) -> MachineClient<Channel> {
        connect(self.socket.clone())
    }

    /// What the machine does now.
    ///
    /// # Errors
    /// [`MachineError`], as for every call here.
    pub async fn status(&self) -> Result<MachineStatus, MachineError> {
        let mut client = self.client.clone();
        self.call("Status", STATUS_TIMEOUT, client.status(v1::MachineStatusRequest {})).await
    }

    /// Gives the process its machine.
    pub async fn configure(&self, config: v1::MachineConfig) -> Result<MachineStatus, MachineError> {
        let mut client = self.client.clone();
        self.call("Configure", OPEN_TIMEOUT, client.configure(config)).await
    }

    /// Opens the volumes, boots and runs.
    pub async fn start(&self) -> Result<MachineStatus, MachineError> {
        let mut client = self.client.clone();
        self.call("Start", OPEN_TIMEOUT, client.start(v1::MachineStartRequest {})).await
    }

    /// Stops the vCPUs.
    pub async fn pause(&self) -> Result<MachineStatus, MachineError> {
        let mut client = self.client.clone();
        self.call("Pause", CHANGE_TIMEOUT, client.pause(v1::MachineChangeRequest {})).await
    }

    /// Lets the vCPUs run.
    pub async fn resume(&self) -> Result<MachineStatus, MachineError> {
        let mut client = self.client.clone();
        self.call("Resume", CHANGE_TIMEOUT, client.resume(v1::MachineChangeRequest {})).await
    }

    /// Powers off; the process exits after its answer. `guest`: how long a guest may take to shut itself down.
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

    /// Moves the lease's deadline.
    pub async fn extend_lease(&self, request: v1::ExtendLeaseRequest) -> Result<MachineStatus, MachineError> {
        let mut client = self.client.clone();
        self.call("ExtendLease", STATUS_TIMEOUT, client.extend_lease(request)).await
    }

    /// Passes on new replica sets.
    pub async fn update_volumes(
        &self,
        volumes: Vec<v1::VolumeAttachment>,
    ) -> Result<MachineStatus, MachineError> {
        let mut client = self.client.clone();
        let request = v1::UpdateVolumesRequest { volumes };
        self.call("UpdateVolumes", CHANGE_TIMEOUT, client.update_volumes(request)).await
    }

    /// Says which disks and network interfaces its machine is to have.
    pub async fn set_devices(&self, request: v1::SetDevicesRequest) -> Result<MachineStatus, MachineError> {
        let mut client = self.client.clone();
        self.call("SetDevices", CHANGE_TIMEOUT, client.set_devices(request)).await
    }

    /// Target of a migration: creates the paused machine and listens.
    pub async fn prepare_incoming(
        &self,
        migration: MigrationId,
        source: CertificateFingerprint,
    ) -> Result<v1::PrepareIncomingResponse, MachineError> {
        let mut client = self.client.clone();
        let request = v1::PrepareIncomingRequest {
            migration_id: migration.0,
            source_certificate_sha256: source.0.to_vec(),
            prove_memory: true,
        };
        self.call("PrepareIncoming", OPEN_TIMEOUT, client.prepare_incoming(request)).await
    }

    /// Source of a migration: begins to copy.
    pub async fn start_outgoing(
        &self,
        request: v1::StartOutgoingRequest,
    ) -> Result<MachineStatus, MachineError> {
        let mut client = self.client.clone();
        self.call("StartOutgoing", CHANGE_TIMEOUT, client.start_outgoing(request)).await
    }

    /// The migration's phases as they change.
    pub async fn watch_migration(
        &self,
        migration: MigrationId,
    ) -> Result<Streaming<MachineStatus>, MachineError> {
        let mut client = self.client.clone();
        let request = v1::WatchMigrationRequest { migration_id: migration.0 };
        self.call("WatchMigration", CHANGE_TIMEOUT, client.watch_migration(request)).await
    }

    /// Source: from the answer on it does not resume by itself.
    pub async fn commit_proposed(&self, migration: MigrationId) -> Result<MachineStatus, MachineError> {
        let mut client = self.client.clone();
        let request = v1::MigrationStepRequest { migration_id: migration.0 };
        self.call("CommitProposed", STATUS_TIMEOUT, client.commit_proposed(request)).await
    }

    /// Tells source or target how the migration was decided.
    pub async fn migration_outcome(
        &self,
        request: v1::MigrationOutcomeRequest,
    ) -> Result<MachineStatus, MachineError> {
        let mut client = self.client.clone();
        self.call("MigrationOutcome", OPEN_TIMEOUT, client.migration_outcome(request)).await
    }

    /// Does something in the order of a volume's writes.
    pub async fn volume_operate(
        &self,
        request: v1::VolumeOperateRequest,
    ) -> Result<v1::VolumeOperated, MachineError> {
        let mut client = self.client.clone();
        self.call("VolumeOperate", OPEN_TIMEOUT, client.volume_operate(request)).await
    }

    /// Begins a scrub, or ends the one under way.
    pub async fn volume_scrub(
        &self,
        request: v1::VolumeScrubRequest,
    ) -> Result<v1::ScrubStatus, MachineError> {
        let mut client = self.client.clone();
        self.call("VolumeScrub", CHANGE_TIMEOUT, client.volume_scrub(request)).await
    }

    /// Finds out which suspect blocks of a volume no replica can read.
    pub async fn volume_check(
        &self,
        request: v1::VolumeCheckRequest,
    ) -> Result<v1::VolumeChecked, MachineError> {
        let mut client = self.client.clone();
        self.call("VolumeCheck", CHECK_TIMEOUT, client.volume_check(request)).await
    }

    /// Writes pieces into a volume, for as long as they come; durable when it returns.
    pub async fn volume_write(
        &self,
        pieces: impl Stream<Item = v1::VolumePiece> + Send + 'static,
    ) -> Result<MachineStatus, MachineError> {
        let mut client = self.transfer();
        self.call("VolumeWrite", COPY_TIMEOUT, client.volume_write(pieces)).await
    }

    /// Looks whether a volume boots with this added to its command line.
    pub async fn volume_inspect(&self, cmdline: &str) -> Result<v1::BootInspection, MachineError> {
        let mut client = self.client.clone();
        let request = v1::VolumeInspectRequest { cmdline: cmdline.to_owned() };
        self.call("VolumeInspect", INSPECT_TIMEOUT, client.volume_inspect(request)).await
    }

    /// Reads a volume or a snapshot of it.
    pub async fn volume_read(
        &self,
        request: v1::VolumeReadRequest,
    ) -> Result<Streaming<v1::VolumePiece>, MachineError> {
        let mut client = self.transfer();
        self.call("VolumeRead", OPEN_TIMEOUT, client.volume_read(request)).await
    }

    /// Source: the pool has given the machine back after the commit.
    pub async fn take_back(&self, request: v1::TakeBackRequest) -> Result<MachineStatus, MachineError> {
        let mut client = self.client.clone();
        self.call("TakeBack", OPEN_TIMEOUT, client.take_back(request)).await
    }

    /// What stays behind of a machine that has moved, as numbers of the process's open files.
    pub async fn keep_memory(&self, migration: MigrationId) -> Result<v1::KeepMemoryResponse, MachineError> {
        let mut client = self.client.clone();
        let request = v1::KeepMemoryRequest { migration_id: migration.0 };
        self.call("KeepMemory", CHANGE_TIMEOUT, client.keep_memory(request)).await
    }

    /// What the machine has done so far.
    pub async fn stats(&self) -> Result<v1::MachineStats, MachineError> {
        let mut client = self.client.clone();
        self.call("Stats", STATUS_TIMEOUT, client.stats(v1::MachineStatsRequest {})).await
    }

    /// Has the guest agent change something.
    pub async fn change_guest(
        &self,
        request: v1::ChangeGuestRequest,
    ) -> Result<v1::ChangeGuestResponse, MachineError> {
        let mut client = self.client.clone();
        self.call("ChangeGuest", GUEST_TIMEOUT, client.change_guest(request)).await
    }

    /// Begins to write its memory to a volume, or goes on.
    pub async fn save_memory(&self, volume: v1::VolumeAttachment) -> Result<MachineStatus, MachineError> {
        let mut client = self.client.clone();
        let request = v1::SaveMemoryRequest { volume: Some(volume) };
        self.call("SaveMemory", CHANGE_TIMEOUT, client.save_memory(request)).await
    }

    /// Gives that up: the guest goes on.
    pub async fn end_save(&self) -> Result<MachineStatus, MachineError> {
        let mut client = self.client.clone();
        self.call("EndSave", CHANGE_TIMEOUT, client.end_save(v1::MachineChangeRequest {})).await
    }

    /// Lets the guest go on with the memory that it was started from.
    pub async fn use_memory(&self) -> Result<MachineStatus, MachineError> {
        let mut client = self.client.clone();
        self.call("UseMemory", CHANGE_TIMEOUT, client.use_memory(v1::MachineChangeRequest {})).await
    }

    /// Takes snapshots of all disks at one instant.
    pub async fn snapshot_disks(
        &self,
        request: v1::SnapshotDisksRequest,
    ) -> Result<v1::SnapshotDisksResponse, MachineError> {
        let mut client = self.client.clone();
        self.call("SnapshotDisks", SNAPSHOT_TIMEOUT, client.snapshot_disks(request)).await
    }

    /// Serial output from byte `offset` on.
    pub async fn console_read(&self, offset: u64) -> Result<v1::ConsoleReadResponse, MachineError> {
        let mut client = self.client.clone();
        self.call("ConsoleRead", STATUS_TIMEOUT, client.console_read(v1::ConsoleReadRequest { offset })).await
    }

    /// Types into the serial console; the offset of the first byte that is still to be typed.
    pub async fn console_type(&self, request: v1::MachineTypeRequest) -> Result<u64, MachineError> {
        let mut client = self.client.clone();
        let typed = self.call("ConsoleType", STATUS_TIMEOUT, client.console_type(request)).await?;
        Ok(typed.next_offset)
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
            Err(_) => Err(MachineError::NoAnswer { key, call, cause: format!("nothing within {limit:?}") }),
        }
    }
}

fn connect(socket: Arc<PathBuf>) -> MachineClient<Channel> {
    let connector = tower::service_fn(move |_| {
        let socket = socket.clone();
        async move { UnixStream::connect(socket.as_path()).await.map(TokioIo::new) }
    });
    // The name is never resolved: the connector knows where to go.
    let channel = Endpoint::from_static("http://machine").connect_with_connector_lazy(connector);
    MachineClient::new(channel).max_decoding_message_size(proto::limits::GRPC_MESSAGE_BYTES_MAX)
}

/// A volume has no power button, and processes of the first release that are asked to press one end without a flush.
fn stop_request(subject: Subject, mode: StopMode) -> v1::MachineStopRequest {
    v1::MachineStopRequest {
        force: mode == StopMode::Kill,
        power_button: mode == StopMode::Shutdown && matches!(subject, Subject::Vm(_)),
        ..v1::MachineStopRequest::default()
    }
}

fn classify(key: ProcessKey, call: &'static str, status: &Status) -> MachineError {
    let cause = status.message().to_owned();
    match status.code() {
        Code::FailedPrecondition
        | Code::InvalidArgument
        | Code::Aborted
        | Code::NotFound
        | Code::ResourceExhausted => MachineError::Refused { key, call, cause },
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown => {
            MachineError::NoAnswer { key, call, cause }
        }
        Code::Unimplemented => MachineError::TooOld { call },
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
            // Else five starts that fail within ten seconds are the last ones.
            ("Unit", "StartLimitIntervalSec=0"),
            ("Service", "Restart=always"),
            ("Service", "RestartSec=1"),
            // Where VMs are in its control group, they take the memory.
            ("Service", "OOMPolicy=continue"),
        ] {
            assert!(lines.contains(&expected), "{expected:?} is not in the unit");
        }
    }
}
