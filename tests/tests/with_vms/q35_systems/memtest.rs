//! memtest86+ checks the guest's memory while the VM migrates, also between versions of QEMU.

use super::support::{VM, import, migrate, poolctl, start_pool, upgrade_qemu};
use anyhow::{Context as _, Result, ensure};
use std::fs;
use tests::wait::{PATIENCE, wait_for};
use tests::{Follower, alone, debian::systems};

/// The host with the newer QEMU.
const NEWER: &str = "h3";
const TARGETS: [&str; 10] = ["h2", "h1", NEWER, "h2", "h1", "h2", NEWER, "h1", "h2", "h1"];

/// The cursor movement that precedes the percentage of the current test.
const PROGRESS: &str = "\x1b[3;35H";

/// Returns the word after each occurrence of a label. memtest86+ redraws its status every few seconds.
fn values<'a>(screens: &'a str, label: &str) -> Vec<&'a str> {
    screens.split(label).skip(1).filter_map(|rest| Some(rest.trim_start().split_once(' ')?.0)).collect()
}

/// Waits until memtest86+ has made progress, and checks that it has never counted an error.
fn check_progress(console: &Follower) -> Result<()> {
    let seen = values(&console.text(), PROGRESS).len();
    let waited = wait_for(PATIENCE, "memtest86+ makes progress", || {
        let screens = console.text();
        let mut percentages = values(&screens, PROGRESS).split_off(seen);
        percentages.dedup();
        Ok(percentages.len() >= 3)
    });
    let screens = console.text();
    waited.with_context(|| format!("{screens:?}"))?;
    let errors = values(&screens, "Errors:");
    ensure!(!errors.is_empty() && errors.iter().all(|count| *count == "0"), "error counts: {errors:?}");
    Ok(())
}

#[test]
#[ignore = "ten migrations of a busy emulated guest: `cargo xtask test --long`"]
fn memtest_finds_no_error_during_ten_migrations_between_two_qemu_versions() -> Result<()> {
    let _turn = alone();
    let cd = systems::build("memtest")?.join("memtest.iso");
    let pool = start_pool()?;
    upgrade_qemu(&pool, NEWER)?;
    import(&pool, "image", "memtest", &cd)?;
    poolctl(&pool, "vm create guest --cdrom memtest --vcpus 1 --memory 64MiB --net lan --disk-size 16MiB")?;
    pool.start_vm(VM, Some("h1"))?;
    let console = Follower::open(&pool, VM)?;
    check_progress(&console)?;
    for target in TARGETS {
        migrate(&pool, target)?;
        let processes = pool.vm_process(VM)?.process.family();
        let mut programs = processes.iter().filter_map(|process| process.arguments().into_iter().next());
        let newer = fs::canonicalize(systems::newer_qemu()?)?;
        assert_eq!(programs.any(|program| newer == program), target == NEWER);
        check_progress(&console).with_context(|| format!("after the migration to {target}"))?;
    }
    let screens = console.text();
    // The first screen shows no time yet.
    let times = values(&screens, "Time:").split_off(1);
    assert!(times.len() > TARGETS.len() && times.is_sorted(), "memtest86+ has restarted: {times:?}");
    Ok(())
}
