//! The owner process: starts the replicas, activates the volume and exports it over NBD.

use crate::pool::Pool;
use crate::{EPOCH, SECRET, VOLUME, replica};
use anyhow::{Context, Result, bail};
use sockets::QuietStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use storage::nbd::serve;
use storage::owner::{ActivationStart, VolumeConfig, VolumeHandle};
use storage::{EpochStart, IsrMember, VolumeView};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::UnixListener;
use types::{ByteCount, IsrVersion, StoreId};

/// Interval for polling whether a restarted replica has rejoined the in-sync set.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Runs the owner process until stdin is closed.
#[expect(clippy::print_stdout, reason = "the parent process waits for these lines")]
pub async fn run(dir: PathBuf, size: ByteCount) -> Result<()> {
    let isr_version = IsrVersion(1);
    let (mut replicas, mut children, mut isr) = (Vec::new(), Vec::new(), Vec::new());
    for store in 1..=3 {
        let (child, endpoint) = replica::start(&dir, store, size).await?;
        println!("replica {store} {}", child.id().context("the replica process has exited")?);
        let incarnation = endpoint.isr.clone().context("a member")?;
        isr.push(IsrMember { store: endpoint.store, incarnation });
        children.push(child);
        replicas.push(endpoint);
    }
    let view = VolumeView { epoch: EPOCH, isr_version, isr, epoch_history: Vec::new() };
    let pool = Pool::new(view);
    tokio::spawn(pool.clone().serve(UnixListener::bind(dir.join("pool.sock"))?));
    let mut config = VolumeConfig {
        volume: VOLUME,
        size,
        epoch: EPOCH,
        isr_version,
        secret: SECRET,
        replicas,
        epoch_history: vec![EpochStart { epoch: EPOCH, start: None }],
        min_isr: 2,
    };
    let volume = VolumeHandle::open(config.clone());
    volume.activate(config.clone(), ActivationStart::Recover).await?;
    let listener = UnixListener::bind(dir.join("nbd.sock"))?;
    let exported = volume.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if let Ok(stream) = QuietStream::try_from(stream) {
                tokio::spawn(serve(stream, "volume", Arc::new(exported.clone())));
            }
        }
    });
    println!("ready");
    // Read commands from stdin until EOF. The parent holds the other end, so this process also exits when its parent
    // does.
    let mut input = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = input.next_line().await? {
        let (command, store) = line.split_once(' ').context("a command and a host")?;
        let index = (1..=3).position(|known: u64| store == known.to_string()).context("host 1, 2 or 3")?;
        let store = StoreId(index as u64 + 1);
        match command {
            "kill" => children[index].kill().await?,
            "start" => {
                let (child, endpoint) = replica::start(&dir, store.0, size).await?;
                (children[index], config.replicas[index]) = (child, endpoint);
                (config.isr_version, config.replicas[index].isr) = (pool.view().isr_version, None);
                volume.update(config.clone()).await;
                while !pool.view().isr.iter().any(|member| member.store == store) {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            }
            "sent" => {}
            command => bail!("{command} is not a command"),
        }
        println!("{command} {} {}", store.0, volume.sent_bytes().get(&store).copied().unwrap_or_default());
    }
    volume.close().await;
    for mut child in children {
        drop(child.stdin.take());
        child.wait().await?;
    }
    Ok(())
}
