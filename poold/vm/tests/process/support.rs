//! Harness for the VM process tests: a single-host block store, a fake pool that accepts every proposal, and the
//! process under test.

use hyper_util::rt::TokioIo;
use proto::v1::machine_client::MachineClient;
use proto::{AttachmentSecret, ByteCount, Epoch, HostId, IsrVersion, MachineVersion, VolumeId, v1};
use std::collections::BTreeMap;
use std::fs::File;
use std::future::Future;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use storage::{
    AttachRefused, Attachment, Authority, BoxFuture, EpochStart, IsrMember, ProposalError, ReplicaOptions,
    ReplicaServer, VolumeProposal, VolumeView,
};
use tokio::net::UnixStream;
use tonic::transport::{Channel, Endpoint};

/// Timeout for test conditions, long enough for an emulated guest on a busy host.
pub const PATIENCE: Duration = Duration::from_secs(90);

pub const VOLUME: VolumeId = VolumeId(20);
/// Volume that holds the memory of a suspended VM.
pub const MEMORY: VolumeId = VolumeId(21);
/// Volume that holds the UEFI variables and the TPM's state of a q35 VM.
pub const FIRMWARE: VolumeId = VolumeId(22);
pub const VM: u64 = 7;
const DISK: ByteCount = ByteCount(8 << 20);
const HOST: HostId = HostId(1);

/// User id of the VM processes when the tests run as root.
pub const UID: u32 = 0x7000_0007;

/// Returns the path of the probe guest, which is built once per test process.
pub fn probe() -> &'static Path {
    static PATH: OnceLock<PathBuf> = OnceLock::new();
    PATH.get_or_init(|| tests::build_probe().expect("the probe guest builds"))
}

/// Size of guest memory in bytes.
pub const MEMORY_BYTES: u64 = 64 << 20;

fn size_of(volume: VolumeId) -> ByteCount {
    if volume == MEMORY { ByteCount(8 * MEMORY_BYTES) } else { DISK }
}

/// A volume's ownership and in-sync set, as the mock pool records them.
struct Ownership {
    epoch: Epoch,
    secret: AttachmentSecret,
    isr_version: IsrVersion,
    isr: Vec<IsrMember>,
    epoch_history: Vec<EpochStart>,
}

/// A fake pool with a disk, a memory volume and a firmware volume.
pub struct Pool {
    ownership: Mutex<BTreeMap<VolumeId, Ownership>>,
}

impl Authority for Pool {
    fn attachment(&self, volume: VolumeId, epoch: Epoch) -> BoxFuture<'_, Result<Attachment, AttachRefused>> {
        Box::pin(async move {
            let volumes = self.ownership.lock().unwrap();
            let own = volumes.get(&volume).ok_or(AttachRefused::UnknownVolume)?;
            if epoch != own.epoch {
                return Err(AttachRefused::StaleEpoch { current: own.epoch });
            }
            let history = storage::ReplicaHistory::Blank;
            Ok(Attachment {
                epoch: own.epoch,
                secret: own.secret.clone(),
                size: size_of(volume),
                history,
                is_read_once: false,
            })
        })
    }

    fn propose(&self, proposal: VolumeProposal) -> BoxFuture<'_, Result<VolumeView, ProposalError>> {
        Box::pin(async move {
            let mut volumes = self.ownership.lock().unwrap();
            let (volume, _) = proposal.of();
            let own = volumes.get_mut(&volume).expect("replicas know these volumes only");
            match proposal {
                VolumeProposal::RecordStart { epoch, start, .. } => {
                    if epoch != own.epoch {
                        return Err(ProposalError::Fenced { current: own.epoch });
                    }
                    let entry = own.epoch_history.iter_mut().find(|entry| entry.epoch == epoch);
                    entry.expect("each epoch is in the history").start = Some(start);
                }
                VolumeProposal::RemoveFromIsr { .. } | VolumeProposal::AddToIsr { .. } => {
                    let cause = "the volume has one replica".to_owned();
                    return Err(ProposalError::Refused { cause });
                }
            }
            Ok(VolumeView {
                epoch: own.epoch,
                isr_version: own.isr_version,
                isr: own.isr.clone(),
                epoch_history: own.epoch_history.clone(),
            })
        })
    }
}

/// A test host with a block store, on which VM processes are started.
pub struct Host {
    pool: Arc<Pool>,
    server: ReplicaServer,
    // Declared last, so that the temporary directory is deleted after the replica server that uses it is dropped.
    root: tempfile::TempDir,
}

impl Host {
    pub async fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let ownership = |volume| {
            let own = Ownership {
                epoch: Epoch(1),
                secret: AttachmentSecret([1; 32]),
                isr_version: IsrVersion(1),
                isr: Vec::new(),
                epoch_history: vec![EpochStart { epoch: Epoch(1), start: None }],
            };
            (volume, own)
        };
        let ownership = [VOLUME, MEMORY, FIRMWARE].map(ownership).into_iter().collect();
        let pool = Arc::new(Pool { ownership: Mutex::new(ownership) });
        let options = ReplicaOptions {
            dir: root.path().join("store"),
            store: HOST.into(),
            boot_id: "boot".to_owned(),
            capacity: None,
            faults: None,
            threads: storage::default_server_threads(),
        };
        let authority = pool.clone();
        let server = tokio::task::spawn_blocking(move || ReplicaServer::open(options, authority));
        let server = server.await.unwrap().unwrap();
        for own in pool.ownership.lock().unwrap().values_mut() {
            own.isr = vec![IsrMember { store: HOST.into(), incarnation: server.incarnation() }];
        }
        let anywhere = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        std::fs::create_dir(root.path().join("run")).unwrap();
        server.serve(&root.path().join("run/replica.sock"), anywhere).await.unwrap();
        Self { pool, server, root }
    }

    fn replica_dir(&self) -> PathBuf {
        self.root.path().join("run")
    }

    /// Advances all volumes to the next epoch with a new secret, as for a new owner.
    pub fn next_epoch(&self) {
        for own in self.pool.ownership.lock().unwrap().values_mut() {
            own.epoch = own.epoch.next();
            own.secret = AttachmentSecret([own.epoch.0 as u8; 32]);
            let start = EpochStart { epoch: own.epoch, start: None };
            own.epoch_history.push(start);
        }
    }

    /// Returns the current attachment of `VOLUME`, the test VM's disk.
    pub fn attachment(&self) -> v1::VolumeAttachment {
        self.attachment_of(VOLUME)
    }

    /// Returns the current attachment of a volume.
    pub fn attachment_of(&self, volume: VolumeId) -> v1::VolumeAttachment {
        let volumes = self.pool.ownership.lock().unwrap();
        let own = &volumes[&volume];
        let start = |start: &EpochStart| v1::EpochStart {
            epoch: start.epoch.0,
            start_seq: start.start.map_or(0, |sequence| sequence.0),
        };
        v1::VolumeAttachment {
            volume_id: volume.0,
            name: "disk0".to_owned(),
            size_bytes: size_of(volume).0,
            epoch: own.epoch.0,
            isr_version: own.isr_version.0,
            secret: own.secret.0.to_vec(),
            replicas: vec![v1::ReplicaEndpoint {
                host_id: HOST.0,
                address: String::new(),
                isr_incarnation: self.server.incarnation().0,
                certificate_sha256: self.server.certificate_fingerprint().0.to_vec(),
                ..Default::default()
            }],
            epoch_history: own.epoch_history.iter().map(start).collect(),
            min_isr: 1,
            ..v1::VolumeAttachment::default()
        }
    }

    /// Returns the configuration of the probe VM at the given epoch.
    pub fn config(&self, epoch: u64, cmdline: &str) -> v1::MachineConfig {
        v1::MachineConfig {
            vm_id: VM,
            vm_name: "probe".to_owned(),
            host_id: HOST.0,
            host_name: "h1".to_owned(),
            vcpus: 1,
            memory_bytes: MEMORY_BYTES,
            kernel_path: self
                .root
                .path()
                .join(format!("vm-{VM}-e{epoch}"))
                .join("kernel")
                .display()
                .to_string(),
            cmdline: cmdline.to_owned(),
            machine_version: MachineVersion::NEWEST.0,
            volumes: vec![self.attachment()],
            fence_exit_ms: 3_000,
            replica_socket: self.replica_dir().join("replica.sock").display().to_string(),
            epoch,
            migration_ip: Ipv4Addr::LOCALHOST.to_string(),
            // The cloud-init seed differs at each epoch, as if the operator had changed the VM's settings in between.
            seed: Some(v1::MachineSeed {
                instance_id: "probe".to_owned(),
                host_name: format!("probe-{epoch}"),
                ..v1::MachineSeed::default()
            }),
            ..v1::MachineConfig::default()
        }
    }

    /// Returns the configuration of a volume process that serves the disk on a unix socket.
    pub fn service_config(&self, socket: &Path) -> v1::MachineConfig {
        let volume = self.attachment();
        v1::MachineConfig {
            host_id: HOST.0,
            fence_exit_ms: 3_000,
            replica_socket: self.replica_dir().join("replica.sock").display().to_string(),
            epoch: volume.epoch,
            volumes: vec![volume],
            service: Some(v1::VolumeServiceConfig {
                nbd_listen: format!("unix:{}", socket.display()),
                ..Default::default()
            }),
            ..v1::MachineConfig::default()
        }
    }

    /// Returns a path inside this host's temporary directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    /// Starts the real `poold-vm` as a volume process.
    pub async fn spawn_volume(&self, name: &str) -> VmProcess {
        let directory = self.path(name);
        std::fs::create_dir_all(&directory).unwrap();
        let mut command = Command::new(program());
        command.arg("--dir").arg(&directory).arg("--volume");
        VmProcess::begin(command, &directory).await
    }

    /// Starts the real `poold-vm` as a VM process in its own directory.
    pub async fn spawn(&self, name: &str) -> VmProcess {
        self.spawn_with(name, None).await
    }

    /// Creates the directory of a VM process, and returns it with the command that starts the process.
    pub fn command(&self, name: &str) -> (Command, PathBuf) {
        let directory = self.root.path().join(name);
        std::fs::create_dir_all(&directory).unwrap();
        std::fs::copy(probe(), directory.join("kernel")).unwrap();
        let mut command = Command::new(program());
        command.arg("--dir").arg(&directory).arg("--replica-dir").arg(self.replica_dir());
        if nix::unistd::Uid::effective().is_root() {
            command.args(["--uid", &UID.to_string()]);
        }
        (command, directory)
    }

    /// Like `spawn`, optionally passing a retained memory image and its index.
    pub async fn spawn_with(&self, name: &str, kept: Option<[File; 2]>) -> VmProcess {
        skip::require(skip::Need::Kvm);
        let (mut command, directory) = self.command(name);
        if let Some(files) = &kept {
            let [memory, index] = files.each_ref().map(File::as_raw_fd);
            command.args(["--kept-memory-fd", &memory.to_string(), "--kept-index-fd", &index.to_string()]);
            let pass_on = move || {
                for fd in [memory, index] {
                    // SAFETY: `fcntl` takes only integers. The descriptor is open, because the files outlive the spawn.
                    if unsafe { libc::fcntl(fd, libc::F_SETFD, 0) } < 0 {
                        return Err(std::io::Error::last_os_error());
                    }
                }
                Ok(())
            };
            // SAFETY: the closure only calls `fcntl`, which is async-signal-safe.
            unsafe { command.pre_exec(pass_on) };
        }
        VmProcess::begin(command, &directory).await
    }
}

/// Returns the path of `poold-vm` next to the test binaries, which also works if both were copied from another machine.
fn program() -> PathBuf {
    tests::binaries::target_dir().unwrap().join("poold-vm")
}

/// A running `poold-vm` process, killed when dropped.
pub struct VmProcess {
    child: Child,
    log: PathBuf,
    /// Keeps the log readable for a failed test whose directory has been deleted already.
    log_file: File,
    pub client: MachineClient<Channel>,
}

impl VmProcess {
    /// Spawns a VM process, waits for its control socket to appear, and connects to it.
    pub async fn begin(mut command: Command, directory: &Path) -> Self {
        let log = directory.with_extension("log");
        let child = command.stderr(File::create(&log).unwrap()).spawn().unwrap();
        let socket = directory.join("machine.sock");
        let shown = socket.clone();
        until("the control socket", || std::future::ready(shown.exists().then_some(()))).await;
        let connector = tower::service_fn(move |_| {
            let socket = socket.clone();
            async move { UnixStream::connect(socket).await.map(TokioIo::new) }
        });
        let channel =
            Endpoint::from_static("http://machine").connect_with_connector(connector).await.unwrap();
        let client = MachineClient::new(channel).max_decoding_message_size(4 << 20);
        Self { child, log_file: File::open(&log).unwrap(), log, client }
    }

    /// Returns the process's log so far.
    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap()
    }

    /// Kills the process, as if its host had died.
    pub fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Opens one of the process's file descriptors through `/proc`.
    pub fn file(&self, fd: u32) -> File {
        File::options().read(true).write(true).open(format!("/proc/{}/fd/{fd}", self.pid())).unwrap()
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    pub async fn status(&self) -> v1::MachineStatus {
        self.client.clone().status(v1::MachineStatusRequest {}).await.unwrap().into_inner()
    }

    pub async fn extend_lease(&self, ttl: Duration, placement_confirmed: bool) {
        let deadline = boottime() + ttl;
        let deadline_boottime_ns = u64::try_from(deadline.as_nanos()).unwrap();
        let request =
            v1::ExtendLeaseRequest { deadline_boottime_ns, placement_confirmed, ..Default::default() };
        self.client.clone().extend_lease(request).await.unwrap();
    }

    /// Configures the process, grants it a lease and starts it.
    pub async fn boot(&self, config: v1::MachineConfig, ttl: Duration) {
        let mut client = self.client.clone();
        client.configure(config).await.unwrap();
        self.extend_lease(ttl, false).await;
        client.start(v1::MachineStartRequest {}).await.unwrap();
    }

    pub async fn console(&self) -> String {
        let answer = self.client.clone().console_read(v1::ConsoleReadRequest { offset: 0 }).await.unwrap();
        String::from_utf8_lossy(&answer.into_inner().data).into_owned()
    }

    pub async fn beats(&self) -> usize {
        self.console().await.matches("PROBE beat=").count()
    }

    /// Waits for `more` further heartbeats of the probe guest.
    pub async fn wait_beats(&self, more: usize) {
        let wanted = self.beats().await + more;
        until("beats", || async { (self.beats().await >= wanted).then_some(()) }).await;
    }

    pub async fn wait_state(&self, word: &str) -> v1::MachineStatus {
        until(word, || async { Some(self.status().await).filter(|status| status.state == word) }).await
    }

    pub async fn wait_exit(&mut self) -> ExitStatus {
        let child = Mutex::new(&mut self.child);
        until("the end of the process", || {
            std::future::ready(child.lock().unwrap().try_wait().expect("the child is ours"))
        })
        .await
    }
}

impl Drop for VmProcess {
    fn drop(&mut self) {
        // Killing and waiting fail only if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!(
                "{}:\n{}",
                self.log.display(),
                std::io::read_to_string(&self.log_file).unwrap_or_default()
            );
        }
    }
}

/// Returns the current CLOCK_BOOTTIME.
fn boottime() -> Duration {
    nix::time::clock_gettime(nix::time::ClockId::CLOCK_BOOTTIME).unwrap().into()
}

/// Polls `condition` until it returns a value, and panics on timeout.
pub async fn until<T, F: Future<Output = Option<T>>>(what: &str, condition: impl FnMut() -> F) -> T {
    tests::wait::until(PATIENCE, what, condition).await
}
