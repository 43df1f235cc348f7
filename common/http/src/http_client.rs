//! Single HTTP requests to a server that an administrator has configured, such as a webhook or an identity provider.
//!
//! Redirects are not followed, so credentials reach only that server. No error has a URL's path or query, which may be secret.

use crate::dial::DialError;
use crate::proxy::{self, ProxyError, ProxySettings};
use crate::route::Route;
use crate::tls::{Tls, TlsError};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::header::{HOST, HeaderValue, PROXY_AUTHORIZATION, USER_AGENT};
use hyper::{Request, Response, client::conn::http1};
use hyper_util::rt::TokioIo;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinSet;
use url::{Position, Url};

/// Time for a whole request, from the DNS query to the end of the response.
pub const TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum size of a response's body, which is held in memory.
const BODY_BYTES_MAX: usize = 1 << 20;

/// Failure to get a response.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    #[error("the address is not a valid http or https URL")]
    Url,
    #[error(transparent)]
    Proxy(#[from] ProxyError),
    #[error(transparent)]
    Dial(#[from] DialError),
    #[error("{0}; {remedy}", remedy = .0.remedy())]
    Tls(#[from] TlsError),
    #[error("the connection failed: {0}")]
    Broken(#[from] hyper::Error),
    #[error("the server did not respond within {TIMEOUT:?}")]
    Timeout,
    #[error("the server's response has more than {BODY_BYTES_MAX} bytes")]
    TooLarge,
}

/// Sends a request with an absolute URL, and returns the response whatever its status. The CAs in `ca_pem` are trusted
/// in addition to this host's.
pub async fn send(
    proxy: &ProxySettings,
    ca_pem: &str,
    mut request: Request<Vec<u8>>,
) -> Result<Response<Vec<u8>>, ClientError> {
    let url = Url::parse(&request.uri().to_string()).ok();
    let url = url.filter(|url| matches!(url.scheme(), "http" | "https")).ok_or(ClientError::Url)?;
    let route = Route::new(&url, &proxy.proxies()?);
    let value = |text: &str| HeaderValue::from_str(text).map_err(|_| ClientError::Url);
    let headers = request.headers_mut();
    headers.insert(HOST, value(&url[Position::BeforeHost..Position::AfterPort])?);
    headers.insert(USER_AGENT, value(proxy::USER_AGENT)?);
    if let Some(authorization) = route.forwarding_proxy().and_then(proxy::Proxy::authorization) {
        headers.insert(PROXY_AUTHORIZATION, value(&authorization)?);
    }
    if route.forwarding_proxy().is_none() {
        *request.uri_mut() =
            url[Position::BeforePath..Position::AfterQuery].parse().map_err(|_| ClientError::Url)?;
    }
    let attempt = async {
        let stream = route.connect().await?;
        if url.scheme() == "http" {
            return exchange(stream, request).await;
        }
        exchange(Tls::new(&url, ca_pem)?.connect(stream).await?, request).await
    };
    tokio::time::timeout(TIMEOUT, Box::pin(attempt)).await.map_err(|_| ClientError::Timeout)?
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: Request<Vec<u8>>,
) -> Result<Response<Vec<u8>>, ClientError> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    // Dropping the set closes the socket.
    let _connection = JoinSet::from_iter([connection]);
    let (head, mut body) = sender.send_request(request.map(Full::<Bytes>::from)).await?.into_parts();
    let mut data = Vec::new();
    while let Some(frame) = body.frame().await {
        data.extend_from_slice(&frame?.into_data().unwrap_or_default());
        if data.len() > BODY_BYTES_MAX {
            return Err(ClientError::TooLarge);
        }
    }
    Ok(Response::from_parts(head, data))
}
