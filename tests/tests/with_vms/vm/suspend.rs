//! Tests of suspending VMs and resuming them on another host, even after the whole pool was down.

use anyhow::{Result, ensure};
use std::time::Instant;
use tests::vms::BOOT_DEADLINE;
use tests::wait::{PATIENCE, wait_for};
use tests::{Pool, alone, in_turn, pool::Timing};

/// Probe workload that writes pseudo-random data and verifies it on each pass. An emulated CPU writes at most 300 KiB
/// of it per second.
const NOISY: &str = "wss=1M noise=1 rate=0 disk=1";

fn start(pool: &Pool) -> Result<()> {
    pool.start_probe("web", "32MiB", NOISY, Some("h1"))?;
    pool.wait_probe("web", BOOT_DEADLINE, "has written all of its memory", |now| now.pass >= 1).map(drop)
}

#[test]
fn a_suspended_vm_goes_on_at_another_host_with_all_of_its_memory() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).start()?;
    start(&pool)?;
    let then = pool.probe("web")?;
    let suspended = pool.json(&["vm", "suspend", "web"])?;
    ensure!(suspended["state"] == "suspended" && suspended["host"] == "", "{suspended}");
    // The disk of a suspended VM can't be modified.
    pool.poolctl(&["volume", "resize", "web-disk", "+16MiB"])?.expect_code(4)?;
    let begun = Instant::now();
    pool.json(&["vm", "resume", "web", "--to", "h2"])?;
    ensure!(begun.elapsed() < PATIENCE && pool.vm_host("web")? == "h2");
    let now =
        pool.wait_probe("web", PATIENCE, "checks all of its memory", |now| now.pass >= then.pass + 2)?;
    ensure!(now.boots == then.boots && now.errors.is_empty() && now.acked > then.acked, "{then:?} {now:?}");
    // Once all memory is loaded, the saved-memory volume is deleted and the VM can migrate like any other.
    let is_read = || Ok(pool.items(&["volume", "list"])?.len() == 1);
    wait_for(PATIENCE, "nothing is left of the volume for its memory", is_read)?;
    pool.json(&["vm", "migrate", "web", "--to", "h3"]).map(drop)
}

#[test]
#[ignore = "the tests of `poold-vm` save and load memory, too: `cargo xtask test --long`"]
fn a_vm_goes_back_to_a_moment_at_which_it_ran() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).start()?;
    start(&pool)?;
    let taken = pool.json(&["vm", "snapshot", "web", "early", "--memory"])?;
    ensure!(taken["memory"] == true, "{taken}");
    let then = pool.probe("web")?;
    pool.wait_probe("web", PATIENCE, "goes on", |now| now.pass > then.pass + 1)?;
    pool.json(&["vm", "stop", "web", "--force"])?;
    let back = pool.json(&["vm", "revert", "web@early"])?;
    ensure!(back["state"] == "suspended", "{back}");
    pool.json(&["vm", "resume", "web"])?;
    // The probe guest now verifies its restored memory against its disk, and must report no errors.
    let now = pool.wait_probe("web", PATIENCE, "goes on from there", |now| now.pass >= then.pass + 2)?;
    ensure!(now.boots == then.boots && now.errors.is_empty(), "{then:?} {now:?}");
    Ok(())
}

#[test]
#[ignore = "the tests of the state show it without guests: `cargo xtask test --long`"]
fn a_vm_whose_memory_is_discarded_boots() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    start(&pool)?;
    pool.json(&["vm", "suspend", "web"])?;
    pool.json(&["vm", "resume", "web", "--discard-memory"])?;
    let now = pool.wait_probe("web", BOOT_DEADLINE, "boots anew", |now| {
        now.disk_counter > 0 && now.acked > now.disk_counter
    })?;
    ensure!(now.errors.is_empty(), "{now:?}");
    Ok(())
}

#[test]
#[ignore = "fills 2 GiB of memory and measures: `cargo xtask test --long`"]
fn a_vm_full_of_noise_goes_on_within_a_second_and_walks_its_memory_as_fast_as_a_volume_is_read() -> Result<()>
{
    let _turn = alone();
    let pool = Pool::builder().hosts(2).vm_memory_bytes(3 << 30).start()?;
    let taken = pool.measure_resume(2048)?;
    let ratio = taken.walk / taken.read;
    eprintln!("first page after {:.2} s, walk {ratio:.2} × reading a volume: {taken:?}", taken.first);
    ensure!(taken.first <= 1.0 && ratio <= 1.5, "{taken:?}");
    Ok(())
}
