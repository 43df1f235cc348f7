//! Tests that hosts without quorum report their last known state with its timestamp, and never appear healthy.

use anyhow::Result;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tests::wait::wait_for;
use tests::{Pool, in_turn, pool::Timing};

/// Timeout that covers elections and daemon restarts, on two busy cores.
const SOON: Duration = Duration::from_secs(120);

fn now_ms() -> Result<u64> {
    Ok(u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis())?)
}

#[test]
fn the_last_host_shows_the_last_state_with_its_time_and_exit_code_5() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).start()?;
    let host = pool.host(0);
    let health = || host.http("/healthz");
    host.configure_metrics()?;
    host.restart_daemon()?;
    pool.json(&["volume", "create", "data", "--size", "16MiB"])?;
    wait_for(SOON, "the host is well", || Ok(health().is_ok_and(|text| text.contains("200 OK"))))?;
    assert_eq!(host.metric("pool_raft_has_leader")?, Some(1));
    for other in &pool.hosts()[1..] {
        other.kill9_host()?;
    }
    let killed_ms = now_ms()?;

    let reads: [&[&str]; 8] = [
        &["pool", "status"],
        &["host", "list"],
        &["host", "show", "h1"],
        &["vm", "list"],
        &["volume", "list"],
        &["volume", "health"],
        &["event", "list"],
        &["ha", "plan"],
    ];
    for command in reads {
        let seen = pool.poolctl(&[command, &["-o", "json"]].concat())?.expect_code(5)?;
        let since_ms = seen.json()?["stale_since_ms"].as_u64().unwrap_or_default();
        // The reported time must be close to when the other hosts were killed, because a host rechecks its quorum
        // within one lease period.
        assert!(since_ms.abs_diff(killed_ms) < 30_000, "{command:?}: {since_ms}, killed at {killed_ms}");
        assert!(seen.stderr.contains("NO_QUORUM"), "{command:?}: {}", seen.stderr);
    }
    let table = pool.poolctl(&["volume", "list"])?.expect_code(5)?;
    assert!(table.stdout.starts_with("as of 2") && table.stdout.contains("data"), "{}", table.stdout);
    // Without quorum, an unknown volume yields the no-quorum error instead of "not found", because the other hosts may
    // have created it in the meantime.
    pool.poolctl(&["volume", "show", "nothing"])?.expect_code(5)?;
    let change = pool.poolctl(&["volume", "create", "more", "--size", "16MiB"])?.expect_code(5)?;
    assert!(change.stderr.contains("hosts h2, h3 do not answer"), "{}", change.stderr);
    wait_for(SOON, "the host is not well", || Ok(health()?.contains("503")))?;
    assert!(health()?.contains("no quorum of the pool's voters has been reached for"), "{}", health()?);
    assert_eq!(host.metric("pool_raft_has_leader")?, Some(0));

    pool.host(1).start_daemon()?;
    wait_for(SOON, "the pool has a majority", || Ok(pool.poolctl(&["pool", "status"])?.code == 0))?;
    let list = pool.json(&["volume", "list"])?;
    assert!(list.get("stale_since_ms").is_none(), "{list}");
    wait_for(SOON, "the host is well again", || Ok(health()?.contains("200 OK")))
}

#[test]
fn a_host_that_is_cut_off_is_passed_over_while_others_have_the_pool() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(2).timing(Timing::Fast).start()?;
    // Kill the only voter, which leaves the second host without a quorum and with stale state.
    pool.host(0).kill9_host()?;
    let alone = pool.poolctl(&["host", "list"])?.expect_code(5)?;
    assert!(alone.stdout.starts_with("as of 2"), "{}", alone.stdout);
    pool.host(0).start_daemon()?;
    wait_for(SOON, "the voter is back", || Ok(pool.poolctl(&["host", "list"])?.code == 0))?;
    let warnings = pool.json(&["pool", "status"])?["warnings"].to_string();
    assert!(warnings.contains("everything depends on host h1, the only voter"), "{warnings}");
    Ok(())
}
