//! Tests that slow clients and slow disks don't block leases or Raft: leases are renewed and no election occurs while
//! exports stall or a sync takes a second.

use anyhow::{Context as _, Result};
use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};
use tests::process::{ProcessId, Signal};
use tests::vms::PROBE_LIGHT;
use tests::wait::{PATIENCE, wait_for};
use tests::{Host, Injection, Pool, Running, alone, pool::Timing};

/// Number of volume export clients that the test stalls concurrently.
const CLIENTS: usize = 5;

/// Volume size that exceeds all buffers between a client and the host that reads the volume.
const VOLUME_BYTES: usize = 96 << 20;

/// The reason why an export client stops receiving data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stall {
    /// The export client's output is not read, but the client still runs and answers keepalives.
    Unread,
    /// The export client is suspended with SIGSTOP.
    Stopped,
}

/// Writes a `poolctl` configuration that sends every command to this host only.
fn config_for(pool: &Pool, host: &Host) -> Result<PathBuf> {
    let mut config: toml::Table = fs::read_to_string(pool.admin_config())?.parse()?;
    config.insert("addresses".to_owned(), vec![host.address().to_string()].into());
    let path = pool.dir().join("entry.toml");
    fs::write(&path, config.to_string())?;
    Ok(path)
}

fn export(pool: &Pool, config: &Path) -> Result<Running> {
    let mut command = std::process::Command::new(pool.poolctl_command(&[]).get_program());
    command.arg("--config").arg(config).args(["volume", "export", "data", "--snapshot", "now", "-"]);
    let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    Ok(Running(child))
}

/// Reads the first byte of a client's output, which shows that its transfer has started.
fn wait_transfer_started(client: &mut Child) -> Result<()> {
    client.stdout.as_mut().context("its output")?.read_exact(&mut [0]).context("the export has begun")
}

fn term(pool: &Pool) -> Result<Vec<Option<u64>>> {
    pool.hosts().iter().map(|host| host.metric("pool_raft_term")).collect()
}

/// Stalls exports of a volume that is open on the Raft leader and is read through a follower. All control traffic from
/// the leader to that follower then competes with the stalled data.
fn exports_stand_still(still: Stall, time: Duration) -> Result<()> {
    let _turn = alone();
    // Use default timing: with fast timing, a half-second stall of a busy machine causes an election regardless of the
    // clients.
    let pool = Pool::builder().timing(Timing::Default).start()?;
    for host in pool.hosts() {
        host.configure_metrics()?;
        host.restart_daemon()?;
    }
    let leader = pool.leader()?;
    let entry = pool.host_besides(&[leader.name()])?;
    pool.start_probe("web", "64MiB", PROBE_LIGHT, Some(entry.name()))?;
    let mut noise = vec![0; 4 << 20];
    fs::File::open("/dev/urandom")?.read_exact(&mut noise)?;
    let image = pool.dir().join("noise.raw");
    fs::write(&image, noise.repeat(VOLUME_BYTES / noise.len()))?;
    pool.json(&["volume", "import", "data", &image.to_string_lossy(), "--replicas", "1"])?;
    pool.json(&["volume", "snapshot", "data", "now"])?;
    wait_for(PATIENCE, "it is closed", || Ok(pool.json(&["volume", "show", "data"])?["owner"] == ""))?;
    pool.serve_nbd("data", leader.name())?;
    let config = config_for(&pool, entry)?;
    let mut machine = test_clients::machine::connect(&pool.vm_process("web")?)?;
    assert_eq!(pool.leader()?.name(), leader.name(), "the pool was not at rest");
    let before = term(&pool)?;

    let mut clients = (0..CLIENTS).map(|_| export(&pool, &config)).collect::<Result<Vec<_>>>()?;
    for client in &mut clients {
        wait_transfer_started(client)?;
        if still == Stall::Stopped {
            let process = ProcessId::of(i32::try_from(client.id())?).context("it runs")?;
            process.signal(Signal::SIGSTOP)?;
        }
    }
    let end = Instant::now() + time;
    wait_for(time + PATIENCE, "time passes", || {
        // Ignore a failed status query: a VM process that lost its lease keeps reporting so until the lease is renewed,
        // so a later query sees it.
        if let Ok(status) = machine.status() {
            assert_eq!(status.state, "running", "the host of the VM has lost its lease");
        }
        Ok(Instant::now() > end)
    })?;
    assert_eq!(term(&pool)?, before, "there was an election");
    assert_eq!(pool.leader()?.name(), leader.name());
    Ok(())
}

#[test]
fn clients_that_do_not_read_their_exports_cost_no_lease_and_no_election() -> Result<()> {
    // Leave the export streams unread for longer than a lease period, so that a blocked renewal would cost the host its
    // lease.
    exports_stand_still(Stall::Unread, Duration::from_secs(15))
}

#[test]
#[ignore = "takes a minute: `cargo xtask test --long`"]
fn clients_that_stand_still_for_a_minute_cost_no_lease_and_no_election() -> Result<()> {
    exports_stand_still(Stall::Stopped, Duration::from_secs(60))
}

#[test]
fn disks_that_take_a_second_for_a_sync_cost_no_lease_and_no_election() -> Result<()> {
    let _turn = alone();
    let pool = Pool::builder().injection(Injection::Faults).start()?;
    for host in pool.hosts() {
        host.configure_metrics()?;
        host.restart_daemon()?;
    }
    let leader = pool.leader()?;
    let entry = pool.host_besides(&[leader.name()])?;
    pool.start_probe("web", "64MiB", PROBE_LIGHT, Some(entry.name()))?;
    let mut machine = test_clients::machine::connect(&pool.vm_process("web")?)?;
    let before = term(&pool)?;
    pool.hosts().iter().try_for_each(|host| host.inject("disk sync-delay 1000"))?;
    // Keep changing the pool state for longer than a lease period, and check that the VM keeps running meanwhile.
    let (begun, mut changes) = (Instant::now(), 0);
    while begun.elapsed() < Duration::from_secs(15) || (changes < 2 && begun.elapsed() < PATIENCE) {
        let changed = pool.poolctl(&["host", "label", "h1", &format!("seen={changes}")])?;
        // Tolerate a `poolctl` timeout (exit code 6): each label change waits for a slow disk sync on two hosts.
        if changed.code != 6 {
            changed.ok()?;
            changes += 1;
        }
        if let Ok(status) = machine.status() {
            assert_eq!(status.state, "running", "the host of the VM has lost its lease");
        }
    }
    assert_eq!(term(&pool)?, before, "there was an election");
    assert!(changes >= 2, "{changes} changes in {:?}", begun.elapsed());
    pool.hosts().iter().try_for_each(|host| host.inject("disk clear"))
}
