//! Routers and tunnels meet failed daemons, hosts and links.

use super::support::*;
use anyhow::{Context as _, Result};
use std::path::Path;
use tests::fabric::{has_wireguard, nft, sh};
use tests::links::EchoStream;
use tests::routers::RouterWatch;
use tests::wait::{PATIENCE, wait_for};
use tests::{Link, Pool, in_turn};

fn wait_answers(watch: &RouterWatch, more: usize) -> Result<()> {
    let before = watch.answers().once.len();
    wait_for(PATIENCE, "a router answers", || Ok(watch.answers().once.len() > before + more))
}

fn router_namespace(pool: &Pool, host: usize) -> Result<String> {
    Ok(sh(&pool.namespaces(host)?.0, "ip link | grep -m1 -o 'poold-.*-net-.*'")?.trim().to_owned())
}

/// Runs a script in the namespace of a host's router.
fn in_router(pool: &Pool, host: usize, script: &str) -> Result<String> {
    sh(&router_namespace(pool, host)?, script)
}

#[test]
#[ignore = "waits for several leases: `cargo xtask test --long`"]
fn one_router_passes_frames_while_daemons_restart_hang_and_die() -> Result<()> {
    let _turn = in_turn();
    let pool = start(builder(3))?;
    create_network(&pool, "back", "--exit lan,ip=10.7.0.250 --router-host h2")?;
    start_probe(&pool, "h1", "--net back,forward=tcp/443:7")?;
    let (switch, host) =
        (switch(&pool)?, pool.host_named(&wait_router(&pool, "back", |host| host == "h2")?)?);
    let watch = RouterWatch::start(&switch, "guests0", OUTSIDE.into())?;
    let mut stream = EchoStream::open(&switch, (OUTSIDE, 443).into())?;
    let mut check = |fault: &str, is_back: bool| {
        wait_router(&pool, "back", |host| (host == "h2") == is_back)?;
        wait_answers(&watch, 100)?;
        assert_eq!(watch.answers().twice, 0, "{fault}");
        stream.continues().map(|gap| eprintln!("{fault}: the longest gap is {gap:.2?}"))
    };
    check("no fault", true)?;
    let namespace = in_router(&pool, 1, "ip -o link")?;
    host.restart_daemon()?;
    wait_answers(&watch, 900)?;
    check("the daemon restarts", true)?;
    assert_eq!(in_router(&pool, 1, "ip -o link")?, namespace);
    host.stop_all()?;
    check("the daemon hangs", false)?;
    host.cont_all()?;
    check("the daemon wakes with an old state", true)?;
    pool.cut(&[&[0, 2], &[1]])?;
    check("the host is cut off, but not from the LAN", false)?;
    pool.heal()?;
    check("the host returns", true)?;
    pool.add_spare_link()?;
    pool.set_link(1, Link::Main, false)?;
    check("the main link fails", true)?;
    pool.set_link(1, Link::Main, true)?;
    host.kill9_host()?;
    check("the daemon dies", false)?;
    drop(stream);

    // Without its gate, the dead daemon's router is what the watch must detect.
    in_router(&pool, 1, "nft delete table netdev gate")?;
    wait_for(PATIENCE, "two routers answer", || Ok(watch.answers().twice > 0))
}

#[test]
#[ignore = "waits for probes and leases: `cargo xtask test --long`"]
fn hosts_report_blocked_ports_small_links_taken_addresses_and_missing_programs() -> Result<()> {
    let _turn = in_turn();
    let pool = start(builder(3))?;
    let (second, switch) = pool.namespaces(1)?;
    sh(&switch, "ip address add 10.7.0.250/24 dev guests0; ip link set p3 mtu 1400")?;
    nft(
        &second,
        "table ip own { chain in { type filter hook input priority 0; udp dport 7444-7445 drop; }; }\n",
    )?;
    // The daemons' own packets must still fit.
    (0..3).try_for_each(|host| {
        sh(&pool.namespaces(host)?.0, "ip route replace 10.99.0.0/24 dev eth0 advmss 1300").map(drop)
    })?;
    // The probes of the first network stand for the second.
    create_network(&pool, "first", "--exit none --router-host h2")?;
    create_network(&pool, "back", "--exit lan,ip=10.7.0.250 --router-host h1")?;
    for text in ["also has its address 10.7.0.250", "allow UDP port 744", "raise the MTU"] {
        wait_output(&pool, "net show back", text, true)?;
    }
    wait_output(&pool, "alert list", "router-down", true)?;
    assert!(!in_router(&pool, 0, "ip address")?.contains("10.7.0.250"));
    sh(&switch, "ip address delete 10.7.0.250/24 dev guests0; ip link set p3 mtu 1500")?;
    sh(&second, "nft flush ruleset")?;
    wait_output(&pool, "net show back", "degraded", false)?;
    wait_router(&pool, "back", |_| true)?;
    if !has_wireguard(&switch) {
        assert!(sh(&second, "nft list ruleset")?.contains("udp dport 7445 drop"));
        let tables = sh(&second, "nft list tables")?;
        let table = tables.lines().find(|line| line.ends_with("_overlay")).context("the tunnels' table")?;
        sh(&second, &format!("nft flush {table}"))?;
        wait_for(PATIENCE, "the emptied table is filled again", || {
            Ok(sh(&second, "nft list ruleset")?.contains("udp dport 7445 drop"))
        })?;
        pool.run("net create secret --private")?;
        wait_output(&pool, "net show secret", "modprobe wireguard", true)?;
    }
    pool.host(2).kill9_daemon()?;
    pool.host(2).start_daemon_with(&[("PATH".into(), "/usr/bin".into())])?;
    wait_output(&pool, "net show back", "dnsmasq-base", true)?;
    let folder = Path::new("/run/poold-routers").join(router_namespace(&pool, 0)?);
    pool.run("net delete back")?;
    wait_for(PATIENCE, "its links and files are gone", || {
        Ok(!folder.exists() && !sh(&pool.namespaces(0)?.0, "ip link show master guest0")?.contains("prex"))
    })
}

#[test]
#[ignore = "waits for a lease: `cargo xtask test --long`"]
fn the_router_of_a_single_host_outlives_its_daemon() -> Result<()> {
    let _turn = in_turn();
    let pool = start(builder(1))?;
    create_network(&pool, "back", "--exit lan,ip=10.7.0.250")?;
    wait_router(&pool, "back", |_| true)?;
    wait_for(PATIENCE, "the gate needs no lease", || {
        Ok(!in_router(&pool, 0, "nft list ruleset")?.contains("@lease"))
    })?;
    pool.host(0).kill9_daemon()?;
    wait_answers(&RouterWatch::start(&switch(&pool)?, "guests0", OUTSIDE.into())?, 1200)
}
