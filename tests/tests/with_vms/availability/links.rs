//! Tests of redundant links.

use super::support::{Guest, builder, fails_with, wait_output};
use anyhow::Result;
use tests::Link;
use tests::in_turn;
use tests::wait::{PATIENCE, wait_for};

#[test]
fn a_cut_link_pauses_no_guest_evicts_no_replica_and_aborts_no_migration() -> Result<()> {
    let _turn = in_turn();
    let pool = builder().start()?;
    let guest = Guest::start(&pool, "web", "h1")?;
    let version = guest.disk()?["isr_version"].clone();
    pool.add_spare_link()?;
    for bad in ["add main h1=10.9.0.1", "add x h1=10.9.0.1 h2=10.98.0.3", "add x h1=0.0.0.0", "remove x h1"] {
        fails_with(&pool, &format!("host link {bad}"), "BAD_LINK")?;
    }
    assert_eq!(pool.items(&["host", "link", "list"])?.len(), 6);

    pool.run("vm migrate web --to h2 --bandwidth 512KiB --policy must-finish --async")?;
    wait_output(&pool, "migration list", "copying", true)?;
    pool.set_link(0, Link::Main, false)?;
    wait_for(PATIENCE, "the migration ends", || {
        Ok(pool.items(&["migration", "list"])?[0]["outcome"] != "running")
    })?;
    assert_eq!(pool.vm_host("web")?, "h2", "{}", pool.run("migration list")?);
    wait_output(&pool, "alert list", "down between h1 and h2, h1 and h3", true)?;
    wait_output(&pool, "host link list", r#""udp_unreachable":["h2","h3"]"#, true)?;

    let guest = Guest::find(&pool, "web")?;
    (1..3).try_for_each(|host| pool.set_link(host, Link::Main, false))?;
    guest.keeps_writing(11, "the main switch fails")?;
    (0..3).try_for_each(|host| pool.set_link(host, Link::Main, true))?;
    assert_eq!((&guest.disk()?["isr_version"], pool.leader()?.name()), (&version, "h1"));
    Ok(())
}

#[test]
#[ignore = "waits for many timeouts: `cargo xtask test --long`"]
fn traffic_leaves_a_link_that_fails_in_one_direction_and_returns_to_it() -> Result<()> {
    let _turn = in_turn();
    let pool = builder().start()?;
    pool.add_spare_link()?;
    let guest = Guest::start(&pool, "web", "h2")?;
    let version = guest.disk()?["isr_version"].clone();
    let returns = || guest.log().map(|log| log.matches("address=10.99.0.1").count());
    for (from, to) in [(0, 1), (1, 0)] {
        let before = returns()?;
        pool.cut_one_way(from, to)?;
        guest.keeps_writing(5, "one direction fails")?;
        pool.heal()?;
        wait_for(PATIENCE, "storage returns to the main link", || Ok(returns()? > before))?;
    }
    pool.set_link(1, Link::Spare, false)?;
    wait_output(&pool, "alert list", "link spare", true)?;
    pool.run("host link remove spare h2")?;
    wait_output(&pool, "alert list", "link-down", false)?;
    assert_eq!(guest.disk()?["isr_version"], version);

    pool.set_link(2, Link::Main, false)?;
    pool.host(2).restart_daemon()?;
    guest.keeps_writing(20, "a daemon starts without its main link")?;
    assert_eq!(pool.run("host show h3")?["state"], "up");
    Ok(())
}

#[test]
#[ignore = "restarts all daemons: `cargo xtask test --long`"]
fn a_separate_storage_network_and_the_main_link_stand_in_for_each_other() -> Result<()> {
    let _turn = in_turn();
    let pool = builder().start()?;
    pool.add_spare_link()?;
    pool.run("host link remove spare h1 h2 h3")?;
    for host in pool.hosts() {
        let ip = format!("10.98.0.{}", host.index() + 1);
        host.configure("storage_address", format!("{ip}:7444"))?;
        host.configure("migration_address", ip.clone())?;
        host.restart_daemon()?;
        wait_output(&pool, "host link list", &ip, true)?;
    }
    let version = Guest::start(&pool, "web", "h2")?.disk()?["isr_version"].clone();
    for (link, name, target) in [(Link::Spare, "link storage", "h3"), (Link::Main, "link main", "h2")] {
        pool.set_link(1, link, false)?;
        Guest::find(&pool, "web")?.keeps_writing(4, name)?;
        wait_output(&pool, "alert list", name, true)?;
        pool.run(&format!("vm migrate web --to {target} --policy must-finish"))?;
        pool.set_link(1, link, true)?;
        wait_output(&pool, "alert list", "link-down", false)?;
    }
    assert_eq!(Guest::find(&pool, "web")?.disk()?["isr_version"], version);
    Ok(())
}
