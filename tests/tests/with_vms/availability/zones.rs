//! Tests of two rooms with a witness.

use super::support::{Guest, builder, fails_with, wait_output};
use anyhow::Result;
use tests::Link;
use tests::alone;
use tests::wait::PATIENCE;

#[test]
#[ignore = "needs six hosts: `cargo xtask test --long`"]
fn two_rooms_with_a_witness_survive_the_loss_of_either() -> Result<()> {
    // This pool needs most of a CPU. With much less, its leader misses heartbeats.
    let _turn = alone();
    let mut pool = builder().hosts(4).start()?;
    for (name, host) in [("web", "h1"), ("db", "h4")] {
        Guest::start(&pool, name, host)?;
        pool.run(&format!("volume set {name}-disk --replicas 4"))?;
        pool.wait_in_sync(&format!("{name}-disk"), 4, PATIENCE)?;
    }
    pool.add_host()?;
    pool.wait_hosts_up()?;
    pool.set_zones("aaabb".chars())?;
    fails_with(&pool, "ha plan --fail-zone a", "ZONE_AT_RISK")?;
    fails_with(&pool, "ha plan --fail-zone c", "NOT_FOUND")?;
    wait_output(&pool, "pool status", "zone a has 3 of 5 votes", true)?;
    let witness = pool.prepare_host()?.index();
    assert!(pool.join_command(witness, &pool.create_token(&[])?).arg("--witness").output()?.status.success());
    pool.host(witness).start_daemon()?;

    for (zone, hosts, [lost, kept]) in [("a", 0..3, ["web", "db"]), ("b", 3..5, ["db", "web"])] {
        wait_output(&pool, "pool status", r#""warnings":[]"#, true)?;
        wait_output(&pool, "task list", r#""running""#, false)?;
        ["web-disk", "db-disk"].iter().try_for_each(|disk| pool.wait_in_sync(disk, 4, PATIENCE))?;
        if zone == "b" {
            pool.run("vm migrate web --to h2 --policy must-finish")?;
        }
        pool.run(&format!("ha plan --fail-zone {zone}"))?;
        let (lost, kept) = (Guest::find(&pool, lost)?, Guest::find(&pool, kept)?);
        let fault = format!("room {zone} fails while {} leads", pool.leader()?.name());
        hosts.clone().try_for_each(|host| pool.set_link(host, Link::Main, false))?;
        kept.keeps_writing(12, &fault)?;
        lost.restarted(lost.acknowledged()?)?;
        wait_output(&pool, "pool status", "one zone has all in-sync replicas", true)?;
        hosts.clone().try_for_each(|host| pool.set_link(host, Link::Main, true))?;
        pool.wait_hosts_up()?;
    }
    Ok(())
}
