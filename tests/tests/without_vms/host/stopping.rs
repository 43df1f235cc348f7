//! Tests of the check whether hosts may be switched off.

use anyhow::Result;
use serde_json::json;
use tests::wait::{PATIENCE, wait_for};
use tests::{Pool, in_turn, pool::Timing};

fn wait_ok_to_stop(pool: &Pool, host: &str) -> Result<()> {
    wait_for(PATIENCE, "the host may stop", || pool.run(&format!("host ok-to-stop {host}")).map(|_| true))
}

#[test]
fn a_second_host_may_not_stop_and_its_drain_only_warns() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).start()?;
    pool.run("volume create data --size 16MiB")?;
    wait_ok_to_stop(&pool, "h1")?;
    pool.poolctl(&["host", "ok-to-stop", "h9"])?.expect_code(3)?;
    let both = pool.poolctl(&["host", "ok-to-stop", "h2", "h3"])?.expect_code(4)?.stderr;
    assert!(both.contains("quorum") && both.contains("data"), "{both}");

    pool.host(2).kill9_host()?;
    pool.wait_host_state("h3", "lost", PATIENCE)?;
    pool.poolctl(&["host", "ok-to-stop", "h2"])?.expect_code(4)?;
    let warning = pool.poolctl(&["host", "drain", "h2"])?.ok()?.stderr;
    assert!(warning.contains("don't switch off h2"), "{warning}");
    pool.host(2).start_daemon()?;
    wait_ok_to_stop(&pool, "h2")
}

#[test]
fn the_only_voter_hands_over_its_vote_when_it_is_drained() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(2).timing(Timing::Fast).start()?;
    pool.poolctl(&["host", "ok-to-stop", "h1"])?.expect_code(4)?;
    pool.run("host drain h1")?;
    wait_ok_to_stop(&pool, "h1")?;
    pool.host(0).kill9_host()?;
    pool.wait_host_state("h1", "lost", PATIENCE)?;
    assert_eq!(pool.run("pool status")?["voters"], json!(["h2"]));
    Ok(())
}
