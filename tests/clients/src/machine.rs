//! Direct client for a VM process's `Machine` service. Checkers use it to be independent of the daemon, which may be
//! dead or wrong.

use anyhow::{Context, Result};
use hyper_util::rt::TokioIo;
use proto::v1::machine_client::MachineClient;
use proto::v1::{ConsoleReadRequest, MachineStatus, MachineStatusRequest};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tests::VmProcess;
use tests::guest::probe::Summary;
use tests::wait::{PATIENCE, wait_until};
use tokio::net::UnixStream;
use tokio::runtime::Runtime;
use tonic::transport::{Channel, Endpoint, Uri};

/// Timeout for a VM process's reply. A process suspended by a signal never replies; the caller then retries later.
const ANSWER_DEADLINE: Duration = Duration::from_millis(500);

/// A blocking connection to one VM process.
#[derive(Debug)]
pub struct Machine {
    runtime: Runtime,
    client: MachineClient<Channel>,
}

/// A chunk of serial console output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsolePiece {
    /// Offset of `data` in the console's total output.
    pub offset: u64,
    /// Console output starting at `offset`.
    pub data: Vec<u8>,
}

impl Machine {
    /// Connects to the VM process whose directory is `dir`, e.g. `DIR/vms/vm-17-e3`.
    ///
    /// # Errors
    /// Fails if no process listens on the socket.
    pub fn connect(dir: &Path) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let socket: PathBuf = dir.join("machine.sock");
        let shown = socket.display().to_string();
        let connector = tower::service_fn(move |_: Uri| {
            let socket = socket.clone();
            async move { UnixStream::connect(socket).await.map(TokioIo::new) }
        });
        // The host name in the URI is unused, because the connector opens the Unix socket.
        let endpoint = Endpoint::from_static("http://machine").timeout(ANSWER_DEADLINE);
        let channel = runtime
            .block_on(async {
                tokio::time::timeout(ANSWER_DEADLINE, endpoint.connect_with_connector(connector)).await
            })
            .with_context(|| format!("{shown} did not answer"))?
            .with_context(|| format!("connect to {shown}"))?;
        Ok(Self { runtime, client: MachineClient::new(channel) })
    }

    /// Returns the status that the VM process reports.
    ///
    /// # Errors
    /// Fails if the process does not reply in time.
    pub fn status(&mut self) -> Result<MachineStatus> {
        Ok(self.runtime.block_on(self.client.status(MachineStatusRequest {}))?.into_inner())
    }

    /// Reads console output from byte `offset`, or from the oldest retained byte if that is later.
    ///
    /// # Errors
    /// Fails if the process does not reply in time.
    pub fn console(&mut self, offset: u64) -> Result<ConsolePiece> {
        let answer =
            self.runtime.block_on(self.client.console_read(ConsoleReadRequest { offset }))?.into_inner();
        Ok(ConsolePiece { offset: answer.offset, data: answer.data })
    }
}

/// Connects to the VM process, retrying in case it is starved of CPU time.
///
/// # Errors
/// Fails if the process does not reply.
pub fn connect(process: &VmProcess) -> Result<Machine> {
    wait_until(PATIENCE, "the process of the VM answers", || Machine::connect(&process.dir).map(Some))
}

/// Summarizes the probe guest's console output, bypassing the daemon. Retries like [`connect`].
///
/// # Errors
/// Fails if the process does not reply.
pub fn probe(process: &VmProcess) -> Result<Summary> {
    let piece = wait_until(PATIENCE, "the process of the VM answers", || {
        Machine::connect(&process.dir)?.console(0).map(Some)
    })?;
    Ok(Summary::of_console(&String::from_utf8_lossy(&piece.data)))
}
