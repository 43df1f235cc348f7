//! Converts the calls of `ExecService` to requests for the agent, and checks its responses.

use super::link::{CallError, Presence};
use super::{Container, lock};
use crate::guest_agent::plain;
use guest_protocol::{Chunk, Exec, Refusal, Request, Response, TerminalSize};
use proto::v1::{self, ContainerOutput, exec_call::Request as Call};
use std::time::Duration;
use tokio::time::timeout;
use tonic::{Code, Status};

/// How long a call waits for output, or for a command to read. Its response must be due before the daemon's timeout.
const WAIT_MS: u64 = 4000;

/// Maximum length of a boot's ID.
const BOOT_CHARS_MAX: usize = 64;

impl Container {
    /// Serves one call. The code `UNAVAILABLE` tells the client to repeat it.
    pub async fn serve(&self, call: v1::ExecCall) -> Result<ContainerOutput, Status> {
        let call = call.request.ok_or_else(|| Status::invalid_argument("the call has no request"))?;
        let (is_start, wait_ms) = (matches!(call, Call::Start(_)), WAIT_MS);
        let served = match call {
            Call::Logs(request) => self.logs(request).await,
            Call::Start(request) => self.ask(start(request), Vec::new()).await,
            Call::Read(v1::ReadExecRequest { session, offset, .. }) => {
                self.ask(Request::Read { session, offset, wait_ms }, Vec::new()).await
            }
            Call::Write(v1::WriteExecRequest { session, offset, data, end, resize, .. }) => {
                self.ask(Request::Write { session, offset, end, resize: resize.map(size), wait_ms }, data)
                    .await
            }
            Call::Close(request) => self.ask(Request::Close { session: request.session }, Vec::new()).await,
        };
        served.map_err(|error| {
            let code = match &error {
                // An open session outlasts a pause.
                CallError::Paused | CallError::OutOfSpace if !is_start => Code::Unavailable,
                CallError::Away | CallError::Late | CallError::Refused { reason: Refusal::Starting, .. } => {
                    Code::Unavailable
                }
                CallError::NoSession => Code::NotFound,
                CallError::Refused { reason: Refusal::Exhausted, .. } => Code::ResourceExhausted,
                _ => Code::FailedPrecondition,
            };
            Status::new(code, error.to_string())
        })
    }

    /// Returns the output after the request's offset, and possibly earlier output.
    async fn logs(&self, request: v1::ContainerLogsRequest) -> Result<ContainerOutput, CallError> {
        let v1::ContainerLogsRequest { boot, offset, wait, .. } = request;
        let (limit, presence) = (Duration::from_millis(WAIT_MS), self.link.presence());
        match presence {
            Presence::Away => return Err(CallError::Away),
            Presence::Ended => {}
            // A follower asks the agent, which then retains the output that it has not read.
            Presence::Running if wait => {
                return self.ask(Request::Logs { boot, offset, wait_ms: WAIT_MS }, Vec::new()).await;
            }
            // The output of a hung container matters most, so the copy is returned in any case.
            Presence::Running => drop(timeout(limit, self.fetch_log()).await),
            Presence::Paused | Presence::OutOfSpace if wait && offset >= lock(&self.log).end() => {
                let _ = timeout(limit, self.link.wait_until_open()).await;
                return Ok(ContainerOutput { boot, next_offset: offset, ..Default::default() });
            }
            Presence::Paused | Presence::OutOfSpace => {}
        }
        Ok(self.kept_output())
    }

    /// Calls the agent, and converts its response.
    pub(super) async fn ask(&self, request: Request, data: Vec<u8>) -> Result<ContainerOutput, CallError> {
        let (output, data) = match self.link.call(request, data).await? {
            (Response::Output(output), data) => (output, data),
            (Response::Written { next_offset }, _) => {
                return Ok(ContainerOutput { next_offset, ..Default::default() });
            }
            (Response::Done, _) => return Ok(ContainerOutput::default()),
            _ => return Err(CallError::Invalid),
        };
        let chunks = output.split(&data).filter(|_| output.next_offset >= data.len() as u64);
        let chunk =
            |(chunk, data): (Chunk, &[u8])| v1::OutputChunk { data: data.to_vec(), stderr: chunk.stderr };
        Ok(ContainerOutput {
            chunks: chunks.ok_or(CallError::Invalid)?.into_iter().map(chunk).collect(),
            next_offset: output.next_offset,
            boot: plain(&output.boot, BOOT_CHARS_MAX),
            skipped_bytes: output.skipped_bytes,
            ended: output.ended,
            exit_code: output.exit_code,
        })
    }
}

fn start(request: v1::StartExecRequest) -> Request {
    if !request.folder_path.is_empty() {
        return Request::StartFolder { session: request.session, path: request.folder_path };
    }
    let v1::StartExecRequest { session, command, env, user, workdir, terminal, copy_to, copy_from, .. } =
        request;
    let terminal = terminal.map(size);
    Request::Start { session, exec: Exec { command, env, user, workdir, terminal, copy_to, copy_from } }
}

fn size(size: v1::TerminalSize) -> TerminalSize {
    let [rows, columns] = [size.rows, size.columns].map(|count| u16::try_from(count).unwrap_or(u16::MAX));
    TerminalSize { rows, columns }
}
