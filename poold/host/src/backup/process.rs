//! Starts `poold-backup` and exchanges frames with it.

use crate::supervisor::own_paths;
use backup_protocol::{Event, Failure, FailureKind, Location, Owner, Target, frame};
use pool_state::{PoolState, state::BackupTarget};
use poold_core::{context::NodeContext, status::detailed};
use serde::Serialize;
use std::{io, os::fd::OwnedFd, path::Path, process::Stdio, time::Duration};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{
        UnixStream,
        unix::{OwnedReadHalf, OwnedWriteHalf},
    },
    process::{Child, Command},
};
use tonic::{Code, Status};

const PROGRAM: &str = "poold-backup";
/// Time without progress after which a job's attempt fails.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// Reason code of a request that would write to another pool's target.
pub(super) const NOT_OWNER: &str = "BACKUP_TARGET_NOT_OWNED";

/// Reason code of a request that may succeed later.
pub(super) const UNAVAILABLE: &str = "BACKUP_TARGET_UNAVAILABLE";

/// A backup process, which is killed when this is dropped.
pub(super) struct Process {
    pub(super) input: Input,
    pub(super) events: Events,
    _child: Child,
}

/// Sends requests and answers to the process.
pub(super) struct Input(OwnedWriteHalf);

/// Receives the events of the process.
pub(super) struct Events {
    socket: OwnedReadHalf,
    /// The target, as errors name it.
    object: String,
    timeout: Duration,
}

/// Returns what a backup process needs to know of a target.
#[must_use]
pub fn descriptor(state: &PoolState, target: &BackupTarget) -> Target {
    let id = match (&target.foreign_owner, target.claim) {
        // A recovered pool has the ID of its original, but must not even repair that one's repositories.
        (Some(_), _) => String::new(),
        (None, Some(claim)) => format!("{}/{}", state.settings.pool_id, claim.revision),
        (None, None) => state.settings.pool_id.clone(),
    };
    let pool = Owner { id, name: state.settings.name.clone() };
    Target {
        location: target.location.clone(),
        key: target.key.clone(),
        id: Some(target.uuid.clone()),
        pool,
        bytes_per_s_max: 0,
    }
}

/// Returns the error for a message that does not belong to the request.
#[must_use]
pub fn unexpected_reply() -> Status {
    Status::internal(format!("{PROGRAM} sent an unexpected message; install it in the same version as poold"))
}

impl Process {
    /// Starts a process that must send an event within each `timeout`.
    pub(super) async fn start(
        context: &NodeContext,
        target: &Target,
        timeout: Duration,
    ) -> Result<Self, Status> {
        let object = format!("backup target {}", target.location);
        if let Location::Folder { path } = &target.location
            && Path::new(path).starts_with(&context.data_dir)
        {
            let (cause, remedy) = ("the folder is in a host's data directory", "use another disk or a share");
            return Err(detailed(Code::FailedPrecondition, "BACKUP_REFUSED", &object, remedy, cause));
        }
        let (child, socket) = spawn(context).map_err(|error| {
            let cause = format!("can't start {PROGRAM}: {error}");
            detailed(Code::Aborted, "BACKUP_PROGRAM_MISSING", &object, "install it next to poold", &cause)
        })?;
        let (socket, input) = socket.into_split();
        let mut input = Input(input);
        input.send(target).await;
        Ok(Self { input, events: Events { socket, object, timeout }, _child: child })
    }
}

fn spawn(context: &NodeContext) -> io::Result<(Child, UnixStream)> {
    let mut candidates = own_paths().into_iter().map(|own| own.with_file_name(PROGRAM));
    let program = candidates.rfind(|path| path.is_file()).ok_or(io::ErrorKind::NotFound)?;
    let (here, there) = std::os::unix::net::UnixStream::pair()?;
    here.set_nonblocking(true)?;
    let kept = [
        "SSL_CERT_FILE",
        "SSL_CERT_DIR",
        "RUST_LOG",
        "http_proxy",
        "https_proxy",
        "no_proxy",
        "HTTP_PROXY",
        "HTTPS_PROXY",
        "NO_PROXY",
    ];
    let kept = kept.into_iter().filter_map(|name| Some((name, std::env::var_os(name)?)));
    let mut command = Command::new(program);
    command.env_clear().envs(kept).current_dir("/");
    if let Some(proxy) = context.proxy.proxy.clone().map(String::from) {
        command.env("http_proxy", &proxy).env("https_proxy", &proxy);
    }
    command.envs(proto::Sabotage::chosen().and_then(proto::Sabotage::environment));
    command.envs(context.proxy.no_proxy.iter().map(|hosts| ("no_proxy", hosts)));
    let child = command.stdin(OwnedFd::from(there)).stdout(Stdio::null()).kill_on_drop(true).spawn()?;
    Ok((child, UnixStream::from_std(here)?))
}

impl Input {
    /// Sends a message without data.
    pub(super) async fn send(&mut self, message: &(impl Serialize + Sync)) {
        self.send_with(message, &[]).await;
    }

    /// Sends a frame. A failure closes the socket, and [`Events::next`] then returns the cause.
    pub(super) async fn send_with(&mut self, message: &(impl Serialize + Sync), data: &[bytes::Bytes]) {
        let write = async {
            self.0.write_all(&frame::head(message, data.iter().map(bytes::Bytes::len).sum())?).await?;
            for chunk in data {
                self.0.write_all(chunk).await?;
            }
            io::Result::Ok(())
        };
        if let Err(error) = write.await {
            tracing::warn!(%error, "can't send to {PROGRAM}");
            let _ = self.0.shutdown().await;
        }
    }
}

impl Events {
    /// Returns the next event and its data. `Failed` becomes an error, with code `Aborted` if it may pass.
    pub(super) async fn next(&mut self) -> Result<(Event, Vec<u8>), Status> {
        let unavailable = |cause, remedy: &str| Failure {
            kind: FailureKind::Unavailable,
            cause,
            remedy: remedy.to_owned(),
        };
        let Failure { kind, cause, remedy } = match tokio::time::timeout(self.timeout, self.read()).await {
            Ok(Ok((Event::Failed(failure), _))) => failure,
            Ok(Ok(frame)) => return Ok(frame),
            Ok(Err(error)) => {
                unavailable(format!("{PROGRAM} has exited ({error})"), "see the poold log for the cause")
            }
            Err(_) => unavailable(
                format!("the target has not responded for {} s", self.timeout.as_secs()),
                "check its server and the network",
            ),
        };
        let (code, reason) = match kind {
            FailureKind::Unavailable => (Code::Aborted, UNAVAILABLE),
            FailureKind::NotOwner => (Code::FailedPrecondition, NOT_OWNER),
            FailureKind::NotFound => (Code::NotFound, "BACKUP_NOT_FOUND"),
            FailureKind::Damaged => (Code::DataLoss, "BACKUP_DAMAGED"),
            FailureKind::Refused => (Code::FailedPrecondition, "BACKUP_REFUSED"),
        };
        Err(detailed(code, reason, &self.object, &remedy, &cause))
    }

    async fn read(&mut self) -> io::Result<(Event, Vec<u8>)> {
        let mut lengths = [0; frame::LENGTHS_BYTES];
        self.socket.read_exact(&mut lengths).await?;
        let (mut json, mut data) = frame::buffers(lengths)?;
        self.socket.read_exact(&mut json).await?;
        self.socket.read_exact(&mut data).await?;
        Ok((serde_json::from_slice(&json)?, data))
    }
}
