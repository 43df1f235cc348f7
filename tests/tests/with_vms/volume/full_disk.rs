//! Tests of full disks: operations fail with a typed error, no data is corrupted, and work resumes once space is freed.

use anyhow::Result;
use std::fs;
use std::io::Write;
use std::path::Path;
use std::time::Duration;
use tests::vms::{PROBE_LIGHT, VmSpec};
use tests::wait::{PATIENCE, wait_for};
use tests::{Accelerator, DiskKind, Pool, in_turn, pool::Timing};

/// Size of each host's disk, slightly more than the free space that a host needs to join.
const DISK_BYTES: u64 = 1200 << 20;

/// Fills the disk that holds `dir` with one file until `leave` bytes are free; 0 fills it completely.
fn fill(dir: &Path, leave: u64) -> Result<std::path::PathBuf> {
    let path = dir.join("ballast");
    let mut file = fs::File::create(&path)?;
    let chunk = vec![0xA5; 1 << 20];
    let free = || nix::sys::statvfs::statvfs(dir).map(|stat| stat.blocks_available() * stat.fragment_size());
    for size in [chunk.len(), 4096, 1] {
        while free()? > leave && file.write_all(&chunk[..size]).is_ok() {}
    }
    Ok(path)
}

/// Waits until every host reports a store usage, in percent, that satisfies `is_so`.
fn wait_disk_usage(pool: &Pool, is_so: impl Fn(u64) -> bool) -> Result<()> {
    wait_for(PATIENCE, "the pool knows how full the disks are", || {
        let percent = |host: &serde_json::Value| {
            let number = |field: &str| host[field].as_u64().unwrap_or_default();
            number("store_used_bytes") * 100 / number("store_capacity_bytes").max(1)
        };
        Ok(pool.items(&["host", "list"])?.iter().all(|host| is_so(percent(host))))
    })
}

#[test]
fn an_image_that_does_not_fit_is_refused_and_leaves_nothing() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).disk(DiskKind::Memory, DISK_BYTES).start()?;
    let file = pool.dir().join("large.img");
    fs::write(&file, vec![0x5A; 64 << 20])?;
    let path = file.to_string_lossy().into_owned();
    let ballasts: Vec<_> =
        pool.hosts().iter().map(|host| fill(host.data_dir(), 32 << 20)).collect::<Result<_>>()?;
    let output = pool.poolctl(&["image", "import", "large", &path])?.expect_code(4)?;
    assert!(output.stderr.contains("space") || output.stderr.contains("full"), "{}", output.stderr);
    assert!(pool.items(&["image", "list"])?.is_empty());
    for host in pool.hosts() {
        let images = host.data_dir().join("images");
        let left: Vec<_> =
            fs::read_dir(&images).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
        assert!(left.is_empty(), "left behind: {left:?}");
    }
    // Check that a pool with nearly full disks refuses a new volume instead of creating it with fewer replicas.
    wait_disk_usage(&pool, |percent| percent >= 85)?;
    let output = pool.poolctl(&["volume", "create", "late", "--size", "1MiB"])?.expect_code(4)?;
    assert!(output.stderr.contains("hosts with free space"), "{}", output.stderr);
    assert!(pool.items(&["volume", "list"])?.is_empty());
    // After space is freed, the image import and the creation of a VM succeed.
    ballasts.iter().try_for_each(fs::remove_file)?;
    pool.poolctl(&["image", "import", "large", &path])?.ok()?;
    wait_disk_usage(&pool, |percent| percent < 85)?;
    pool.start_probe("web", "64MiB", PROBE_LIGHT, None)?;
    Ok(())
}

#[test]
fn a_guest_whose_replicas_have_no_space_goes_on_when_there_is_some() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).disk(DiskKind::Memory, DISK_BYTES).start()?;
    pool.start_probe("web", "64MiB", PROBE_LIGHT, Some("h1"))?;
    let full = pool.host(2);
    let ballast = fill(full.data_dir(), 0)?;
    // The replica that can't write leaves the in-sync set, and the guest keeps writing to the other replicas.
    pool.wait_beats("web", 10, PATIENCE)?;
    let before = pool.probe("web")?;
    pool.wait_probe("web", PATIENCE, "writes on", |now| now.acked > before.acked + 20)?;
    fs::remove_file(ballast)?;
    if full.daemon().is_none() {
        // The daemon exits if it can't persist its log, so restart it as an operator would after freeing space.
        full.start_daemon()?;
    }
    pool.wait_hosts_up()?;
    pool.wait_in_sync("web-disk", 3, PATIENCE)?;
    let last = pool.wait_beats("web", 3, PATIENCE)?;
    pool.json(&["vm", "stop", "web"])?;
    pool.start_vm("web", Some("h3"))?;
    let booted =
        pool.wait_probe("web", PATIENCE, "boots at the host that was full", |now| now.verified > 0)?;
    assert!(booted.disk_counter >= last.acked, "{last:?} → {booted:?}");
    Ok(())
}

/// Returns the number of completed and of failed disk requests that a write-load guest has reported.
fn answered(pool: &Pool, vm: &str) -> Result<(u64, u64)> {
    let console = pool.console(vm)?;
    let last = console.lines().rfind(|line| line.starts_with("PROBE io ") && line.contains("errors="));
    let number = |field: &str| {
        let word = last.unwrap_or_default().split(' ').find_map(|word| word.strip_prefix(field));
        word.and_then(|digits| digits.trim().parse().ok()).unwrap_or(0)
    };
    Ok((number("done="), number("errors=")))
}

#[test]
fn a_guest_without_space_is_paused_and_sees_no_error() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).disk(DiskKind::Memory, DISK_BYTES).start()?;
    check_pause_without_space(&pool, None)
}

#[test]
#[ignore = "repeats a test for the second engine: `cargo xtask test --long`"]
fn a_q35_guest_without_space_is_paused_and_sees_no_error() -> Result<()> {
    let _turn = in_turn();
    let builder = Pool::builder().hosts(1).timing(Timing::Fast).qemu(Accelerator::Tcg);
    check_pause_without_space(&builder.disk(DiskKind::Memory, DISK_BYTES).start()?, Some("q35"))
}

fn check_pause_without_space(pool: &Pool, machine: Option<&str>) -> Result<()> {
    pool.import_probe()?;
    pool.create_volume("web-disk", "512MiB", 1)?;
    let spec =
        VmSpec { name: "web", memory: "64MiB", disks: &["web-disk"], cmdline: "load=2", ha: "restart" };
    pool.create_vm(&spec)?;
    if let Some(machine) = machine {
        pool.json(&["vm", "set", "web", "--machine", machine])?;
    }
    pool.start_vm("web", None)?;
    let patience = Duration::from_secs(240);
    wait_for(patience, "the guest writes", || Ok(answered(pool, "web")?.0 > 0))?;
    // Fill the host's disk so that no new log segment fits. Writes fail only once the current segment is full, which
    // takes an emulated guest a while.
    let ballast = fill(pool.host(0).data_dir(), 48 << 20)?;
    let has_space = |wanted: bool| {
        wait_for(patience, "the VM says whether it has space", || {
            let vm = pool.vm("web")?;
            let problem = vm["problem"].as_str().unwrap_or_default();
            Ok(match wanted {
                true => vm["state"] == "running" && problem.is_empty(),
                false => vm["state"] == "paused" && problem.contains("web-disk have no free space"),
            })
        })
    };
    has_space(false)?;
    if machine.is_some() {
        let output =
            pool.poolctl(&["console", "screenshot", "web", &pool.dir().join("web.png").to_string_lossy()])?;
        assert!(output.stderr.contains("no free space"), "{output:?}");
    }
    // A volume import also fails, with an error that names the lack of space.
    let file = pool.dir().join("large.img");
    fs::write(&file, vec![0x5A; 96 << 20])?;
    let import = ["volume", "import", "late", &file.to_string_lossy(), "--replicas", "1"];
    let output = pool.poolctl(&import)?;
    assert!(output.code != 0 && output.stderr.contains("space"), "{output:?}");
    let (before, errors) = answered(pool, "web")?;
    assert_eq!(errors, 0);
    fs::remove_file(ballast)?;
    has_space(true)?;
    wait_for(patience, "the guest writes on", || Ok(answered(pool, "web")?.0 > before + 1000))?;
    assert_eq!(answered(pool, "web")?.1, 0, "it has not seen a thing");
    // The console log is still available after the VM has stopped.
    pool.json(&["vm", "stop", "web", "--force"])?;
    wait_for(patience, "its last words are kept", || Ok(answered(pool, "web")?.0 > before))
}
