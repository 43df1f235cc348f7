//! A blocking HTTP/1.1 client for one server, which keeps its connections alive.

use super::endpoint::{Endpoint, tls_error};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Body as _;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use std::error::Error as _;
use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio::sync::Notify;
use tokio::task::JoinSet;

/// Time for which an unused connection is reused. Servers and NAT gateways drop it soon afterwards.
const KEEP_ALIVE: Duration = Duration::from_secs(15);
/// Maximum duration of a request whose data keeps trickling.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3600);
/// Bytes that are read of an error response.
const ERROR_BYTES_MAX: usize = 16 << 10;
/// Threads that encrypt and move data.
const THREADS: usize = 2;

/// Bounds of one request.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub(super) body_bytes: usize,
    /// Time without a byte in either direction.
    pub(super) silence: Duration,
}

pub(super) struct Client {
    /// At most one for each calling thread, with the time of its last use.
    unused: Mutex<Vec<(Instant, Connection)>>,
    runtime: Runtime,
}

struct Connection {
    sender: SendRequest<Full<Bytes>>,
    activity: Arc<Notify>,
    /// Dropping it closes the socket, even during an upload.
    _task: JoinSet<hyper::Result<()>>,
}

impl Client {
    pub(super) fn new() -> io::Result<Self> {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(THREADS).enable_all().build()?;
        Ok(Self { unused: Mutex::default(), runtime })
    }

    /// Sends a request once. Errors that a retry may cure have the kind `Other` or `TimedOut`.
    pub(super) fn send(
        &self,
        to: &Endpoint,
        request: Request<Full<Bytes>>,
        limits: Limits,
    ) -> io::Result<Response<Bytes>> {
        self.unused().retain(|(used, open)| used.elapsed() < KEEP_ALIVE && !open.sender.is_closed());
        let reused = self.unused().pop();
        self.runtime.block_on(async {
            let mut connection = match reused {
                Some((_, connection)) => connection,
                None => connect(to, limits.silence).await?,
            };
            let exchange = exchange(&mut connection.sender, request, limits.body_bytes);
            let response = while_active(&connection.activity, limits.silence, exchange).await?;
            if response.status().is_success() {
                self.unused().push((Instant::now(), connection));
            }
            Ok(response)
        })
    }

    fn unused(&self) -> MutexGuard<'_, Vec<(Instant, Connection)>> {
        self.unused.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn connect(to: &Endpoint, silence: Duration) -> io::Result<Connection> {
    let stream = to.route.connect().await.map_err(|error| {
        let kind = error.source().and_then(|source| source.downcast_ref()).map(io::Error::kind);
        io::Error::new(kind.filter(|kind| *kind == ErrorKind::TimedOut).unwrap_or(ErrorKind::Other), error)
    })?;
    stream.set_nodelay(true)?;
    let activity = Arc::new(Notify::new());
    let stream = Watched { stream, activity: activity.clone() };
    match &to.tls {
        Some(tls) => {
            let handshake = async { tls.connect(stream).await.map_err(tls_error) };
            start(while_active(&activity, silence, handshake).await?, activity).await
        }
        None => start(stream, activity).await,
    }
}

async fn start(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    activity: Arc<Notify>,
) -> io::Result<Connection> {
    let (sender, driver) = handshake(TokioIo::new(stream)).await.map_err(broken)?;
    Ok(Connection { sender, activity, _task: JoinSet::from_iter([driver]) })
}

async fn exchange(
    sender: &mut SendRequest<Full<Bytes>>,
    request: Request<Full<Bytes>>,
    bytes_max: usize,
) -> io::Result<Response<Bytes>> {
    sender.ready().await.map_err(broken)?;
    let (head, mut body) = sender.send_request(request).await.map_err(broken)?.into_parts();
    let bytes_max = if head.status.is_success() { bytes_max } else { ERROR_BYTES_MAX };
    let mut data = Vec::with_capacity(bytes_max.min(body.size_hint().lower() as usize));
    while let Some(frame) = body.frame().await {
        let part = frame.map_err(broken)?.into_data().unwrap_or_default();
        if data.len() + part.len() <= bytes_max {
            data.extend_from_slice(&part);
        } else if head.status.is_success() {
            let cause = format!("the server sent more than the expected {bytes_max} bytes");
            return Err(io::Error::new(ErrorKind::FileTooLarge, cause));
        } else {
            break;
        }
    }
    Ok(Response::from_parts(head, data.into()))
}

fn broken(error: hyper::Error) -> io::Error {
    io::Error::other(format!("the connection failed: {}", error.source().unwrap_or(&error)))
}

/// Runs `work` until it ends or its socket falls silent.
async fn while_active<T>(
    activity: &Notify,
    silence: Duration,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let silent = async { while tokio::time::timeout(silence, activity.notified()).await.is_ok() {} };
    let cause = tokio::select! {
        result = work => return result,
        () = silent => format!("the server did not respond for {silence:?}"),
        () = tokio::time::sleep(REQUEST_TIMEOUT) => format!("the request took more than {REQUEST_TIMEOUT:?}"),
    };
    Err(io::Error::new(ErrorKind::TimedOut, cause))
}

/// A socket that reports its progress, so that a slow transfer is not taken for a dead one.
struct Watched {
    stream: TcpStream,
    activity: Arc<Notify>,
}

impl AsyncRead for Watched {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context, buffer: &mut ReadBuf) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer).map_ok(|()| self.activity.notify_one())
    }
}

impl AsyncWrite for Watched {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context, data: &[u8]) -> Poll<io::Result<usize>> {
        self.as_mut().poll_write_vectored(cx, &[io::IoSlice::new(data)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context,
        data: &[io::IoSlice],
    ) -> Poll<io::Result<usize>> {
        let written = std::task::ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, data));
        self.activity.notify_one();
        Poll::Ready(written)
    }

    /// Otherwise hyper would copy each upload into its own buffer.
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
