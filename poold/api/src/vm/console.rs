//! The gRPC service `ConsoleService`: forwards serial console and screen requests to the agent of the VM's host.

use super::screen::{self, Viewers};
use crate::agent::{Agents, ScreenStream};
use crate::views;
use futures::{Stream, StreamExt as _};
use pool_state::PoolState;
use poold_core::auth::require_user;
use poold_core::context::NodeContext;
use poold_core::status::rejected;
use proto::{
    HostId, VmId,
    limits::api::TYPED_BYTES_MAX,
    v1::{
        AgentConsoleType, AgentScreen, AgentScreenInput, ConsoleLogResponse, ConsoleTypeRequest,
        ConsoleTypeResponse, MachineScreenRequest, ScreenInputRequest, ScreenInputResponse, ScreenRequest,
        VmRef, console_service_server::ConsoleService,
    },
};
use std::{
    pin::Pin,
    time::{Duration, Instant},
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status};

/// Maximum number of live console output chunks queued for a slow client.
const QUEUED_CHUNKS: usize = 16;

/// Interval between attempts to reach the process of a VM that has just migrated or is restarting.
const REOPEN_INTERVAL: Duration = Duration::from_millis(200);

/// How long a request waits for a migrating or restarting VM to have a process before it fails.
const PROCESS_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum length of a console input session ID in bytes, enough for a UUID in any notation.
const SESSION_BYTES_MAX: usize = 64;

/// Maximum screen input per request in bytes. SPICE also carries the clipboard and USB devices.
const SCREEN_INPUT_BYTES_MAX: usize = 64 << 10;

/// gRPC service `ConsoleService`.
pub struct ConsoleApi {
    context: NodeContext,
    agents: Agents,
    viewers: Viewers,
}

impl ConsoleApi {
    pub fn new(context: NodeContext, agents: Agents) -> Self {
        Self { context, agents, viewers: Viewers::default() }
    }

    /// Sends a request to a VM's process, retrying on the VM's current host. During a migration the process is briefly
    /// unavailable on both hosts.
    async fn ask_process<T, F>(&self, vm: VmId, ask: impl Fn(HostId) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let deadline = Instant::now() + PROCESS_TIMEOUT;
        loop {
            let host = console_host(&self.context.consensus.local(), vm)?;
            match ask(host).await {
                Err(status) if is_retryable(&status) && Instant::now() < deadline => {
                    tokio::time::sleep(REOPEN_INTERVAL).await;
                }
                answer => return answer,
            }
        }
    }
}

impl ConsoleApi {
    /// Returns the console output saved from the VM's last exited process, or `None` if no host that is up has any.
    async fn saved_output(&self, state: &PoolState, vm: VmId) -> Option<ConsoleLogResponse> {
        let newest = self.agents.newest_kept_console(state, vm).await?;
        Some(ConsoleLogResponse { data: newest.data, offset: newest.offset })
    }
}

fn check_input(session: &str, data: &[u8], bytes_max: usize) -> Result<(), Status> {
    if session.is_empty() || session.len() > SESSION_BYTES_MAX || data.len() > bytes_max {
        return Err(Status::invalid_argument(format!(
            "the session ID must have 1 to {SESSION_BYTES_MAX} bytes, and the input at most {bytes_max} bytes"
        )));
    }
    Ok(())
}

/// Returns whether a failed call to a VM's process may succeed when retried.
fn is_retryable(status: &Status) -> bool {
    matches!(status.code(), Code::FailedPrecondition | Code::Unavailable)
}

/// Returns the host that serves a VM's console, which can change with every start and migration.
fn console_host(state: &PoolState, vm: VmId) -> Result<HostId, Status> {
    let vm = views::found(state.vm(vm))?;
    vm.placement.ok_or_else(|| rejected(&state.without_host(vm)))
}

/// Streams live console output, across migrations and restarts, until the VM stops.
async fn follow(
    context: NodeContext,
    agents: Agents,
    vm: VmId,
    sender: mpsc::Sender<Result<ConsoleLogResponse, Status>>,
) {
    loop {
        let Ok(host) = console_host(&context.consensus.local(), vm) else { return };
        if let Ok(mut stream) = agents.console_follow(host, vm).await {
            // Treat a stream error as the end of this VM process's output. The next iteration looks up the VM's current
            // host in the pool state.
            while let Some(Ok(piece)) = stream.next().await {
                let piece = ConsoleLogResponse { data: piece.data, offset: piece.offset };
                if sender.send(Ok(piece)).await.is_err() {
                    return;
                }
            }
        }
        tokio::select! {
            () = tokio::time::sleep(REOPEN_INTERVAL) => {}
            () = sender.closed() => return,
            () = context.shutdown.cancelled() => return,
        }
    }
}

#[tonic::async_trait]
impl ConsoleService for ConsoleApi {
    type ScreenStream = ScreenStream;
    type FollowStream = Pin<Box<dyn Stream<Item = Result<ConsoleLogResponse, Status>> + Send>>;

    async fn log(&self, request: Request<VmRef>) -> Result<Response<ConsoleLogResponse>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        let vm = views::found(state.resolve_vm(&request.get_ref().r#ref))?.id;
        if let Err(stopped) = console_host(&state, vm) {
            return self.saved_output(&state, vm).await.map(Response::new).ok_or(stopped);
        }
        let log = self.ask_process(vm, |host| self.agents.console_log(host, vm)).await?;
        Ok(Response::new(ConsoleLogResponse { data: log.data, offset: log.offset }))
    }

    async fn previous(&self, request: Request<VmRef>) -> Result<Response<ConsoleLogResponse>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        let vm = views::found(state.resolve_vm(&request.get_ref().r#ref))?;
        let none = || {
            let name = &vm.name;
            Status::failed_precondition(format!("no host has output of vm {name} from before its last start"))
        };
        self.saved_output(&state, vm.id).await.map(Response::new).ok_or_else(none)
    }

    async fn follow(&self, request: Request<VmRef>) -> Result<Response<Self::FollowStream>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        let vm = views::found(state.resolve_vm(&request.get_ref().r#ref))?.id;
        console_host(&state, vm)?;
        let (sender, receiver) = mpsc::channel(QUEUED_CHUNKS);
        tokio::spawn(follow(self.context.clone(), self.agents.clone(), vm, sender));
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn r#type(
        &self,
        request: Request<ConsoleTypeRequest>,
    ) -> Result<Response<ConsoleTypeResponse>, Status> {
        require_user(&request)?;
        let ConsoleTypeRequest { r#ref, session, offset, data } = request.into_inner();
        check_input(&session, &data, TYPED_BYTES_MAX)?;
        let state = self.context.consensus.local();
        let vm = views::found(state.resolve_vm(&r#ref))?.id;
        let request = AgentConsoleType { vm_id: vm.0, session, offset, data };
        let next_offset =
            self.ask_process(vm, |host| self.agents.console_type(host, request.clone())).await?;
        Ok(Response::new(ConsoleTypeResponse { next_offset }))
    }

    async fn screen(&self, request: Request<ScreenRequest>) -> Result<Response<ScreenStream>, Status> {
        let principal = require_user(&request)?;
        let state = self.context.fresh().await;
        let vm = views::found(state.resolve_vm(&request.get_ref().r#ref))?;
        screen::check(request.get_ref(), vm)?;
        let ScreenRequest { protocol, viewer, password, .. } = request.into_inner();
        let session = uuid::Uuid::new_v4().to_string();
        let request =
            MachineScreenRequest { session: screen::scoped(&principal, &session), protocol, password };
        let open = &AgentScreen { vm_id: vm.id.0, request: Some(request) };
        let connect = |host| async move { Ok((host, self.agents.screen(host, open.clone()).await?)) };
        let (host, output) = self.ask_process(vm.id, connect).await?;
        let audited = self.viewers.audit(&self.context, &principal, vm.id, &viewer).await?;
        Ok(Response::new(screen::relay(&self.context, (vm.id, host), session, output, audited)))
    }

    async fn screen_input(
        &self,
        request: Request<ScreenInputRequest>,
    ) -> Result<Response<ScreenInputResponse>, Status> {
        let principal = require_user(&request)?;
        let mut request = request.into_inner();
        check_input(&request.session, &request.data, SCREEN_INPUT_BYTES_MAX)?;
        request.session = screen::scoped(&principal, &request.session);
        let state = self.context.consensus.local();
        let vm = views::found(state.resolve_vm(&request.r#ref))?.id;
        let input = AgentScreenInput { vm_id: vm.0, request: Some(request) };
        self.agents.screen_input(console_host(&state, vm)?, input).await.map(Response::new)
    }
}
