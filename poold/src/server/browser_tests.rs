//! Tests of the server as seen by browsers.

use super::connections::CONNECTIONS_MAX;
use crate::test_pool::{SOON, TestPool, by_admin, eventually};
use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::TokioIo;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use pool_state::{command::Govern, state::Role};
use poold_api::rpc::errors::RpcStatus;
use prost::Message as _;
use proto::v1::pool_service_client::PoolServiceClient;
use proto::v1::{ErrorDetail, LoginRequest, Pool, PoolShowRequest};
use rustls::pki_types::{CertificateDer, ServerName, pem::PemObject as _};
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response, Uri};
use tonic::codegen::{Bytes, Service as _};
use tonic::transport::{Channel, Endpoint};

/// Returns a TLS client that trusts only the host's browser certificate, has no client certificate, and offers these
/// ALPN protocols.
fn stranger(pool: &TestPool, offers: &[&str]) -> io::Result<TlsConnector> {
    let pem = std::fs::read(pool.hosts[0].data_dir.join("identity/web-own.pem"))?;
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(&pem).unwrap()).unwrap();
    let provider = pool_http::tls::provider();
    let config = rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let mut config = config.unwrap().with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = offers.iter().map(|protocol| protocol.as_bytes().to_vec()).collect();
    Ok(TlsConnector::from(Arc::new(config)))
}

async fn connect(pool: &TestPool, client: &TlsConnector) -> TlsStream<TcpStream> {
    let address = pool.hosts[0].address;
    client.connect(ServerName::from(address.ip()), TcpStream::connect(address).await.unwrap()).await.unwrap()
}

/// Opens a connection as a browser would.
pub(super) async fn browser(pool: &TestPool) -> io::Result<Channel> {
    let (connector, address) = (stranger(pool, &["h2", "http/1.1"])?, pool.hosts[0].address);
    let connect = tower::service_fn(move |_: Uri| {
        let connector = connector.clone();
        async move {
            let tcp = TcpStream::connect(address).await?;
            let tls = connector.connect(ServerName::from(address.ip()), tcp).await?;
            assert_eq!(tls.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
            Ok::<_, io::Error>(TokioIo::new(tls))
        }
    });
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    endpoint.connect_with_connector(connect).await.map_err(io::Error::other)
}

pub(super) async fn asked(mut channel: Channel, request: Request<Body>) -> Response<Body> {
    std::future::poll_fn(|context| channel.poll_ready(context)).await.unwrap();
    channel.call(request).await.unwrap()
}

/// Builds a gRPC-web request as the web console does.
pub(super) fn call(path: &str, message: &impl prost::Message) -> Request<Body> {
    let message = message.encode_to_vec();
    let length = u32::try_from(message.len()).unwrap().to_be_bytes();
    let frame = [&[0][..], &length, &message].concat();
    let request = Request::post(path)
        .header("content-type", "application/grpc-web+proto")
        .header("user-agent", "Mozilla/5.0 (X11; Linux x86_64)")
        .header("x-grpc-web", "1");
    request.body(Body::new(Full::new(Bytes::from(frame)))).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_browser_is_shown_the_console_and_why_a_call_is_refused() {
    let pool = TestPool::new(1).await;
    eventually("the host has a certificate for browsers", async || browser(&pool).await.is_ok()).await;
    let channel = browser(&pool).await.unwrap();
    let page = asked(channel.clone(), Request::get("/vms/web").body(Body::empty()).unwrap()).await;
    let policy = page.headers()["content-security-policy"].to_str().unwrap();
    assert!(policy.contains(&format!("connect-src 'self' https://{};", pool.hosts[0].address)), "{policy}");
    assert!(page.headers()["content-type"].to_str().unwrap().starts_with("text/html"));
    let refused = asked(channel, call("/pool.v1.PoolService/Show", &PoolShowRequest {})).await;
    assert_eq!(refusal(&refused), (tonic::Code::Unauthenticated, "NO_CERTIFICATE".to_owned()));
}

/// Returns the status code and reason of a refused call.
pub(super) fn refusal(answer: &Response<Body>) -> (tonic::Code, String) {
    let status = Status::from_header_map(answer.headers()).unwrap();
    // The web console's client library accepts only this encoding of error details.
    let rich = RpcStatus::decode(status.details()).unwrap();
    (status.code(), ErrorDetail::decode(&rich.details[0].value[..]).unwrap().reason)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_page_from_elsewhere_can_log_nobody_in() {
    let pool = TestPool::new(1).await;
    let channel = pool.channel(0, None).await;
    for site in ["cross-site", "same-site", "none"] {
        let mut request = call("/pool.v1.SessionService/Login", &LoginRequest::default());
        // Mimic a cross-site HTML form by sending `text/plain`; the gRPC server accepts any content type.
        request.headers_mut().insert("content-type", "text/plain".parse().unwrap());
        request.headers_mut().insert("sec-fetch-site", site.parse().unwrap());
        let refused = asked(channel.clone(), request).await;
        assert_eq!(refusal(&refused), (tonic::Code::PermissionDenied, "ANOTHER_PAGE".to_owned()), "{site}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_of_a_page_is_answered_with_its_status_in_the_body() {
    let pool = TestPool::new(1).await;
    // Authenticate with a client certificate, as `poolctl web` does when it forwards a browser's gRPC-Web call.
    let channel = pool.admin_channel(0).await;
    let answer = asked(channel, call("/pool.v1.PoolService/Show", &PoolShowRequest {})).await;
    let body = answer.into_body().collect().await.unwrap().to_bytes();
    let length = u32::from_be_bytes(body[1..5].try_into().unwrap()) as usize;
    assert_eq!(Pool::decode(&body[5..5 + length]).unwrap().name, "test");
    let trailers = &body[5 + length..];
    assert_eq!(trailers[0], 0x80);
    assert!(String::from_utf8_lossy(&trailers[5..]).contains("grpc-status:0"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_image_comes_in_pieces_also_across_a_restart() {
    let mut pool = TestPool::new(1).await;
    let piece = |offset: u64, content: &'static [u8]| {
        let request = Request::put(format!("/upload/disk-0001?size=10&offset={offset}"));
        request.body(Body::new(Full::new(Bytes::from_static(content)))).unwrap()
    };
    let told = |answer: &Response<Body>| {
        let next = answer.headers().get("upload-offset").map(|next| next.to_str().unwrap().to_owned());
        (answer.status().as_u16(), next.unwrap_or_default())
    };
    let stranger = asked(pool.channel(0, None).await, piece(0, b"begin")).await;
    assert_eq!(told(&stranger), (401, String::new()));
    let begun = asked(pool.admin_channel(0).await, piece(0, b"begin")).await;
    assert_eq!(told(&begun), (204, "5".to_owned()));
    pool.hosts[0].kill().await;
    pool.hosts[0].start().await;
    eventually("the host knows its users again", async || {
        let early = asked(pool.admin_channel(0).await, piece(9, b"!")).await;
        told(&early) == (409, "5".to_owned())
    })
    .await;
    let whole = asked(pool.admin_channel(0).await, piece(5, b"- end")).await;
    assert_eq!(told(&whole), (204, "10".to_owned()));
    assert_eq!(std::fs::read(pool.hosts[0].data_dir.join("uploads/disk-0001/10")).unwrap(), b"begin- end");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_strangers_lock_no_user_out_and_are_closed() {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).unwrap();
    let pool = TestPool::new(1).await;
    eventually("the host has a certificate for browsers", async || browser(&pool).await.is_ok()).await;
    let mut before = PoolServiceClient::new(pool.admin_channel(0).await);
    before.show(PoolShowRequest {}).await.unwrap();
    let client = stranger(&pool, &["h2", "http/1.1"]).unwrap();
    let mut silent = Vec::new();
    for _ in 0..CONNECTIONS_MAX + 10 {
        silent.push(
            tokio::time::timeout(SOON, connect(&pool, &client)).await.expect("the port keeps accepting"),
        );
    }
    PoolServiceClient::new(pool.admin_channel(0).await).show(PoolShowRequest {}).await.unwrap();
    before.show(PoolShowRequest {}).await.unwrap();
    // The newest idle connection was not evicted by later ones, so the server must close it on a timeout. The read
    // result is ignored because the server sends no TLS alert.
    let mut newest = silent.pop().unwrap();
    assert!(tokio::time::timeout(SOON, newest.read_to_end(&mut Vec::new())).await.is_ok());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_of_http_1_gets_health_checks_and_uploads() {
    let pool = TestPool::new(1).await;
    eventually("the host has a certificate for browsers", async || browser(&pool).await.is_ok()).await;
    let (user, secret_hash) = ("admin".to_owned(), *blake3::hash(&[5; 32]).as_bytes());
    let token = Govern::CreateAccessToken {
        user,
        role: Role::Admin,
        secret_hash,
        ttl_ms: 3_600_000,
        restricted: true,
        scope: [].into(),
    };
    pool.hosts[0].consensus().propose(token.into(), by_admin()).await.unwrap();
    let ask = async |offers: &[&str], line: &str, rest: &str| {
        let mut stream = connect(&pool, &stranger(&pool, offers).unwrap()).await;
        let request = format!("{line} HTTP/1.1\r\nhost: h1\r\nconnection: close\r\n{rest}");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut status = [0; 12];
        stream.read_exact(&mut status).await.unwrap();
        String::from_utf8_lossy(&status).into_owned()
    };
    for offers in [&["http/1.1"][..], &[]] {
        eventually("/alive", async || ask(offers, "GET /alive", "\r\n").await == "HTTP/1.1 200").await;
    }
    let (put, body) = ("PUT /upload/disk-0001?size=5&offset=0", "content-length: 5\r\n\r\nwhole");
    assert_eq!(ask(&["http/1.1"], put, body).await, "HTTP/1.1 401");
    let authorised = format!("authorization: Bearer pooltoken-{}\r\n{body}", "05".repeat(32));
    assert_eq!(ask(&["http/1.1"], put, &authorised).await, "HTTP/1.1 204");
}
