//! The gRPC service `CheckService`, which coordinates a host check.

use super::{
    Runs, cleanup, inspection,
    run::Run,
    trial::{self, Kernel},
};
use crate::agent::Agents;
use pool_state::PoolState;
use poold_core::{auth::require_user, clock::milliseconds, context::NodeContext, status};
use poold_host::check::{Grade, Topic};
use poold_host::images::ImageStore;
use proto::limits::api::{CHECK_S_MAX, CHECK_S_MIN};
use proto::v1::{CheckHostRequest, HostCheck, check_host_request, check_service_server::CheckService};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::{sync::mpsc, time::Instant};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Request, Response, Status};

/// Default time budget for the tests of a check; with the cleanup, the total stays under a minute.
const WITHIN_DEFAULT: Duration = Duration::from_secs(50);
const WITHIN: RangeInclusive<Duration> = Duration::from_secs(CHECK_S_MIN)..=Duration::from_secs(CHECK_S_MAX);

/// A host check waits for its cleanup for `1 / CLEANUP_DIVISOR` of its time budget, but at least `CLEANUP_TIME_MIN`.
const CLEANUP_DIVISOR: u32 = 10;
const CLEANUP_TIME_MIN: Duration = Duration::from_secs(5);

/// gRPC service `CheckService`.
pub struct CheckApi {
    context: NodeContext,
    agents: Agents,
    images: ImageStore,
    runs: Runs,
}

impl CheckApi {
    /// Creates the host check's gRPC service. `runs` is shared with [`sweep`](super::sweep).
    #[must_use]
    pub fn new(context: NodeContext, agents: Agents, images: ImageStore, runs: Runs) -> Self {
        Self { context, agents, images, runs }
    }
}

fn within(within_ms: u64) -> Result<Duration, Status> {
    let within = if within_ms == 0 { WITHIN_DEFAULT } else { Duration::from_millis(within_ms) };
    if WITHIN.contains(&within) {
        return Ok(within);
    }
    Err(Status::invalid_argument(format!("the time for a check must be from 5 s to 1 h, not {within:?}")))
}

fn kernel(state: &PoolState, kernel: Option<check_host_request::Kernel>) -> Result<Kernel, Status> {
    Ok(match kernel {
        None => Kernel::OfHost,
        Some(check_host_request::Kernel::KernelImage(name)) => {
            let image = status::found(state.resolve_image(&name))?;
            Kernel::Image { id: image.id, name: image.name.clone() }
        }
        Some(check_host_request::Kernel::KernelFile(data)) => Kernel::File(data),
    })
}

/// Runs the tests until they finish or the client disconnects, and cleans up in both cases.
async fn check(run: Run, kernel: Kernel) {
    let tests = async {
        let summary = inspection::run(&run).await;
        trial::run(&run, kernel, &summary).await;
    };
    tokio::select! {
        () = tests => {}
        () = run.client.closed() => {}
        // If the daemon shuts down, skip the cleanup; the restarted daemon or the leader deletes the temporary VM.
        () = run.context.shutdown.cancelled() => return,
    }
    let limit = CLEANUP_TIME_MIN.max(run.within / CLEANUP_DIVISOR);
    if tokio::time::timeout(limit, cleanup::remove(&run.context, run.name)).await.is_err() {
        let message = format!("the temporary VM and images `{}.*` are not deleted yet", run.name);
        let remedy = "the pool deletes them once their host answers or is declared down";
        run.report(Topic::new("cleanup").finding(Grade::Warning, message, remedy));
    }
    let result = if run.has_failed.load(Ordering::Relaxed) { Grade::Failed } else { Grade::Passed };
    let took_ms = milliseconds(run.began.elapsed());
    run.send(HostCheck { result: result.as_str().to_owned(), took_ms, ..HostCheck::default() });
}

#[tonic::async_trait]
impl CheckService for CheckApi {
    type RunStream = UnboundedReceiverStream<Result<HostCheck, Status>>;

    async fn run(&self, request: Request<CheckHostRequest>) -> Result<Response<Self::RunStream>, Status> {
        let principal = require_user(&request)?;
        let request = request.into_inner();
        let within = within(request.within_ms)?;
        // Accept a stale pool state instead of requiring a quorum: the host check's network tests are most needed when
        // quorum is lost.
        let state = self.context.fresh().await;
        let host = status::found(state.resolve_host(&request.host))?.clone();
        let kernel = kernel(&state, request.kernel)?;
        let Some(registered) = self.runs.begin(self.context.host) else {
            let (object, remedy) = (format!("host {}", host.name), "try again in a minute");
            let message = "too many checks are running";
            return Err(status::detailed(
                Code::ResourceExhausted,
                "TOO_MANY_CHECKS",
                &object,
                remedy,
                message,
            ));
        };
        let (client, parts) = mpsc::unbounded_channel();
        let run = Run {
            context: self.context.clone(),
            agents: self.agents.clone(),
            images: self.images.clone(),
            principal,
            name: registered.name(),
            peers: state.members().filter(|peer| peer.id != host.id).cloned().collect(),
            host,
            began: Instant::now(),
            within,
            client,
            has_failed: AtomicBool::new(false),
        };
        tokio::spawn(async move {
            check(run, kernel).await;
            drop(registered);
        });
        Ok(Response::new(UnboundedReceiverStream::new(parts)))
    }
}
