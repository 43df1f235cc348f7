//! The gRPC service `DryRunService`: runs the real handlers of calls against a [draft](poold_core::dry_run) of the state.

use crate::access::{AccessLayer, Guarded};
use crate::raw_decoder;
use bytes::BufMut as _;
use http_body_util::Full;
use pool_state::consequences::{self, Consequence, Effect};
use poold_core::{auth::require_user, consensus::Consensus, dry_run, scope, status};
use proto::v1::{self, dry_run_service_server::DryRunService};
use tonic::codegen::http;
use tonic::{Code, Request, Response, Status, body::Body, service::Routes};
use tower::{Layer as _, ServiceExt as _};

/// Maximum number of calls in a request, each of which costs as much as applying an entry.
const CALLS_MAX: usize = 1000;

/// Maximum number of consequences in a response, which keeps it below gRPC's message limit.
const CONSEQUENCES_MAX: usize = 10_000;

pub struct DryRunApi {
    consensus: Consensus,
    /// All other services. Each call passes the access layer, as if the client had made it directly.
    services: Guarded<Routes>,
}

impl DryRunApi {
    #[must_use]
    pub fn new(consensus: Consensus, services: Routes) -> Self {
        Self { services: AccessLayer::new(consensus.clone()).layer(services), consensus }
    }

    /// Makes one call with the credentials in `head`, and discards its response.
    async fn call(&self, head: &http::request::Parts, call: &v1::DryRunCall) -> Result<(), Status> {
        // A gRPC message begins with a compression flag and its length.
        let mut frame = vec![0];
        frame.put_u32(call.request.len() as u32);
        frame.extend(&call.request);
        let mut request = http::Request::from_parts(head.clone(), Body::new(Full::from(frame)));
        *request.uri_mut() =
            format!("/pool.v1.{}", call.method).parse().map_err(|_| unsupported(&call.method))?;
        let Ok(response) = self.services.clone().oneshot(request).await;
        let (head, body) = response.into_parts();
        raw_decoder::messages(&head, body)?.message().await.map(drop)
    }
}

fn invalid(cause: &str, remedy: &str) -> Status {
    status::detailed(Code::InvalidArgument, "BAD_DRY_RUN", "the dry run", remedy, cause)
}

fn unsupported(method: &str) -> Status {
    invalid(
        &format!("the method `{method:.64}` has no dry run"),
        "only calls that delete, replace or set something have one",
    )
}

#[tonic::async_trait]
impl DryRunService for DryRunApi {
    async fn run(&self, request: Request<v1::DryRunRequest>) -> Result<Response<v1::DryRun>, Status> {
        require_user(&request)?;
        let (metadata, extensions, v1::DryRunRequest { calls }) = request.into_parts();
        if calls.len() > CALLS_MAX {
            return Err(invalid(&format!("it has more than {CALLS_MAX} calls"), "send fewer at a time"));
        }
        if let Some(call) = calls.iter().find(|call| !proto::has_dry_run(&call.method)) {
            return Err(unsupported(&call.method));
        }
        let (mut head, ()) = http::Request::new(()).into_parts();
        (head.method, head.headers, head.extensions) =
            (http::Method::POST, metadata.into_headers(), extensions);

        self.consensus.read_linearizable().await?;
        let before = self.consensus.unfiltered();
        let try_all = async {
            let mut refusals = Vec::new();
            for (position, call) in (0..).zip(&calls) {
                if let Err(refusal) = self.call(&head, call).await {
                    let (code, message) = (refusal.code() as u32, refusal.message().to_owned());
                    refusals.push(v1::DryRunRefusal {
                        call: position,
                        code,
                        message,
                        detail: Some(status::detail(&refusal)),
                    });
                }
                dry_run::finish_stops(&before);
                tokio::task::yield_now().await;
            }
            refusals
        };
        let (refusals, draft) = dry_run::within(before.clone(), try_all).await;

        // The comparison reads every VM, which must not delay Raft on the runtime's workers.
        let (before, after) = (scope::visible(before), scope::visible(draft.state));
        let compared = tokio::task::spawn_blocking(move || consequences::between(&before, &after));
        let mut found = compared.await.map_err(|panic| Status::internal(panic.to_string()))?;
        let notes = draft.notes.into_iter();
        found.extend(notes.map(|(object, text)| Consequence { effect: Effect::Warning, object, text }));
        let message = |Consequence { effect, object, text }| v1::Consequence {
            object,
            effect: effect.as_str().to_owned(),
            text,
        };
        let consequences = found.into_iter().take(CONSEQUENCES_MAX).map(message).collect();
        Ok(Response::new(v1::DryRun { consequences, refusals }))
    }
}
