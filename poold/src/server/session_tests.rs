//! Tests of what a password session may and may not do.

use super::browser_tests::{asked, call, refusal};
use crate::test_pool::{SOON, TestPool, by_admin};
use http_body_util::{BodyExt as _, Full};
use pool_state::command::{Govern, Secret, UserCommand};
use pool_state::features;
use pool_state::state::{AccessToken, FOUNDER, Role};
use pool_state::{Command, Outcome, PoolState};
use poold_api::admin::sessions::SessionApi;
use poold_core::auth::{Bearer, Principal};
use poold_core::clock::pool_ms;
use poold_core::config::MemoryProof;
use poold_core::context::NodeContext;
use poold_core::sessions::{pass_of, set_cookie};
use poold_core::status::reason;
use proto::v1::session_service_server::SessionService as _;
use proto::v1::{ContinueRequest, CreateJoinTokenRequest, LogoutRequest, PoolShowRequest};
use std::convert::Infallible;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;
use tonic::codegen::Bytes;
use tonic::codegen::http::{HeaderMap, Request};
use tonic::{Code, Status, body::Body};

async fn change(pool: &TestPool, command: UserCommand) -> Outcome {
    pool.hosts[0].consensus().propose(Command::User(command), by_admin()).await.unwrap().1
}

async fn set_password(pool: &TestPool, hash: &str) {
    let hash = Some(Secret(hash.to_owned()));
    change(pool, UserCommand::SetPassword { name: FOUNDER.to_owned(), hash, keep: None }).await;
}

/// Opens a password session for the initial administrator.
async fn session(pool: &TestPool) -> (Arc<PoolState>, AccessToken) {
    set_password(pool, "$argon2id$").await;
    let login = UserCommand::OpenSession { name: FOUNDER.to_owned(), nonce: [7; 32], step: None };
    let outcome = change(pool, login).await;
    let Outcome::Token(id) = outcome else { panic!("{outcome:?}") };
    let state = pool.hosts[0].consensus().read_linearizable().await.unwrap();
    let session = state.access_tokens.get(&id).unwrap().clone();
    (state, session)
}

/// Returns the session service of the first host.
fn service(pool: &TestPool) -> SessionApi {
    let host = &pool.hosts[0];
    let consensus = host.consensus().clone();
    SessionApi::new(NodeContext {
        host: host.id,
        data_dir: host.data_dir.clone(),
        address: host.address,
        storage_address: None,
        migration_address: None,
        migration_ports: None,
        replica_threads: std::num::NonZero::<u8>::MIN,
        vm_memory_bytes: 1 << 30,
        feature_level: features::NEWEST,
        memory_proof: MemoryProof::default(),
        proxy: pool_http::proxy::ProxySettings::default(),
        witness: false,
        event_command: Vec::new(),
        guest_dir: None,
        qemu: poold_core::config::QemuSettings::default(),
        clients: consensus.clients(),
        consensus,
        transfer_sessions: poold_core::transfer_sessions::TransferSessions::default(),
        progress: poold_core::progress::ProgressBook::default(),
        shutdown: CancellationToken::new(),
    })
}

/// Returns the cookie that a session's browser sends with each request.
fn cookie_of(state: &PoolState, session: &AccessToken) -> String {
    set_cookie(state, session, &HeaderMap::new()).split(';').next().unwrap().to_owned()
}

fn by_browser(cookie: &str, mut request: Request<Body>) -> Request<Body> {
    request.headers_mut().insert("cookie", cookie.parse().unwrap());
    request.headers_mut().insert("sec-fetch-site", "same-origin".parse().unwrap());
    request
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_login_with_a_password_makes_nothing_that_outlasts_it() {
    let pool = TestPool::new(1).await;
    let (state, session) = session(&pool).await;
    let cookie = cookie_of(&state, &session);
    let channel = pool.channel(0, None).await;
    let join_token = CreateJoinTokenRequest { meta: None, ttl_seconds: 3600 };
    for path in [
        "/pool.v1.HostService/CreateJoinToken",
        "/pool.v1.HostService/Rekey",
        "/pool.v1.PoolService/Backup",
        "/pool.v1.UserService/Create",
        "/pool.v1.UserService/CreateToken",
        "/pool.v1.UserService/Rotate",
        "/pool.v1.UserService/SetRole",
        "/pool.v1.VolumeService/ServeNbd",
    ] {
        let refused = asked(channel.clone(), by_browser(&cookie, call(path, &join_token))).await;
        assert_eq!(refusal(&refused), (Code::PermissionDenied, "CERTIFICATE_NEEDED".to_owned()), "{path}");
    }
    let show = call("/pool.v1.PoolService/Show", &PoolShowRequest {});
    let shown = asked(channel, by_browser(&cookie, show)).await;
    assert!(Status::from_header_map(shown.headers()).is_none(), "the session counts");
    // Use a client certificate, as `poolctl web` does when it forwards the call.
    let made =
        asked(pool.admin_channel(0).await, call("/pool.v1.HostService/CreateJoinToken", &join_token)).await;
    assert!(Status::from_header_map(made.headers()).is_none());
    assert_eq!(pool.hosts[0].consensus().local().tokens.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_that_still_is_sent_ends_with_the_session() {
    let pool = TestPool::new(1).await;
    let (state, session) = session(&pool).await;
    let cookie = cookie_of(&state, &session);
    let channel = pool.channel(0, None).await;
    // Build an upload request whose body never ends.
    let never = std::future::pending::<Option<Result<HeaderMap, Infallible>>>();
    let piece = Body::new(Full::new(Bytes::from_static(b"begin")).with_trailers(never));
    let piece = Request::put("/upload/disk-0001?size=10&offset=0").body(piece).unwrap();
    let mut sent = Box::pin(asked(channel.clone(), by_browser(&cookie, piece)));
    let show = by_browser(&cookie, call("/pool.v1.PoolService/Show", &PoolShowRequest {}));
    // Complete a second request on the same connection. Requests are ordered, so the upload has been admitted by then.
    tokio::select! {
        biased;
        answer = &mut sent => panic!("{answer:?}"),
        _ = asked(channel, show) => {}
    }
    let logout = Command::Govern(Govern::DeleteAccessToken { token: session.id });
    pool.hosts[0].consensus().propose(logout, by_admin()).await.unwrap();
    let answer = tokio::time::timeout(SOON, sent).await.unwrap();
    assert_eq!(answer.status(), 423, "it broke off");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_login_with_a_password_that_was_changed_meanwhile_is_refused() {
    let pool = TestPool::new(1).await;
    let service = service(&pool);
    set_password(&pool, "$argon2id$old").await;
    let shown = pool.hosts[0].consensus().local().user(FOUNDER).unwrap().login.unwrap();
    service.open(FOUNDER, &shown, None, &HeaderMap::new()).await.unwrap();
    set_password(&pool, "$argon2id$new").await;
    let refused = service.open(FOUNDER, &shown, None, &HeaderMap::new()).await.unwrap_err();
    assert_eq!(reason(&refused), "LOGIN_FAILED");
    assert!(pool.hosts[0].consensus().local().access_tokens.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pass_opens_one_browser() {
    let pool = TestPool::new(1).await;
    let (state, session) = session(&pool).await;
    let service = service(&pool);
    let (pass, cookie) = (pass_of(&state, &session, pool_ms()), cookie_of(&state, &session));
    let go = async |confirmed, cookie: Option<&str>| {
        let mut request = tonic::Request::new(ContinueRequest { pass: pass.clone(), confirmed });
        request.metadata_mut().insert("sec-fetch-site", "same-origin".parse().unwrap());
        if let Some(cookie) = cookie {
            request.metadata_mut().insert("cookie", cookie.parse().unwrap());
        }
        service.r#continue(request).await.map(|answer| answer.into_inner().is_current)
    };
    assert!(!go(false, None).await.unwrap(), "it is asked first");
    assert!(go(true, None).await.unwrap());
    assert_eq!(reason(&go(true, None).await.unwrap_err()), "PASS_USED");
    assert!(go(true, Some(&cookie)).await.unwrap(), "another tab of the same browser");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_browser_forgets_its_session_also_when_the_pool_cannot_end_it() {
    let mut pool = TestPool::new(1).await;
    let (_, session) = session(&pool).await;
    let service = service(&pool);
    pool.hosts[0].kill().await;
    let mut request = tonic::Request::new(LogoutRequest {});
    let principal = Principal::Token { user: session.user, token: session.id };
    request.extensions_mut().insert(Bearer { principal, role: Role::Admin });
    let refused = service.logout(request).await.unwrap_err();
    let cookie = refused.metadata().get("set-cookie").unwrap().to_str().unwrap();
    assert!(cookie.contains("Max-Age=0"), "{cookie}");
}
