//! Connections follow a VM and its router.

use super::support::*;
use anyhow::Result;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;
use tests::links::{EchoStream, within};
use tests::routers::RouterWatch;
use tests::wait::{PATIENCE, wait_for};
use tests::{fabric::sh, in_turn};

#[test]
fn a_filtered_stream_survives_a_migration_a_drain_of_its_router_and_a_suspend() -> Result<()> {
    let _turn = in_turn();
    let pool = start(builder(2))?;
    let switch = switch(&pool)?;
    create_network(&pool, "back", "10.8.0.0/16 --exit lan,ip=10.7.0.250 --router-host h1")?;
    pool.run("firewall create echo --in tcp/7,from=10.7.0.254 --in udp/7 --out icmp --selector app=echo")?;
    start_probe(&pool, "h1", "--net back,ip=10.8.0.10,forward=udp/7,rate=1MiB --label app=echo")?;
    pool.run("net forward add back tcp/443 --to web:7")?;
    wait_router(&pool, "back", |host| host == "h1")?;
    let watch = RouterWatch::start(&switch, "guests0", OUTSIDE.into())?;
    let mut stream = EchoStream::open(&switch, (OUTSIDE, 443).into())?;
    let udp = within(&switch, || Ok(UdpSocket::bind("0.0.0.0:0")?))?;
    udp.set_read_timeout(Some(Duration::from_secs(1)))?;
    let echoes = || {
        Ok(udp.send_to(&[7; 64], SocketAddr::from((OUTSIDE, 7))).and_then(|_| udp.recv(&mut [0; 64])).is_ok())
    };
    for commands in [
        &["vm migrate web --to h2 --policy must-finish"][..],
        &["host drain h1"],
        &["vm suspend web", "vm resume web"],
    ] {
        (0..2).try_for_each(|_| wait_for(PATIENCE, "a datagram is echoed", echoes))?;
        stream.continues()?;
        commands.iter().try_for_each(|command| run(&pool, command).map(drop))?;
        eprintln!("{commands:?}: the longest gap is {:.2?}", stream.continues()?);
        // The UDP flow is idle, so only the saved table can have brought it along.
        wait_output(&pool, "vm show web", r#""connections":2"#, true)?;
    }
    drop(stream);
    wait_router(&pool, "back", |host| host == "h2")?;
    assert!(matches!(&*watch.answers(), it if it.twice == 0 && !it.once.is_empty()));

    let explained = run(&pool, "firewall explain 10.7.0.254 web tcp/7")?;
    assert!(
        ["allowed", "forward tcp/443:7", "echo: --in tcp/7,from=10.7.0.254"]
            .iter()
            .all(|it| explained.contains(it)),
        "{explained}"
    );
    assert_eq!(pool.run("firewall explain 10.7.0.253 web tcp/7")?["allowed"], false);
    pool.run("firewall set echo --in tcp/7,from=10.7.0.254")?;
    wait_for(PATIENCE, "the flow ends", || {
        Ok(!echoes()? && pool.run("vm show web")?.to_string().contains("in udp 10.7.0.254"))
    })?;
    // The process has kept the addresses of the rule that stays, which were not sent again.
    EchoStream::open(&switch, (OUTSIDE, 443).into())?.continues()?;
    for host in pool.hosts() {
        assert!(!std::fs::read_to_string(host.log_path())?.contains("policy is not in force"));
    }
    pool.run("vm label web app=other")?;
    wait_for(PATIENCE, "the NIC is open again", echoes)?;
    pool.run("net forward remove back udp/7")?;
    wait_for(PATIENCE, "the flow ends with its forward", || Ok(!echoes()?))
}

#[test]
fn a_trunk_joins_its_vlans_on_a_bridge_that_filters_them() -> Result<()> {
    let _turn = in_turn();
    let pool = start(builder(1))?;
    let host = pool.namespaces(0)?.0;
    if sh(&host, "ip link set guest0 type bridge vlan_filtering 1").is_err() {
        skip::skip(skip::Need::Machine("a kernel with VLANs"));
    }
    start_probe(&pool, "h1", "--net lan,vlans=1-20")?;
    let has_vlans =
        |ids| wait_for(PATIENCE, ids, || Ok(sh(&host, "bridge -compressvlans vlan show")?.contains(ids)));
    has_vlans("2-20")?;
    pool.run("vm set web --nic lan,vlans=300-310")?;
    has_vlans("300-310")
}
