//! Containers on private networks: ports, names, IPv6, the clock and full volumes.

use super::support::*;
use anyhow::Result;
use std::time::{Duration, Instant, UNIX_EPOCH};
use tests::fabric::{in_namespace, sh};
use tests::wait::{PATIENCE, wait_for};
use tests::{Pool, Running, containers::Image, in_turn};

const RUN: &str = "busybox:test --machine q35 -m 160MiB";
const SERVE: &str = "-- exec httpd -f -h /etc";

#[test]
#[ignore = "boots Linux on an emulated CPU: `cargo xtask test --long`"]
fn containers_publish_ports_find_each_other_and_follow_their_host() -> Result<()> {
    let _turn = in_turn();
    let pool = with_images(2, &[Image::Busybox])?;
    let (first, switch) = pool.namespaces(0)?;
    (0..2).try_for_each(|host| sh(&pool.namespaces(host)?.0, "iptables-nft -P FORWARD DROP").map(drop))?;
    let upstream = [
        "--no-daemon",
        "--conf-file=/dev/null",
        "--no-resolv",
        "--log-facility=-",
        "--address=/outside.test/10.99.0.254",
    ];
    let _upstream = Running(in_namespace(&switch, "dnsmasq".as_ref()).args(upstream).spawn()?);
    create_network(&pool, "default", "10.8.0.0/24 --ipv6 ula --dns 10.99.0.254 --router-host h1")?;
    run(&pool, &format!("container run web {RUN} --host h2 -p 8080:80 -v data:/data,size=64MiB {SERVE}"))?;
    run(
        &pool,
        &format!("container run db {RUN} --host h1 --net default,ip=10.8.0.77,alias=postgres {SERVE}"),
    )?;
    for client in [&switch, &first] {
        assert_eq!(get(client, ([10, 99, 0, 1], 8080), "/hostname")?, "web");
    }
    assert_eq!(exec(&pool, "db", "wget -qO- 10.99.0.1:8080/hostname")?, "web\n");
    assert_eq!(exec(&pool, "web", "grep -q postgres /etc/hosts; wget -qO- postgres/hostname")?, "db\n");
    exec(
        &pool,
        "web",
        "nslookup -type=a db.default.internal | grep 10.8.0.77; ping -4 -c1 outside.test; ping -c1 -s 4000 db",
    )?;
    assert!(exec(&pool, "web", "ping -c1 -W2 10.99.0.2 || ping -c1 -W2 10.99.0.1").is_err());
    let ipv6 = exec(&pool, "db", "ip -6 address show scope global | grep -o 'fd[0-9a-f:]*'")?;
    exec(&pool, "web", &format!("ping -c1 {ipv6}"))?;
    wait_output(&pool, "event audit", "ping -c1 fd", true)?;

    let listener = tests::links::within(&first, || Ok(std::net::TcpListener::bind("0.0.0.0:8080")?))?;
    wait_output(&pool, "net show default", "listens on tcp/8080", true)?;
    drop(listener);
    check_clock(&pool)?;
    exec(&pool, "web", "cat /dev/zero > /data/fill || true")?;
    wait_output(&pool, "alert list", "poolctl volume resize data", true)?;
    pool.run("volume resize data 256MiB")?;
    wait_output(&pool, "alert list", "container-volume-full", false)?;
    check_repair_and_deletion(&pool)
}

fn check_clock(pool: &Pool) -> Result<()> {
    pool.run("vm pause web")?;
    let paused = Instant::now();
    wait_for(PATIENCE, "the guest's clock falls behind", || Ok(paused.elapsed() > Duration::from_secs(6)))?;
    pool.run("vm resume web")?;
    wait_for(PATIENCE, "the clock is right", || {
        let before = UNIX_EPOCH.elapsed()?.as_secs();
        let guest = exec(pool, "web", "date +%s")?.trim().parse()?;
        Ok((before..=UNIX_EPOCH.elapsed()?.as_secs()).contains(&guest))
    })
}

fn check_repair_and_deletion(pool: &Pool) -> Result<()> {
    assert!(run(pool, "container update db --entrypoint /missing").is_err());
    run(pool, "container update db --undo")?;
    wait_exec(pool, "web", "wget -qO- db/hostname")?;
    pool.run("vm snapshot db kept")?;
    fails_with(pool, "container rm db --force", "VOLUME_HAS_SNAPSHOTS")?;
    assert_eq!(pool.vm("db")?["state"], "running");
    Ok(())
}

#[test]
#[ignore = "boots Linux on an emulated CPU: `cargo xtask test --long`"]
fn a_nat_network_forwards_ports_and_becomes_private_with_a_routed_prefix() -> Result<()> {
    let _turn = in_turn();
    let pool = with_images(2, &[Image::Busybox])?;
    let switch = switch(&pool)?;
    pool.run("net create lab --nat 10.8.0.0/24")?;
    run(&pool, &format!("container run web {RUN} --host h2 --net lab,lan,ip=manual -p 80 {SERVE}"))?;
    assert_eq!(get(&switch, ([10, 99, 0, 2], 80), "/hostname")?, "web");
    assert_eq!(exec(&pool, "web", "ip -4 address show eth1")?, "");
    let convert = "net set lab --private --plain --exit lan,ip=10.7.0.250 --ipv6-prefix 2001:db8:8::/64 --router-host h1";
    fails_with(&pool, convert, "VM_RUNS_ON_NETWORK")?;
    pool.run("vm stop web --force")?;
    let next_hop = pool.run(convert)?["router"]["ipv6_next_hop"].to_string();
    sh(
        &switch,
        &format!(
            "ip address add 2001:db8:7::1/64 dev guests0 nodad; ip route add 2001:db8:8::/64 via {next_hop} dev guests0"
        ),
    )?;
    let advertise = [
        "--no-daemon",
        "--conf-file=/dev/null",
        "--port=0",
        "--leasefile-ro",
        "--quiet-ra",
        "--dhcp-range=2001:db8:7::,ra-only",
    ];
    let _router = Running(in_namespace(&switch, "dnsmasq".as_ref()).args(advertise).spawn()?);
    run(&pool, "container start web")?;
    wait_exec(&pool, "web", "ping -c1 -I eth0 2001:db8:7::1")?;

    // A connection that the guest has opened survives the router's move.
    let listener = tests::links::within(&switch, || Ok(std::net::TcpListener::bind("10.7.0.254:9")?))?;
    exec(
        &pool,
        "web",
        "setsid sh -c 'while usleep 50000; do echo; done | nc 10.7.0.254 9' >/dev/null 2>&1 & usleep 900000",
    )?;
    listener.set_nonblocking(true)?;
    let (mut stream, from) =
        tests::wait_until(PATIENCE, "the guest connects", || Ok(Some(listener.accept()?)))?;
    assert_eq!(from.ip(), std::net::IpAddr::from(OUTSIDE));
    pool.run("net set lab --router-host h2")?;
    wait_router(&pool, "lab", |host| host == "h2")?;
    stream.set_read_timeout(Some(PATIENCE))?;
    Ok(std::io::Read::read_exact(&mut stream, &mut [0; 150])?)
}
