//! Tests of a pool whose only host has lost its Raft log or snapshot.

use anyhow::{Context as _, Result};
use std::fs;
use std::path::Path;
use tests::contents::import;
use tests::wait::{PATIENCE, wait_for};
use tests::{Pool, in_turn, pool::Timing};

/// Flips a bit in the only file of `dir`.
fn corrupt(dir: &Path) -> Result<()> {
    let path = fs::read_dir(dir)?.next().context("the directory has a file")??.path();
    let mut bytes = fs::read(&path)?;
    *bytes.last_mut().context("the file is not empty")? ^= 1;
    Ok(fs::write(path, bytes)?)
}

#[test]
fn a_recovery_from_a_backup_keeps_the_snapshots_of_volumes() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    let host = pool.host(0);
    let data = host.data_dir().to_string_lossy().into_owned();
    let content = import(&pool, "data", 7, "1")?;
    pool.run("volume snapshot data kept")?;
    let mut refusals = Vec::new();
    // The first recovery replaces the log's entries with a Raft snapshot, on which the later rounds depend.
    for (round, (part, is_removed)) in
        [("raft", true), ("snapshots", false), ("snapshots", true)].into_iter().enumerate()
    {
        let file = |name: &str| pool.dir().join(format!("{name}-{round}")).to_string_lossy().into_owned();
        let (backup, exported) = (file("backup"), file("exported"));
        pool.poolctl(&["pool", "backup", &backup])?.ok()?;
        pool.run(&format!("host label h1 round={round}"))?;
        host.kill9_host()?;
        let dir = host.data_dir().join(part);
        if is_removed {
            fs::remove_dir_all(dir)?
        } else {
            corrupt(&dir)?
        }
        refusals.push(pool.poold_at(0, &["serve", "--data", &data])?.expect_code(1)?.stderr);

        let recover = ["recover", "--data", &data, "--from", &backup, "--the-majority-is-gone"];
        let plan = pool.poold_at(0, &recover)?.ok()?;
        assert!(!format!("{plan:?}").contains("deleted after the backup"), "{part}: {plan:?}");
        host.start_daemon()?;
        wait_for(PATIENCE, "the snapshot is exported", || {
            pool.poolctl(&["volume", "export", "data", "--snapshot", "kept", &exported])?.ok().map(|_| true)
        })?;
        assert!(fs::read(exported)? == content, "{part}: the snapshot differs");
    }
    for refusal in refusals {
        assert!(refusal.contains("keep the directory") && refusal.contains("--from BACKUP"), "{refusal}");
    }
    Ok(())
}
