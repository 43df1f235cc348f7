//! Carries a control connection through a third host while the direct path is broken.
//!
//! A host that reaches a majority but not the leader thus keeps its lease and its Raft log. TLS stays end to end, so
//! to Raft and the leases a relay is only a slower network.

use bytes::Bytes;
use futures::future::{Either, select};
use futures::stream::{self, BoxStream, FuturesUnordered};
use futures::{FutureExt as _, Stream, StreamExt as _, TryStreamExt as _};
use proto::HostId;
use proto::v1::{RaftMessage, raft_service_client::RaftServiceClient};
use std::io;
use std::pin::pin;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWriteExt as _, DuplexStream};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_util::io::{ReaderStream, StreamReader};
use tonic::transport::Channel;
use tonic::{Status, Streaming};

/// Timeout for a TCP connection: long enough for a loaded host, and short enough that a dead one causes little delay.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Time for which only the direct path is tried.
const HEAD_START: Duration = Duration::from_millis(200);

/// Interval at which a relayed connection checks whether the direct path works again.
const DIRECT_RETRY: Duration = Duration::from_secs(10);

const BUFFER_BYTES: usize = 32 << 10;

/// A direct or relayed connection.
type Connection = tokio_util::either::Either<TcpStream, DuplexStream>;

async fn direct(address: &str) -> io::Result<TcpStream> {
    let stream = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Connects to `host` at `address`, or else through the first of `relays` that reaches it.
pub async fn connect(
    host: HostId,
    address: &str,
    relays: impl FnOnce() -> Vec<(HostId, RaftServiceClient<Channel>)>,
) -> io::Result<Connection> {
    let relayed = async {
        sleep(HEAD_START).await;
        let attempts = relays().into_iter().map(|(relay, client)| async move {
            open(client, host, address.to_owned()).await.map(|connection| (relay, connection))
        });
        let mut attempts: FuturesUnordered<_> = attempts.collect();
        loop {
            if let Ok((relay, connection)) = attempts.next().await? {
                tracing::warn!(%host, %relay, "the host is unreachable; relaying through another host");
                return Some(connection);
            }
        }
    };
    let relayed = timeout(CONNECT_TIMEOUT, relayed).map(|result| result.ok().flatten());
    match select(pin!(direct(address)), pin!(relayed)).await {
        Either::Left((Ok(stream), _)) => Ok(Connection::Left(stream)),
        // The path works, but no daemon runs there.
        Either::Left((Err(error), _)) if error.kind() == io::ErrorKind::ConnectionRefused => Err(error),
        Either::Left((Err(error), relayed)) => relayed.await.ok_or(error),
        Either::Right((Some(connection), _)) => Ok(connection),
        Either::Right((None, direct)) => direct.await.map(Connection::Left),
    }
}

async fn open(
    mut relay: RaftServiceClient<Channel>,
    host: HostId,
    address: String,
) -> Result<Connection, Status> {
    let (near, far) = tokio::io::duplex(BUFFER_BYTES);
    let (written, mut received) = tokio::io::split(far);
    let header = RaftMessage { target: host.0, payload: Vec::new() };
    let incoming = relay.relay(stream::iter([header]).chain(messages(written))).await?.into_inner();
    // Ending the connection makes its channel reconnect directly. Control calls are all retried.
    let repaired = async move {
        loop {
            sleep(DIRECT_RETRY).await;
            if direct(&address).await.is_ok() {
                return tracing::info!(%host, "the host is reachable directly again");
            }
        }
    };
    let mut incoming = reader(incoming.take_until(repaired));
    tokio::spawn(async move {
        // Any error ends the connection, which its user sees.
        drop(tokio::io::copy(&mut incoming, &mut received).await);
        drop(received.shutdown().await);
    });
    Ok(Connection::Right(near))
}

/// Relays `incoming` to `address`, and returns the other direction. The connection ends when either side closes it.
pub async fn serve(
    address: &str,
    incoming: Streaming<RaftMessage>,
) -> io::Result<BoxStream<'static, RaftMessage>> {
    let (from_target, mut to_target) = direct(address).await?.into_split();
    let forward = async move { tokio::io::copy(&mut reader(incoming), &mut to_target).await };
    Ok(messages(from_target).take_until(forward).boxed())
}

fn messages(source: impl AsyncRead + Send + 'static) -> impl Stream<Item = RaftMessage> + Send {
    let chunks = ReaderStream::with_capacity(source, BUFFER_BYTES);
    let message = |chunk: io::Result<Bytes>| Some(RaftMessage { target: 0, payload: chunk.ok()?.into() });
    tokio_stream::StreamExt::map_while(chunks, message)
}

fn reader(
    messages: impl Stream<Item = Result<RaftMessage, Status>> + Send + 'static,
) -> impl AsyncRead + Send + Unpin {
    StreamReader::new(Box::pin(
        messages.map_ok(|message| Bytes::from(message.payload)).map_err(io::Error::other),
    ))
}
