use super::*;
use crate::frames::{Frame, FrameReader, FrameWriter};
use crate::hashed::HashedBlocks;
use crate::log::disk::is_aligned;
use crate::wire::{DATA_BYTES_MAX, Request};
use bytes::Bytes;
use rustls::server::ClientHello;
use sockets::StreamReader;
use std::time::Instant;
use types::limits::BLOCK_BYTES;
use types::{BlockIndex, Sequence, VolumeId};

/// Size of the test's first write on a new connection; it exceeds QUIC's default initial congestion window of ten
/// packets.
const FIRST_BYTES: usize = 64 << 10;

/// QUIC's default maximum acknowledgement delay.
const ACK_DELAY_DEFAULT: Duration = Duration::from_millis(25);

#[derive(Debug)]
struct One(Arc<CertifiedKey>);

impl ResolvesServerCert for One {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.clone())
    }
}

fn server() -> (Endpoint, ServerIdentity) {
    let dir = tempfile::tempdir().unwrap();
    let identity = ServerIdentity::load(dir.path()).unwrap();
    let certificates = Arc::new(One(identity.certified().unwrap()));
    let socket = server_sockets(([127, 0, 0, 1], 0).into(), 1).unwrap().remove(0);
    (listen(socket, certificates, &TaskTracker::new()).unwrap(), identity)
}

#[test]
fn a_client_wants_the_shorter_key_and_takes_others() {
    let suites = crypto_provider().cipher_suites;
    assert_eq!(suites[0].suite(), CipherSuite::TLS13_AES_128_GCM_SHA256);
    assert_eq!(suites.len(), ring_provider().cipher_suites.len());
}

#[tokio::test]
async fn the_first_write_of_a_connection_waits_for_no_timer() {
    let (server, identity) = server();
    let address = server.local_addr().unwrap();
    let answering = tokio::spawn(async move {
        while let Some(incoming) = server.accept().await {
            let connection = incoming.await.unwrap();
            let (mut write, mut read) = connection.accept_bi().await.unwrap();
            read.read_exact(&mut vec![0; FIRST_BYTES]).await.unwrap();
            write.write_all(b"!").await.unwrap();
            connection.closed().await;
        }
    });
    let client = ClientEndpoint::new(false, sockets::Pacing::default()).unwrap();
    let mut fastest = Duration::MAX;
    // Measure the fastest of 20 connections: machine load may delay some first writes, but only a QUIC timer would
    // delay all.
    for _ in 0..20 {
        let connection = client.connect(address, identity.fingerprint).await.unwrap();
        let (mut write, mut read) = connection.open_bi().await.unwrap();
        let begun = Instant::now();
        write.write_all(&vec![7; FIRST_BYTES]).await.unwrap();
        read.read_exact(&mut [0]).await.unwrap();
        fastest = fastest.min(begun.elapsed());
        connection.close(0_u8.into(), b"");
    }
    answering.abort();
    assert!(fastest < ACK_DELAY_DEFAULT, "{fastest:?}");
}

/// Builds a write request of `len` bytes; its header may be longer than a packet.
fn write(number: u8, len: usize) -> (Request, Bytes) {
    let (first, data) = (BlockIndex(0), Bytes::from(vec![number; len]));
    let checksums = HashedBlocks::new(VolumeId(1), first, data.clone()).checksums().clone();
    let count = u32::try_from(len / BLOCK_BYTES).unwrap();
    (Request::Write { sequence: Sequence(number.into()), first, count, checksums }, data)
}

#[tokio::test]
async fn frames_of_all_sizes_come_out_of_quic_as_they_went_in() {
    let (server, identity) = server();
    let address = server.local_addr().unwrap();
    let blocks = [0, 1, 1, 3, 8, 9, 100, 1, DATA_BYTES_MAX / BLOCK_BYTES, 0, 1];
    let frames: Vec<_> =
        (1..).zip(blocks).map(|(number, count)| write(number, count * BLOCK_BYTES)).collect();
    let sent = frames.clone();
    let sending = tokio::spawn(async move {
        let client = ClientEndpoint::new(false, sockets::Pacing::default()).unwrap();
        let connection = client.connect(address, identity.fingerprint).await.unwrap();
        let (stream, _) = connection.open_bi().await.unwrap();
        let mut writer = FrameWriter::new(stream);
        // Send all frames twice: in a single flush, then with one flush per frame.
        sent.iter().for_each(|(request, data)| writer.push(request, data));
        writer.flush().await.unwrap();
        for (request, data) in &sent {
            writer.push(request, data);
            writer.flush().await.unwrap();
        }
        connection.closed().await;
    });
    let connection = server.accept().await.unwrap().await.unwrap();
    let (_, stream) = connection.accept_bi().await.unwrap();
    let mut reader = FrameReader::new(StreamReader::new(stream));
    reader.trust();
    for (request, content) in frames.iter().chain(&frames) {
        let Frame { header, data }: Frame<Request> = reader.next().await.unwrap();
        let (Request::Write { sequence, checksums, .. }, Request::Write { sequence: of, checksums: all, .. }) =
            (&header, request)
        else {
            panic!("{header:?}")
        };
        assert!((sequence, checksums) == (of, all) && data == content);
        assert!(data.is_empty() || is_aligned(&data));
    }
    connection.close(0_u8.into(), b"");
    sending.await.unwrap();
}
