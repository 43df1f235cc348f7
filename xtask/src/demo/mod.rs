//! `cargo xtask demo`: demonstrates live migration and failover on this machine, with real daemons, a real guest and a
//! killed host.

pub mod container;
pub mod debian;
pub mod trial;

use crate::build;
use crate::guard::Guard;
use crate::install::install;
use crate::{machine, web};
use anyhow::{Context, Result, ensure};
use comfy_table::{Table, presets};
use serde_json::Value;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tests::guest::probe::Summary;
use tests::pool::MemoryVerification;
use tests::vms::PROBE_IMAGE;
use tests::{Binaries, Host, Pool, PoolBuilder, build_probe, wait_until};

/// The demo guest has 512 MiB of memory, keeps rewriting 64 MiB of it, and writes to its disk continuously.
const MEMORY: &str = "512MiB";
const CMDLINE: &str = "wss=64M rate=20M disk=1";

/// Migration options for an emulated CPU, with which pre-copy may not converge.
const EMULATED: [&str; 2] = ["--policy", "must-finish"];

/// Timeout for each step of the demo; far above what a healthy pool needs.
const PATIENCE: Duration = Duration::from_secs(60);

/// Number of acknowledged guest writes to wait for before each step, so that data loss would be visible.
const WRITES: u64 = 20;

/// Builds the programs, unless they are prebuilt as in the lab, and returns their directory.
fn programs() -> Result<PathBuf> {
    if !build::is_prebuilt() {
        println!("Building; the first build takes several minutes …");
    }
    build::selected(&tests::binaries::POOL_PROGRAMS)
}

/// On a machine without KVM, makes the pool an emulated one, and installs or names the packages for that.
fn fit_to_machine(builder: PoolBuilder) -> Result<PoolBuilder> {
    let Some(why) = tests::kvm_is_missing() else { return Ok(builder) };
    println!("{why}: the VM runs in QEMU with an emulated CPU, and not on the built-in hypervisor");
    install(&[skip::tools::Q35]).map(|()| builder.emulated())
}

/// Runs the demo and prints its measurements.
pub fn run() -> Result<()> {
    let builder = fit_to_machine(Pool::builder())?;
    let folder = programs()?;
    let start = Instant::now();
    let _guard = Guard::start()?;
    // The lab's emulated CPU would hash all memory for most of a minute.
    let verification =
        if build::is_prebuilt() { MemoryVerification::Default } else { MemoryVerification::Full };
    let mut pool = builder
        .name("demo")
        .hosts(0)
        .memory_verification(verification)
        .binaries(Binaries::in_dir(&folder)?)
        .start()?;
    let dir = pool.dir().to_owned();
    make_pool(&mut pool)?;
    start_vm(&pool)?;
    let migration = migrate(&pool)?;
    let recovery = kill_host(&pool)?;
    drop(pool);
    ensure!(
        !dir.exists() && !tests::leftovers::anything_runs_below(&dir),
        "the demo left files in {}",
        dir.display()
    );
    print_table(&migration, &recovery)?;
    println!(
        "\nThe demo took {:.0} s. Its processes and files have been removed.",
        start.elapsed().as_secs_f64()
    );
    Ok(())
}

/// Starts the demo pool, its VM and the web console, and keeps them running until the user presses Ctrl-C.
pub fn keep() -> Result<()> {
    let builder = fit_to_machine(Pool::builder().qemu(tests::Accelerator::Kvm))?;
    // Only root's pool can have networks.
    if skip::Need::Root.is_met() {
        install(&[machine::NETWORK_TOOLS])?;
    }
    let folder = programs()?;
    let _guard = Guard::start()?;
    let mut pool = builder.name("demo").hosts(0).binaries(Binaries::in_dir(&folder)?).start()?;
    make_pool(&mut pool)?;
    start_vm(&pool)?;
    title("The pool is ready");
    let (mut console, address) = web::open(&pool)?;
    let port = address.rsplit(':').next().and_then(|rest| rest.split('/').next()).unwrap_or_default();
    println!("web console   {address}");
    println!(
        "command line  {} --config {} vm list",
        folder.join("poolctl").display(),
        pool.admin_config().display()
    );
    println!(
        "\nThe link can be used once. From another machine, first run `ssh -L {port}:127.0.0.1:{port} THIS-MACHINE`."
    );
    println!("Ctrl-C stops the pool and removes its files.");
    // Ctrl-C ends both xtask and `poolctl web`; the guard process then cleans up.
    console.0.wait().context("wait for poolctl web")?;
    Ok(())
}

fn title(text: &str) {
    println!("\n── {text}");
}

/// Runs a `poolctl` command and prints the command line and its output.
fn show(pool: &Pool, arguments: &[&str]) -> Result<()> {
    println!("$ poolctl {}", arguments.join(" "));
    let output = pool.poolctl(arguments)?.ok()?;
    print!("{}", output.stdout);
    Ok(())
}

fn make_pool(pool: &mut Pool) -> Result<()> {
    title("A pool of three hosts");
    for number in 1..=3 {
        let began = Instant::now();
        let host = pool.add_host()?;
        let how = if number == 1 { "poold init " } else { "poold join " };
        println!("{how} {} at {}: {:.1} s", host.name(), host.address(), began.elapsed().as_secs_f64());
    }
    pool.wait_hosts_up()?;
    wait_until(PATIENCE, "three hosts vote", || {
        let voters = pool.json(&["pool", "status"])?["voters"].as_array().map_or(0, Vec::len);
        Ok((voters == 3).then_some(()))
    })?;
    show(pool, &["host", "list"])
}

fn start_vm(pool: &Pool) -> Result<()> {
    title("A VM with a replicated disk");
    if pool.is_emulated() {
        pool.wait_qemu()?;
    }
    let kernel = build_probe()?;
    let kernel = kernel.to_str().context("the path of the probe guest is text")?;
    show(pool, &["image", "import", PROBE_IMAGE, kernel])?;
    show(pool, &["volume", "create", "web-disk", "--size", "16MiB", "--replicas", "3"])?;
    let create = ["vm", "create", "web", "--vcpus", "1", "--memory", MEMORY, "--disk", "web-disk"];
    let kernel = ["--kernel", PROBE_IMAGE, "--cmdline", CMDLINE, "--ha", "restart"];
    show(pool, &[&create[..], &kernel[..], pool.probe_machine()].concat())?;
    show(pool, &["vm", "start", "web", "--host", "h3"])?;
    let guest = pool.wait_probe("web", PATIENCE, "writes memory and disk", |guest| {
        guest.pass >= 1 && guest.acked >= WRITES
    })?;
    println!("guest: {} passes over its 64 MiB, {} acknowledged disk writes", guest.pass, guest.acked);
    Ok(())
}

/// The record of the demo's migration, and the guest's state before and after it.
struct Migration {
    record: Value,
    before: Summary,
    after: Summary,
}

fn migrate(pool: &Pool) -> Result<Migration> {
    title("A live migration from h3 to h2");
    let before = pool.probe("web")?;
    let mut arguments = vec!["vm", "migrate", "web", "--to", "h2"];
    if build::is_prebuilt() || pool.is_emulated() {
        arguments.extend(EMULATED);
    }
    println!("$ poolctl {}", arguments.join(" "));
    // Let `poolctl` write directly to the terminal, so that it draws its progress bar.
    build::run(&mut pool.poolctl_command(&arguments))?;
    let last = pool.items(&["migration", "list"])?.pop().context("the migration is listed")?;
    let record = pool.json(&["migration", "show", last["id"].as_str().context("it has an id")?])?;
    ensure!(record["outcome"] == "done" && record["memory_proved"] == true, "the migration failed: {record}");
    let after = pool.wait_beats("web", 3, PATIENCE)?;
    ensure!(after.boots == 1 && after.acked > before.acked, "the guest did not continue: {after:?}");
    Ok(Migration { record, before, after })
}

/// The result of the VM's recovery after the demo has killed its host.
struct Recovery {
    took: Duration,
    host: String,
    acked: u64,
    found: Summary,
}

fn kill_host(pool: &Pool) -> Result<Recovery> {
    title("Host failure and automatic restart");
    let victim = pool.host_named(&pool.vm_host("web")?)?;
    let before = pool.wait_probe("web", PATIENCE, "writes on", |guest| guest.acked >= WRITES)?;
    println!("kill -9 of poold and of the VM's process on {}", victim.name());
    victim.kill9_host()?;
    let killed = Instant::now();
    let found = wait_elsewhere(pool, victim, before.acked)?;
    let took = killed.elapsed();
    show(pool, &["vm", "list"])?;
    Ok(Recovery { took, host: pool.vm_host("web")?, acked: before.acked, found })
}

fn wait_elsewhere(pool: &Pool, victim: &Host, acked: u64) -> Result<Summary> {
    wait_until(PATIENCE, "the VM runs elsewhere", || {
        let elsewhere = pool.vm_host("web")? != victim.name();
        Ok(elsewhere.then_some(()))
    })?;
    pool.wait_probe("web", PATIENCE, "boots with its disk", |guest| {
        guest.beat > 0 && guest.disk_counter >= acked
    })
}

fn print_table(migration: &Migration, recovery: &Recovery) -> Result<()> {
    let record = &migration.record;
    let number = |key: &str| record[key].as_f64().with_context(|| format!("no {key} in {record}"));
    let mib = |bytes: f64| format!("{:.1} MiB", bytes / f64::from(1 << 20));
    let mut table = Table::new();
    table.load_style(presets::UTF8_FULL_CONDENSED);
    table.set_header(["", "measured", "verified"]);
    table.add_row([
        "migration".to_owned(),
        format!("{:.0} ms", number("total_ms")?),
        "one VM process remains; the guest did not reboot".to_owned(),
    ]);
    table.add_row([
        "downtime".to_owned(),
        format!("{:.1} ms", number("blackout_ms")?),
        "hashes of guest memory equal on both sides".to_owned(),
    ]);
    table.add_row([
        "sent".to_owned(),
        format!("{} for {}", mib(number("bytes_sent")?), mib(number("memory_bytes")?)),
        format!("disk writes continued: {} → {}", migration.before.acked, migration.after.acked),
    ]);
    table.add_row([
        "recovery".to_owned(),
        format!("{:.1} s", recovery.took.as_secs_f64()),
        format!("from kill -9 to the guest's first heartbeat on {}", recovery.host),
    ]);
    table.add_row([
        "disk".to_owned(),
        format!("{} blocks read back", recovery.found.verified),
        format!("acknowledged up to {}, found {}; 0 errors", recovery.acked, recovery.found.disk_counter),
    ]);
    println!("\n{table}");
    Ok(())
}
