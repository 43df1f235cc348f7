//! The process of one replica.

use crate::pool::RemotePool;
use anyhow::{Context, Result};
use std::net::{SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use storage::owner::{ReplicaEndpoint, ReplicaRoute};
use storage::{ReplicaOptions, ReplicaServer};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, Command};
use types::{ByteCount, CertificateFingerprint, Incarnation, StoreId};

/// Store number of the replica that the owner reaches through a local socket.
const LOCAL: u64 = 1;

/// Capacity of each store in bytes, before the part that grows with the volume's size is added.
const CAPACITY_MIN: u64 = 4 << 30;

/// Bytes of store capacity added per byte of the volume, so that space never runs short. If the capacity followed the
/// disk's size instead, benchmark results would depend on how full the disk is.
const CAPACITY_FACTOR: u64 = 4;

fn socket(dir: &Path, store: u64) -> PathBuf {
    dir.join(format!("{store}.sock"))
}

/// Runs a replica server until stdin is closed.
#[expect(clippy::print_stdout, reason = "the parent process waits for this line")]
pub async fn run(dir: PathBuf, store: u64, size: ByteCount) -> Result<()> {
    let address: SocketAddr = UdpSocket::bind("127.0.0.1:0")?.local_addr()?;
    let options = ReplicaOptions {
        dir: dir.join(store.to_string()),
        store: StoreId(store),
        boot_id: "boot".to_owned(),
        capacity: Some(ByteCount(CAPACITY_MIN + size.0 * CAPACITY_FACTOR)),
        faults: None,
        threads: storage::default_server_threads(),
    };
    let pool = RemotePool { socket: dir.join("pool.sock"), size };
    let server = ReplicaServer::open(options, Arc::new(pool))?;
    server.upgrade_format().await;
    if let Ok(pages) = std::env::var("MAP_PAGES") {
        server.keep_map_pages(pages.parse().context("MAP_PAGES is a number")?);
    }
    server.serve(&socket(&dir, store), address).await?;
    println!("{} {address} {}", server.incarnation(), server.certificate_fingerprint());
    let (mut input, mut ignored) = (tokio::io::stdin(), Vec::new());
    tokio::select! {
        // The parent process holds the other end of stdin, so this process exits with its parent.
        read = input.read_to_end(&mut ignored) => { read?; }
        failed = server.failed() => return Err(failed.into()),
    }
    server.shutdown().await;
    Ok(())
}

/// Spawns a replica process and returns it with its endpoint.
pub async fn start(dir: &Path, store: u64, size: ByteCount) -> Result<(Child, ReplicaEndpoint)> {
    let mut command = Command::new(std::env::current_exe()?);
    command.arg("replica").arg(dir).arg(store.to_string()).arg((size.0 >> 20).to_string());
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    let mut line = String::new();
    BufReader::new(child.stdout.take().context("its output")?).read_line(&mut line).await?;
    let mut words = line.split_whitespace();
    let mut word = || words.next().with_context(|| format!("replica {store} says `{line}`"));
    let incarnation = Incarnation(word()?.to_owned());
    let (address, fingerprint) = (word()?.parse()?, fingerprint(word()?)?);
    let route = if store == LOCAL {
        ReplicaRoute::Unix(socket(dir, store))
    } else {
        ReplicaRoute::Quic { addresses: vec![address], fingerprint }
    };
    Ok((
        child,
        ReplicaEndpoint { store: StoreId(store), in_second_zone: false, route, isr: Some(incarnation) },
    ))
}

fn fingerprint(text: &str) -> Result<CertificateFingerprint> {
    let mut bytes = [0; 32];
    for (index, byte) in bytes.iter_mut().enumerate() {
        let at = index * 2;
        *byte = u8::from_str_radix(text.get(at..at + 2).context("a short fingerprint")?, 16)?;
    }
    Ok(CertificateFingerprint(bytes))
}
