//! Tests that `poolctl host check` detects each injected fault, reports none on a healthy host, and cleans up after
//! itself.

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};
use tests::fabric::{ip, nft};
use tests::wait::{PATIENCE, wait_for};
use tests::{Injection, MemoryVerification, Network, Pool, Running, Timing, in_turn, preload};

/// Preloaded library that caps socket buffers like a small `net.core.rmem_max`. The sysctl itself would affect all
/// namespaces.
const SMALL_BUFFERS: &str = r"
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

int setsockopt(int socket, int level, int name, const void *value, socklen_t len) {
    static const int limit = 128 << 10;
    if (level == SOL_SOCKET && (name == SO_RCVBUF || name == SO_SNDBUF) && *(const int *)value > limit)
        value = &limit;
    return syscall(SYS_setsockopt, socket, level, name, value, len);
}
";

/// nftables rule that simulates a switch port without jumbo frames in front of a host.
const LOSE_LARGE_FRAMES: &str =
    "table ip mtu { chain in { type filter hook input priority 0; iifname eth0 meta length > 1500 drop; }; }";

const DROP_FORWARDED: &str =
    "table inet foreign { chain crossing { type filter hook forward priority 0; policy drop; }; }";

/// The JSON result of `host check` for one host.
struct Report(Value);

impl Report {
    /// Runs `host check` and verifies that its exit code agrees with its findings.
    fn of(pool: &Pool, arguments: &[&str]) -> Result<Self> {
        let output = pool.poolctl(&[&["host", "check", "-o", "json"], arguments].concat())?;
        let report = Self(output.json()?);
        let has_failed = !report.failures().is_empty();
        ensure!(report.0["result"] == if has_failed { "failed" } else { "passed" }, "{output:?}");
        output.expect_code(has_failed.into())?;
        let needs_remedy = |finding: &&Value| finding["status"] == "failed" || finding["status"] == "warning";
        ensure!(
            report.findings().filter(needs_remedy).all(|finding| finding["remedy"] != ""),
            "{:#}",
            report.0
        );
        Ok(report)
    }

    fn findings(&self) -> impl Iterator<Item = &Value> {
        self.0["findings"].as_array().into_iter().flatten()
    }

    fn failures(&self) -> Vec<&str> {
        self.findings().filter(|it| it["status"] == "failed").filter_map(|it| it["check"].as_str()).collect()
    }

    /// Fails unless the report has a finding for this check and subject with `status` and containing `words`.
    fn has(&self, (check, subject): (&str, &str), status: &str, words: &str) -> Result<()> {
        let is_it = |it: &Value| {
            it["check"] == check
                && it["subject"] == subject
                && it["status"] == status
                && it.to_string().contains(words)
        };
        ensure!(self.findings().any(is_it), "no {status} {check} ({subject}) with `{words}` in {:#}", self.0);
        Ok(())
    }
}

fn is_clean(pool: &Pool) -> Result<bool> {
    let is_unlisted = pool.items(&["vm", "list"])?.is_empty() && pool.items(&["image", "list"])?.is_empty();
    Ok(is_unlisted && pool.hosts().iter().all(|host| host.vm_processes().is_empty()))
}

fn use_jumbo_frames(pool: &Pool) -> Result<()> {
    for index in 0..pool.hosts().len() {
        let (host, switch) = pool.namespaces(index)?;
        ip(&["-n", &switch, "link", "set", &format!("p{}", index + 1), "mtu", "9000"])?;
        ip(&["-n", &host, "link", "set", "eth0", "mtu", "9000"])?;
    }
    Ok(())
}

/// Returns the path of a kernel that prints a line but never starts init.
fn stuck_kernel() -> Result<String> {
    Ok(tests::build_probe()?.to_str().context("the path of the probe guest is text")?.to_owned())
}

/// Checks that a `host check` report matches this machine's KVM, which may be too slow to run Linux. Returns the names
/// of the checks that are expected to fail for that reason.
fn expect_kvm(report: &Report) -> Result<&'static [&'static str]> {
    // Without `kvm_intel` or `kvm_amd`, KVM lacks hardware virtualization and the check must report it as too slow.
    if !["kvm_intel", "kvm_amd"].iter().any(|module| Path::new("/sys/module").join(module).exists()) {
        report.has(("kvm", ""), "failed", "too slow to run Linux")?;
        report.has(("boot", "Linux"), "skipped", "too slow")?;
        report.has(("boot", "built-in guest"), "passed", "runs")?;
        return Ok(&["kvm"]);
    }
    report.has(("kvm", ""), "passed", "")?;
    Ok(&[])
}

#[test]
fn planted_faults_are_found_and_none_before() -> Result<()> {
    let _turn = in_turn();
    let builder = Pool::builder().hosts(2).network(Network::Namespaces).injection(Injection::Faults);
    let pool = builder.timing(Timing::Fast).start()?;
    use_jumbo_frames(&pool)?;
    let (h2, (namespace, _)) = (pool.host(1), pool.namespaces(1)?);

    let before = Report::of(&pool, &["h2"])?;
    ensure!(before.failures() == expect_kvm(&before)?, "{:#}", before.0);
    for subject in ["h2 to h1", "h1 to h2"] {
        before.has(("path", subject), "passed", "control and storage: MTU 9000; migration: MTU 9000")?;
        before.has(("migration", subject), "passed", "all memory verified")?;
    }
    before.has(("clock", "against h1"), "passed", "")?;
    before.has(("firewall", ""), "passed", "")?;
    let limit = |name| {
        Ok::<_, anyhow::Error>(
            fs::read_to_string(format!("/proc/sys/net/core/{name}"))?.trim().parse::<u64>()?,
        )
    };
    let is_large = limit("rmem_max")?.min(limit("wmem_max")?) >= 4 << 20;
    before.has(("udp-buffers", ""), if is_large { "passed" } else { "warning" }, "")?;
    ensure!(
        ["poold", "poolctl", "kernel", "cpu", "kvm_module"]
            .iter()
            .all(|key| before.0["system"][key].is_string())
    );
    ensure!(is_clean(&pool)?, "the check has left something");

    h2.kill9_daemon()?;
    h2.start_daemon_with(&[preload::library("buffers", SMALL_BUFFERS, pool.dir())?])?;
    wait_for(PATIENCE, "h2 serves again", || {
        Ok(pool.poolctl_at(1, &["host", "label", "h2", "back=yes"])?.code == 0)
    })?;
    h2.inject("disk sync-delay 300")?;
    h2.inject("clock 120")?;
    nft(&namespace, DROP_FORWARDED)?;
    nft(&namespace, LOSE_LARGE_FRAMES)?;
    let after = Report::of(&pool, &["h2"])?;
    after.has(("udp-buffers", ""), "warning", "128 KiB to receive")?;
    after.has(("disk-sync", "h2"), "failed", "SSD")?;
    after.has(("clock", "against h1"), "failed", "s ahead")?;
    after.has(("firewall", ""), "failed", "crossing")?;
    after.has(
        ("path", "h1 to h2"),
        "failed",
        "loses packets of 9000 bytes, while those of 1500 bytes arrive",
    )?;
    after.has(("path", "h1 to h2"), "warning", "migration: ")?;
    after.has(("path", "h2 to h1"), "passed", "MTU 9000")
}

#[test]
fn a_join_over_a_path_that_loses_large_frames_is_refused() -> Result<()> {
    let _turn = in_turn();
    let pool =
        Pool::builder().hosts(1).spares(1).network(Network::Namespaces).timing(Timing::Fast).start()?;
    use_jumbo_frames(&pool)?;
    let ((h2, _), token) = (pool.namespaces(1)?, pool.create_token(&[])?);
    nft(&h2, LOSE_LARGE_FRAMES)?;
    let refused = pool.join(1, &token)?.expect_code(4)?.stderr;
    ensure!(
        refused.contains("from host h1 to 10.99.0.2:7443 of host h2 loses packets of 9000 bytes"),
        "{refused}"
    );
    ensure!(refused.contains("set the MTU of both hosts to 1500"), "{refused}");
    ensure!(pool.items(&["host", "list"])?.len() == 1, "a refused host is listed");

    nft(&h2, "delete table ip mtu")?;
    ensure!(pool.join(1, &token)?.ok()?.stderr.contains("poolctl host check h2"));
    let host = pool.json(&["host", "show", "h2"])?;
    ensure!(host["state"] == "joining" && host["problem"].to_string().contains("start poold"), "{host}");
    Ok(())
}

#[test]
#[ignore = "waits for several timeouts: `cargo xtask test --long`"]
fn a_join_needs_large_frames_in_both_directions_but_no_equal_mtu() -> Result<()> {
    let _turn = in_turn();
    let pool =
        Pool::builder().hosts(1).spares(1).network(Network::Namespaces).timing(Timing::Fast).start()?;
    use_jumbo_frames(&pool)?;
    let ((h1, _), (h2, _), token) = (pool.namespaces(0)?, pool.namespaces(1)?, pool.create_token(&[])?);
    nft(&h1, LOSE_LARGE_FRAMES)?;
    let refused = pool.join(1, &token)?.expect_code(4)?.stderr;
    ensure!(refused.contains("from this host to 10.99.0.1:7443 of host h1 loses packets"), "{refused}");
    nft(&h1, "delete table ip mtu")?;

    // Now drop large TCP packets only. The UDP probes miss this fault, and older releases send no probes, so the join
    // must detect it by other means.
    nft(&h2, &LOSE_LARGE_FRAMES.replace("meta length", "meta l4proto tcp meta length"))?;
    let refused = pool.join(1, &token)?.expect_code(4)?.stderr;
    ensure!(refused.contains("answers small messages but no large one"), "{refused}");
    ensure!(pool.items(&["host", "list"])?.len() == 1, "a refused host is listed");
    nft(&h2, "delete table ip mtu")?;

    ip(&["-n", &h2, "link", "set", "eth0", "mtu", "1500"])?;
    pool.join(1, &token)?.ok()?;
    pool.host(1).start_daemon()?;
    pool.wait_hosts_up()?;
    Report::of(&pool, &["h2"])?.has(("path", "h1 to h2"), "warning", "those of 1500 bytes arrive")
}

#[test]
fn a_kernel_that_does_not_boot_is_reported_with_its_console() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    let report = Report::of(&pool, &["h1", "--kernel", &stuck_kernel()?, "--within", "8s"])?;
    report.has(("boot", "given kernel"), "failed", "PROBE")?;
    report.has(("boot", "built-in guest"), "passed", "")?;
    report.has(("migration", ""), "skipped", "no other host")?;
    ensure!(is_clean(&pool)?, "the check has left something");
    Ok(())
}

#[test]
#[ignore = "runs several checks in a pool of three hosts: `cargo xtask test --long`"]
fn hosts_that_take_no_vm_are_skipped_and_checks_run_side_by_side() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder()
        .memory_verification(MemoryVerification::Default)
        .vm_memory_bytes(1 << 30)
        .timing(Timing::Fast)
        .start()?;
    let (one, other) = std::thread::scope(|scope| {
        let other = scope.spawn(|| Report::of(&pool, &["h1"]));
        (Report::of(&pool, &["h1"]), other.join().expect("the second check panicked"))
    });
    for report in [one?, other?] {
        report.has(("migration", "h3 to h1"), "passed", "")?;
    }

    // The VM that `host check` migrates must have all its memory verified, although the default is only a sample. A
    // hard link keeps that VM's log readable after the VM is deleted.
    let mut check = Running(pool.poolctl_command(&["host", "check", "h1"]).stdout(Stdio::null()).spawn()?);
    let kept = pool.dir().join("vm.log");
    wait_for(PATIENCE, "the VM starts", || {
        Ok(pool
            .host(0)
            .vm_processes()
            .first()
            .is_some_and(|vm| fs::hard_link(vm.dir.join("log"), &kept).is_ok()))
    })?;
    check.wait()?;
    ensure!(fs::read_to_string(&kept)?.contains("verifies_all=true"), "{}", fs::read_to_string(&kept)?);

    pool.json(&["host", "cordon", "h2"])?;
    pool.json(&["cluster", "create", "other", "--cpu-profile", "host"])?;
    pool.json(&["cluster", "add", "other", "--host", "h3"])?;
    let all = pool.poolctl(&["host", "check", "-o", "json"])?.json()?;
    let [h1, h2, h3] = [0, 1, 2].map(|index| Report(all["items"][index].clone()));
    h1.has(("migration", "h1 to h2"), "skipped", "cordoned")?;
    h1.has(("migration", "h1 to h3"), "skipped", "cluster")?;
    h2.has(("boot", ""), "skipped", "poolctl host uncordon h2")?;
    ensure!(h3.findings().any(|it| it["check"] == "boot" && it["status"] == "passed"), "{all:#}");

    pool.json(&["image", "import", "stuck", &stuck_kernel()?])?;
    pool.json(&["vm", "create", "large", "--vcpus", "1", "--memory", "1GiB", "--kernel", "stuck"])?;
    pool.start_vm("large", Some("h1"))?;
    let full = Report::of(&pool, &["h1", "--kernel", "stuck"])?;
    full.has(("boot", "image stuck"), "skipped", "memory")?;
    ensure!(pool.items(&["vm", "list"])?.len() == 1 && pool.items(&["image", "list"])?.len() == 1);
    Ok(())
}

#[test]
#[ignore = "waits for lost hosts: `cargo xtask test --long`"]
fn nothing_is_left_after_a_killed_client_daemon_or_host() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).start()?;
    let kernel = stuck_kernel()?;
    // Use a client configuration that names only h1, so that h1 coordinates the host check. Put it in a fresh
    // directory, so that the client has no cached addresses of other hosts.
    let begin = |checked: usize| -> Result<Running> {
        let arguments = ["host", "check", pool.host(checked).name(), "--kernel", &kernel, "--within", "1h"];
        let config = tempfile::tempdir_in(pool.dir())?.keep().join("admin.toml");
        fs::copy(pool.host(0).data_dir().join("admin.toml"), &config)?;
        let check = Running(pool.poolctl_command_as(&config, &arguments).stdout(Stdio::null()).spawn()?);
        wait_for(PATIENCE, "the VM starts", || Ok(!pool.host(checked).vm_processes().is_empty()))?;
        Ok(check)
    };
    drop(begin(1)?);
    wait_for(PATIENCE, "a killed client leaves nothing", || is_clean(&pool))?;

    let mut check = begin(1)?;
    pool.host(0).restart_daemon()?;
    ensure!(check.wait()?.code() == Some(1));
    wait_for(PATIENCE, "a restarted coordinator leaves nothing", || is_clean(&pool))?;

    let _check = begin(1)?;
    pool.host(0).kill9_host()?;
    wait_for(PATIENCE, "a dead coordinator leaves nothing", || is_clean(&pool))?;
    pool.host(0).start_daemon()?;
    pool.wait_hosts_up()?;

    let (mut check, began) = (begin(2)?, Instant::now());
    pool.host(2).kill9_host()?;
    ensure!(check.wait()?.code() == Some(1) && began.elapsed() < Duration::from_secs(120));
    wait_for(PATIENCE, "a dead checked host leaves nothing", || is_clean(&pool))?;
    Report::of(&pool, &["h3"])?.has(("host", ""), "failed", "it is lost")
}

#[test]
fn qemu_is_tried_too() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(2).qemu(tests::Accelerator::Tcg).start()?;
    let report = Report::of(&pool, &["h2", "--within", "150s"])?;
    for subject in ["h2 to h1", "h1 to h2"] {
        report.has(("q35-migration", subject), "passed", "the guest resumed")?;
    }
    ensure!(
        pool.items(&["image", "list"])? == pool.items(&["firmware", "list"])?,
        "the check has left an image"
    );
    wait_for(PATIENCE, "the TPM's volume is deleted", || Ok(pool.items(&["volume", "list"])?.is_empty()))
}
