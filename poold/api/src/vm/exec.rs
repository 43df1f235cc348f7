//! The gRPC service `ExecService`: relays each call to the current host of a container, and keeps no state.
//!
//! The agent knows a session by a hash of its caller and its ID, so no other caller can use it. Only `Start` grants
//! access, so only it needs a certificate or a confirmed login, and it is audited before the command runs.

use super::guest_info::sanitized;
use crate::{agent::Agents, views};
use pool_state::{PoolState, command::VmCommand, state::Vm};
use poold_core::auth::{Principal, require_user};
use poold_core::context::NodeContext;
use poold_core::status::{detailed, rejected};
use prost::Message as _;
use proto::VmId;
use proto::v1::{self, ContainerOutput, exec_call::Request as Call, exec_service_server::ExecService};
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};
use tonic::{Code, Request, Response, Status};

/// Length of a session's ID.
const SESSION_BYTES: RangeInclusive<usize> = 16..=64;

/// Maximum size of a command with its environment. Even with every byte escaped, it fits into one frame for the agent.
const START_BYTES_MAX: usize = 64 << 10;

/// Maximum input of one request, which is the data of one frame.
const INPUT_BYTES_MAX: usize = 256 << 10;

/// How long a call waits for a container that is starting or migrating, and the interval between its attempts.
const RELAY_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// gRPC service `ExecService`.
pub struct ExecApi {
    context: NodeContext,
    agents: Agents,
}

impl ExecApi {
    pub fn new(context: NodeContext, agents: Agents) -> Self {
        Self { context, agents }
    }

    /// Sends a call to the process of a container, wherever it runs now.
    async fn relay(&self, id: VmId, call: Call) -> Result<ContainerOutput, Status> {
        let deadline = Instant::now() + RELAY_TIMEOUT;
        loop {
            let state = self.context.consensus.local();
            let vm = views::found(state.vm(id))?;
            let Some(host) = vm.placement else {
                let Call::Logs(_) = call else { return Err(rejected(&state.without_host(vm))) };
                let kept = self.agents.newest_kept_console(&state, id).await.and_then(|kept| kept.container);
                return Ok(ContainerOutput { ended: true, ..kept.unwrap_or_default() });
            };
            let request =
                v1::AgentExecCall { vm_id: id.0, call: Some(v1::ExecCall { request: Some(call.clone()) }) };
            let status = match self.agents.exec(host, request).await {
                Ok(output) => return Ok(output),
                Err(status) => status,
            };
            let (code, reason) = match status.code() {
                Code::NotFound => (Code::NotFound, "EXEC_ENDED"),
                code @ (Code::FailedPrecondition | Code::ResourceExhausted) => (code, "EXEC_REFUSED"),
                // A connection that breaks when its process exits has one of several codes.
                _ => (Code::Unavailable, "CONTAINER_UNAVAILABLE"),
            };
            if code != Code::Unavailable || Instant::now() >= deadline {
                let object = format!("container {}", vm.name);
                return Err(detailed(
                    code,
                    reason,
                    &object,
                    "",
                    &format!("{object}: {}", sanitized(status.message())),
                ));
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Returns the container of an open session. It needs no quorum, so that an election does not delay a shell.
    fn locate(&self, vm: &str) -> Result<VmId, Status> {
        container(&self.context.consensus.local(), vm)
    }
}

fn container(state: &PoolState, reference: &str) -> Result<VmId, Status> {
    let vm @ Vm { name, .. } = views::found(state.resolve_vm(reference))?;
    if vm.running_spec().container.is_some() {
        return Ok(vm.id);
    }
    let (object, remedy) = (format!("vm {name}"), format!("use SSH, or `poolctl console serial {name}`"));
    Err(detailed(
        Code::FailedPrecondition,
        "NOT_A_CONTAINER",
        &object,
        &remedy,
        &format!("{object} is not a container"),
    ))
}

/// Returns the name by which the agent knows a caller's session.
fn bound(principal: &Principal, session: &str) -> Result<String, Status> {
    check(SESSION_BYTES.contains(&session.len()), "the session ID must have 16 to 64 characters")?;
    Ok(blake3::hash(format!("{principal}\0{session}").as_bytes()).to_string())
}

fn check(is_valid: bool, message: &str) -> Result<(), Status> {
    if is_valid { Ok(()) } else { Err(Status::invalid_argument(message)) }
}

fn check_start(request: &v1::StartExecRequest) -> Result<(), Status> {
    let v1::StartExecRequest {
        command, env, user, workdir, terminal, copy_to, copy_from, folder_path, ..
    } = request;
    check(request.encoded_len() <= START_BYTES_MAX, "the command and its environment exceed 64 KiB")?;
    let mut texts = command.iter().chain(env.values()).chain([user, workdir, copy_to, copy_from]);
    check(texts.all(|text| !text.contains('\0')), "the command must not contain a NUL character")?;
    let is_name = |name: &String| !name.is_empty() && !name.contains(['=', '\0']);
    check(env.keys().all(is_name), "the name of an environment variable is empty or contains `=`")?;
    let kinds = [
        !command.is_empty() || terminal.is_some(),
        !copy_to.is_empty(),
        !copy_from.is_empty(),
        !folder_path.is_empty(),
    ];
    check(
        kinds.iter().filter(|is_set| **is_set).count() <= 1,
        "a session is either a command or a copy in one direction",
    )
}

/// Removes the output that the client has read already, and counts the bytes that it has missed.
fn unread(mut output: ContainerOutput, request: v1::ContainerLogsRequest) -> ContainerOutput {
    // A process that has not reached its agent yet knows no boot.
    if output.boot.is_empty() {
        output.boot.clone_from(&request.boot);
    }
    let offset = if output.boot == request.boot { request.offset } else { 0 };
    let bytes: usize = output.chunks.iter().map(|chunk| chunk.data.len()).sum();
    let start = output.next_offset.saturating_sub(bytes as u64);
    let mut read = offset.saturating_sub(start) as usize;
    output.chunks.retain_mut(|chunk| {
        read -= chunk.data.drain(..read.min(chunk.data.len())).len();
        !chunk.data.is_empty()
    });
    ContainerOutput {
        skipped_bytes: start.saturating_sub(offset),
        next_offset: output.next_offset.max(offset),
        ..output
    }
}

/// Describes a session for the audit log. The environment is left out, since it often holds passwords.
fn audited(request: &v1::StartExecRequest) -> String {
    const BYTES_MAX: usize = 1024;
    let quoted = |word: &String| {
        let is_plain = !word.is_empty() && word.bytes().all(|it| it.is_ascii_graphic() && it != b'"');
        if is_plain { word.clone() } else { format!("{word:?}") }
    };
    let text = match request {
        _ if !request.copy_to.is_empty() => format!("(copy to {})", quoted(&request.copy_to)),
        _ if !request.copy_from.is_empty() => format!("(copy from {})", quoted(&request.copy_from)),
        _ if !request.folder_path.is_empty() => {
            format!("(update the folder {})", quoted(&request.folder_path))
        }
        _ if request.command.is_empty() => "(shell)".to_owned(),
        _ => request.command.iter().map(quoted).collect::<Vec<_>>().join(" "),
    };
    if text.len() <= BYTES_MAX {
        text
    } else {
        format!("{}...", &text[..text.floor_char_boundary(BYTES_MAX - 3)])
    }
}

#[tonic::async_trait]
impl ExecService for ExecApi {
    async fn logs(
        &self,
        request: Request<v1::ContainerLogsRequest>,
    ) -> Result<Response<ContainerOutput>, Status> {
        require_user(&request)?;
        let request = request.into_inner();
        check(
            request.boot.len() <= *SESSION_BYTES.end(),
            "the boot ID is not one that a response has named",
        )?;
        let vm = match request.boot.as_str() {
            "" => container(&*self.context.fresh().await, &request.vm)?,
            _ => self.locate(&request.vm)?,
        };
        let output = self.relay(vm, Call::Logs(request.clone())).await?;
        Ok(Response::new(unread(output, request)))
    }

    async fn start(
        &self,
        request: Request<v1::StartExecRequest>,
    ) -> Result<Response<v1::ExecStarted>, Status> {
        let (principal, mut request) = (require_user(&request)?, request.into_inner());
        request.session = bound(&principal, &request.session)?;
        check_start(&request)?;
        let state = self.context.read().await?;
        let vm = container(&state, &request.vm)?;
        if !request.folder_path.is_empty() {
            request.folder_path = pool_state::spec::normalized_path(&request.folder_path);
            // This also keeps the request from a VM process of 0.4, which would start a shell for it.
            let mut mounts = views::found(state.vm(vm))?.running_spec().mounts();
            let is_copy =
                mounts.any(|mount| mount.path == request.folder_path && !mount.folder_digest.is_empty());
            check(is_copy, "the container has not booted with the copy of a folder at that path")?;
        }
        let command = audited(&request);
        self.context.change(&principal, None, VmCommand::ExecInContainer { vm, command }.into()).await?;
        self.relay(vm, Call::Start(request)).await?;
        Ok(Response::new(v1::ExecStarted {}))
    }

    async fn read(&self, request: Request<v1::ReadExecRequest>) -> Result<Response<ContainerOutput>, Status> {
        let (principal, mut request) = (require_user(&request)?, request.into_inner());
        request.session = bound(&principal, &request.session)?;
        self.relay(self.locate(&request.vm)?, Call::Read(request)).await.map(Response::new)
    }

    async fn write(
        &self,
        request: Request<v1::WriteExecRequest>,
    ) -> Result<Response<v1::ExecWritten>, Status> {
        let (principal, mut request) = (require_user(&request)?, request.into_inner());
        request.session = bound(&principal, &request.session)?;
        check(request.data.len() <= INPUT_BYTES_MAX, "the input of one request exceeds 256 KiB")?;
        let written = self.relay(self.locate(&request.vm)?, Call::Write(request)).await?;
        Ok(Response::new(v1::ExecWritten { next_offset: written.next_offset }))
    }

    async fn close(
        &self,
        request: Request<v1::CloseExecRequest>,
    ) -> Result<Response<v1::ExecClosed>, Status> {
        let (principal, mut request) = (require_user(&request)?, request.into_inner());
        request.session = bound(&principal, &request.session)?;
        self.relay(self.locate(&request.vm)?, Call::Close(request)).await?;
        Ok(Response::new(v1::ExecClosed {}))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_gets_only_unread_output_and_learns_of_a_gap() {
        let chunks = ["ab", "cd"].map(|text| v1::OutputChunk { data: text.into(), stderr: false }).into();
        let kept = ContainerOutput { chunks, next_offset: 14, boot: "new".to_owned(), ..Default::default() };
        for (boot, offset, expected) in [
            ("new", 13, ("d", 0, 14)),
            ("new", 7, ("abcd", 3, 14)),
            ("new", 20, ("", 0, 20)),
            ("old", 20, ("abcd", 10, 14)),
        ] {
            let request = v1::ContainerLogsRequest { boot: boot.to_owned(), offset, ..Default::default() };
            let output = unread(kept.clone(), request);
            let text = String::from_utf8(output.chunks.into_iter().flat_map(|it| it.data).collect()).unwrap();
            assert_eq!((text.as_str(), output.skipped_bytes, output.next_offset), expected);
        }
    }
}
