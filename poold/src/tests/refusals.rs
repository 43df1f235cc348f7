//! Tests that a refused request stays refused when it is repeated.

use crate::test_pool::{TestPool, eventually};
use bytes::Bytes;
use http_body_util::Full;
use pool_state::PoolState;
use poold_api::rpc::refusals::serve;
use poold_core::auth::Principal;
use prost::Message as _;
use proto::v1::host_service_client::HostServiceClient;
use proto::v1::{
    CreateJoinTokenRequest, HostChangeRequest, ListHostsRequest, RequestMeta, RevokeJoinTokenRequest,
};
use std::convert::Infallible;
use std::sync::atomic::{AtomicUsize, Ordering};
use tonic::{Code, Status, body::Body, codegen::http::Request, transport::Channel};

fn meta(id: &str) -> Option<RequestMeta> {
    Some(RequestMeta { request_id: id.to_owned() })
}

/// Returns a request ID as the pool records it. A refusal holds for any content.
fn of_admin(id: &str) -> String {
    format!("{id}{}", pool_state::state::request::binding("admin", &[]))
}

async fn cordon(client: &mut HostServiceClient<Channel>, id: &str, host: &str) -> Result<(), Status> {
    let request = HostChangeRequest { meta: meta(id), host: host.to_owned(), partial: false };
    client.cordon(request).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_refused_for_its_name_is_not_done_when_the_name_means_something() {
    let mut pool = TestPool::new(1).await;
    let mut first = HostServiceClient::new(pool.admin_channel(0).await);
    let refused = cordon(&mut first, "r1", "h2").await.unwrap_err();
    assert_eq!(refused.code(), Code::NotFound);
    assert!(pool.hosts[0].consensus().local().requests.is_refused(&of_admin("r1")));
    pool.grow().await;
    // A late duplicate of the refused request `r1` must be refused by both hosts, although the host `h2` that it names
    // now exists.
    for index in 0..2 {
        let mut client = HostServiceClient::new(pool.admin_channel(index).await);
        let refused = cordon(&mut client, "r1", "h2").await.unwrap_err();
        assert_eq!(refused.code(), Code::FailedPrecondition, "{refused:?}");
        assert!(refused.message().contains("has already been refused"), "{refused:?}");
    }
    let shown = first.list(ListHostsRequest::default()).await.unwrap().into_inner().hosts;
    assert!(shown.iter().all(|host| host.duty != "cordoned"), "{shown:?}");
    cordon(&mut first, "r2", "h2").await.unwrap();
    assert_eq!(pool.hosts[0].consensus().local().requests.refused_len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refusal_in_the_log_leaves_no_second_entry_and_one_without_an_id_none() {
    let pool = TestPool::new(1).await;
    let consensus = pool.hosts[0].consensus().clone();
    let mut client = HostServiceClient::new(pool.admin_channel(0).await);
    // Wait until the host's facts and the user's certificate are recorded in the pool state, so that no such entry
    // changes the revision during the test.
    client.list(ListHostsRequest::default()).await.unwrap();
    let is_at_rest = |state: &PoolState| {
        state.hosts.values().all(|host| host.is_up() && host.shows_ca.is_some())
            && state.users.values().any(|user| user.certificate_ends_ms.is_some())
    };
    eventually("the pool is at rest", async || is_at_rest(&consensus.local())).await;
    let before = consensus.read_linearizable().await.unwrap();
    let revoke = |id| RevokeJoinTokenRequest { meta: meta(id), id: 9_999 };
    client.revoke_join_token(revoke("r1")).await.unwrap_err();
    let after = consensus.read_linearizable().await.unwrap();
    assert!(after.requests.is_refused(&of_admin("r1")));
    assert_eq!(after.revision, before.revision + 1);
    cordon(&mut client, "", "h9").await.unwrap_err();
    let last = consensus.read_linearizable().await.unwrap();
    assert_eq!((last.revision, last.requests.refused_len()), (after.revision, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_done_elsewhere_meanwhile_is_not_refused() {
    let pool = TestPool::new(1).await;
    let mut client = HostServiceClient::new(pool.admin_channel(0).await);
    let request = CreateJoinTokenRequest { meta: meta("r1"), ttl_seconds: 60 };
    client.create_join_token(request.clone()).await.unwrap();
    let served = &AtomicUsize::new(0);
    for (refusals, code) in [(1, Code::Ok), (2, Code::DeadlineExceeded)] {
        served.store(0, Ordering::SeqCst);
        let service = tower::service_fn(move |_: Request<Body>| {
            let refuses = served.fetch_add(1, Ordering::SeqCst) < refusals;
            let status = if refuses { Status::not_found("no such thing") } else { Status::ok("") };
            std::future::ready(Ok::<_, Infallible>(status.into_http::<Body>()))
        });
        let message = request.encode_to_vec();
        let mut content = vec![0];
        content.extend((message.len() as u32).to_be_bytes());
        content.extend(message);
        let asked = Request::post("/pool.v1.HostService/CreateJoinToken")
            .body(Body::new(Full::new(Bytes::from(content))))
            .unwrap();
        let consensus = pool.hosts[0].consensus().clone();
        let answer = serve(service, asked, consensus, Principal::User("admin".to_owned())).await.unwrap();
        let status = Status::from_header_map(answer.headers()).unwrap();
        assert_eq!(status.code(), code, "{status:?}");
        assert_eq!(served.load(Ordering::SeqCst), 2);
    }
}
