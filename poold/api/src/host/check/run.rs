//! The context of one host check, shared by its steps.

use crate::agent::Agents;
use pool_state::state::Host;
use poold_core::{auth::Principal, context::NodeContext};
use poold_host::check::{Grade, RunName, Topic};
use poold_host::images::ImageStore;
use proto::HostId;
use proto::v1::{CheckFinding, HostCheck, check_agent_service_client::CheckAgentServiceClient};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::{sync::mpsc, time::Instant};
use tonic::{Response, Status, transport::Channel};

/// Timeout for a call to a host during a host check; longer than any test that such a call makes the host run.
const CALL_TIMEOUT: Duration = Duration::from_secs(7);

/// The remedy for a failure that is probably a bug.
pub const REPORT_IT: &str = "look for KVM messages in `dmesg`, and attach this report to a bug report";

/// A running check of one host.
pub struct Run {
    pub context: NodeContext,
    pub agents: Agents,
    pub images: ImageStore,
    pub principal: Principal,
    pub name: RunName,
    /// The host that `poolctl host check` is testing.
    pub host: Host,
    /// The members of the pool other than the checked host.
    pub peers: Vec<Host>,
    pub began: Instant,
    pub within: Duration,
    /// Channel that carries the host check's findings to the client. It is unbounded so that a slow client can't delay
    /// the check; there are only a few findings per host and disk.
    pub client: mpsc::UnboundedSender<Result<HostCheck, Status>>,
    pub has_failed: AtomicBool,
}

impl Run {
    /// Streams a partial result of the host check to the client, and records whether any of its findings is a failure.
    pub fn send(&self, part: HostCheck) {
        if part.findings.iter().any(|finding| Grade::Failed.is_of(finding)) {
            self.has_failed.store(true, Ordering::Relaxed);
        }
        // Ignore send errors: the check ends anyway when the client disconnects.
        let _ = self.client.send(Ok(HostCheck { host: self.host.name.clone(), ..part }));
    }

    /// Sends one finding of the host check to the client that requested the check.
    pub fn report(&self, finding: CheckFinding) {
        self.send(HostCheck { findings: vec![finding], ..HostCheck::default() });
    }

    /// Returns the time remaining until the check's deadline.
    pub fn time_left(&self) -> Duration {
        self.within.saturating_sub(self.began.elapsed())
    }

    /// Opens a new connection to a host's check agent. An existing connection may be stuck after sending a large
    /// message over a path whose MTU is too small.
    pub fn agent(&self, host: HostId) -> Result<CheckAgentServiceClient<Channel>, Status> {
        self.context.clients.check_agent(host).map_err(|error| Status::unavailable(error.to_string()))
    }
}

/// Awaits the response to a call, with a timeout.
pub async fn answer<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Status> {
    match tokio::time::timeout(CALL_TIMEOUT, call).await {
        Ok(answer) => answer.map(Response::into_inner),
        Err(_) => Err(Status::deadline_exceeded(format!("no answer within {CALL_TIMEOUT:?}"))),
    }
}

/// Builds the host check finding for a test that `host` could not run, because it didn't answer.
pub fn unanswered(topic: &Topic, host: &Host, status: &Status) -> CheckFinding {
    let name = &host.name;
    let remedy = format!(
        "check that poold is running on host {name}, and check the firewalls and MTU on the path to {}",
        host.address
    );
    topic.finding(Grade::Failed, format!("host {name} does not answer: {}", status.message()), remedy)
}
