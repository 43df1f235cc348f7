//! Tests of the NBD listener with clients that connect, stay, vanish or are rejected.

use super::*;
use bytes::Bytes;
use nbd::NbdClient;
use nix::sys::socket::getsockopt;
use std::sync::Mutex;
use storage::BoxFuture;
use storage::nbd::{ExportError, Extent, Zeroing};
use tokio::sync::Notify;

#[path = "../../../tests/process/nbd.rs"]
mod nbd;

const PATIENCE: Duration = Duration::from_secs(30);

/// An export whose writes complete only when the test signals them. It records the written offsets.
#[derive(Default)]
struct Slow {
    begun: Notify,
    go_on: Notify,
    written: Mutex<Vec<u64>>,
}

impl Export for Slow {
    fn size_bytes(&self) -> u64 {
        1 << 20
    }
    fn read(&self, _: u64, len: u32) -> BoxFuture<'_, Result<Bytes, ExportError>> {
        Box::pin(async move { Ok(vec![0; len as usize].into()) })
    }
    fn write(&self, offset: u64, _: Bytes) -> BoxFuture<'_, Result<(), ExportError>> {
        Box::pin(async move {
            self.begun.notify_one();
            self.go_on.notified().await;
            self.written.lock().unwrap().push(offset);
            Ok(())
        })
    }
    fn flush(&self) -> BoxFuture<'_, Result<(), ExportError>> {
        Box::pin(async { Ok(()) })
    }
    fn trim(&self, _: u64, _: u64) -> BoxFuture<'_, Result<(), ExportError>> {
        Box::pin(async { Ok(()) })
    }
    fn write_zeroes(&self, _: u64, _: u64, _: Zeroing) -> BoxFuture<'_, Result<(), ExportError>> {
        Box::pin(async { Ok(()) })
    }
    fn extents(&self, _: u64, _: u64) -> BoxFuture<'_, Result<Vec<Extent>, ExportError>> {
        Box::pin(async { Ok(Vec::new()) })
    }
}

async fn serve_slowly(listen: &ListenAddress, directory: &Path) -> (Arc<Slow>, Listener) {
    let export = Arc::new(Slow::default());
    let bound = bind(listen, directory).await.unwrap();
    (export.clone(), bound.serve("data".to_owned(), export))
}

#[tokio::test]
async fn what_was_taken_from_a_client_is_done_and_answered_before_the_end() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("nbd.sock");
    let (export, listener) = serve_slowly(&ListenAddress::Unix(path.clone()), root.path()).await;
    let mut client = NbdClient::connect(&path).await;
    client.write(7, 4096, &[1; 4096]).await;
    export.begun.notified().await;
    let end = tokio::spawn(listener.finish(PATIENCE));
    while path.exists() {
        tokio::task::yield_now().await;
    }
    // Send a second write after the shutdown has begun. The server must drop it but still answer the first write.
    client.write(8, 8192, &[2; 4096]).await;
    assert!(!end.is_finished(), "a request is under way");
    export.go_on.notify_one();
    assert_eq!(client.answer().await, Some((0, 7)));
    assert_eq!(client.answer().await, None);
    drop(client);
    tokio::time::timeout(PATIENCE, end).await.unwrap().unwrap();
    assert_eq!(*export.written.lock().unwrap(), [4096]);
}

#[tokio::test]
async fn a_request_that_never_ends_does_not_keep_the_listener() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("nbd.sock");
    let (export, listener) = serve_slowly(&ListenAddress::Unix(path.clone()), root.path()).await;
    let mut client = NbdClient::connect(&path).await;
    client.write(7, 4096, &[1; 4096]).await;
    export.begun.notified().await;
    tokio::time::timeout(PATIENCE, listener.finish(Duration::from_millis(50))).await.unwrap();
    assert_eq!(client.answer().await, None);
}

#[tokio::test]
async fn one_client_too_many_is_sent_away_at_once_and_another_ones_place_is_free_when_it_leaves() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("nbd.sock");
    let (_, listener) = serve_slowly(&ListenAddress::Unix(path.clone()), root.path()).await;
    let mut clients = Vec::new();
    for _ in 0..CONNECTIONS_MAX {
        clients.push(NbdClient::connect(&path).await);
    }
    let knock = async || NbdClient::greet(tokio::net::UnixStream::connect(&path).await.unwrap()).await;
    let refused = tokio::time::timeout(PATIENCE, knock()).await.unwrap();
    assert!(refused.is_none(), "it gets no greeting");
    assert_eq!((listener.connections() as usize, listener.refused()), (CONNECTIONS_MAX, 1));
    clients.pop();
    let admitted = async {
        while knock().await.is_none() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(PATIENCE, admitted).await.unwrap();
}

#[tokio::test]
async fn a_tcp_client_that_vanishes_is_noticed() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (stream, _) = listener.accept().await.unwrap();
    keep_alive(&stream).unwrap();
    assert!(getsockopt(&stream, sockopt::KeepAlive).unwrap());
    let seconds = [
        getsockopt(&stream, sockopt::TcpKeepIdle).unwrap(),
        getsockopt(&stream, sockopt::TcpKeepInterval).unwrap(),
        getsockopt(&stream, sockopt::TcpKeepCount).unwrap(),
    ];
    assert_eq!(seconds, [KEEPALIVE_IDLE_S, KEEPALIVE_INTERVAL_S, KEEPALIVE_PROBES]);
}

#[tokio::test]
async fn a_dead_socket_makes_room_and_a_living_one_or_a_file_does_not() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("nbd.sock");
    let listen = ListenAddress::Unix(path.clone());
    // Leave a stale socket file, as a killed process would.
    drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
    let bound = bind(&listen, root.path()).await.unwrap();
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(fs::read_to_string(root.path().join(SOCKETS_FILE)).unwrap().trim(), path.to_str().unwrap());
    let refused = bind(&listen, root.path()).await.err().unwrap();
    assert!(refused.contains("choose another address"), "{refused}");
    drop(bound);
    assert!(!path.exists(), "the socket goes with its listener");
    fs::write(&path, "precious").unwrap();
    assert!(bind(&listen, root.path()).await.is_err());
    assert_eq!(fs::read_to_string(&path).unwrap(), "precious");
}
