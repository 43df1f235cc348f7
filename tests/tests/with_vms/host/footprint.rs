//! Tests the memory footprint of the daemon and the VM process.

use anyhow::Result;
use tests::binaries::target_root;
use tests::vms::PROBE_LIGHT;
use tests::wait::PATIENCE;
use tests::{Binaries, Pool, ProcessId, alone, pool::Timing};

/// Design limits in bytes for the daemon's resident memory and for a VM process's overhead.
const DAEMON_BYTES_MAX: u64 = 60 << 20;
const VM_EXTRA_BYTES_MAX: u64 = 40 << 20;

/// The share of these limits that is left beside the code of a release. Unoptimised code is several times larger.
const DAEMON_ANONYMOUS_BYTES_MAX: u64 = 24 << 20;
const VM_ANONYMOUS_BYTES_MAX: u64 = 16 << 20;

/// Checks a measure of the idle daemons' memory, and then starts the VM `web`.
fn start(binaries: Binaries, measure: fn(ProcessId) -> Result<u64>, bytes_max: u64) -> Result<Pool> {
    let pool = Pool::builder().timing(Timing::Default).binaries(binaries).start()?;
    for host in pool.hosts() {
        let bytes = measure(host.daemon().expect("the daemon runs"))?;
        eprintln!("the idle daemon of {} uses {} KiB", host.name(), bytes >> 10);
        assert!(bytes < bytes_max);
    }
    pool.start_probe("web", "128MiB", PROBE_LIGHT, Some("h1"))?;
    pool.wait_beats("web", 10, PATIENCE)?;
    Ok(pool)
}

#[test]
fn daemon_and_vm_process_stay_small() -> Result<()> {
    let _turn = alone();
    let pool = start(Binaries::build()?, ProcessId::anonymous_bytes, DAEMON_ANONYMOUS_BYTES_MAX)?;
    let bytes = pool.vm_process("web")?.process.anonymous_bytes()?;
    eprintln!("poold-vm uses {} KiB", bytes >> 10);
    assert!(bytes < VM_ANONYMOUS_BYTES_MAX);
    Ok(())
}

#[test]
#[ignore = "needs a release build: `cargo xtask test --long`"]
fn release_programs_stay_small_with_their_code() -> Result<()> {
    let _turn = alone();
    let pool =
        start(Binaries::in_dir(&target_root().join("release"))?, ProcessId::rss_bytes, DAEMON_BYTES_MAX)?;
    let process = pool.vm_process("web")?;
    let guest = process.guest_resident_bytes()?;
    assert!(guest > 0, "guest memory is not found among the mappings");
    let extra = process.process.rss_bytes()?.saturating_sub(guest);
    eprintln!("poold-vm uses {} KiB beyond the guest's {} KiB", extra >> 10, guest >> 10);
    assert!(extra < VM_EXTRA_BYTES_MAX);
    Ok(())
}
