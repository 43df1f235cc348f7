//! Tests of VM networks: guests on different hosts reach each other, also during live migration, and stopped VMs leave
//! no network devices behind.

use anyhow::{Context, Result};
use serde_json::Value;
use std::collections::BTreeSet;
use std::net::{SocketAddr, UdpSocket};
use std::process::Command;
use std::time::Duration;
use tests::fabric::{Network, ip};
use tests::links::{EchoStream, Sniffer, dhcp_server, echo, has_carrier, links, taps, within};
use tests::wait::{PATIENCE, wait_for, wait_until};
use tests::{Pool, in_turn, pool::Timing};

/// Ethernet type of reverse ARP, which announces a NIC's MAC address after a live migration.
const RARP: u16 = 0x8035;

/// Starts a pool in network namespaces.
fn pool(hosts: usize) -> Result<Pool> {
    let pool = Pool::builder().hosts(hosts).network(Network::Namespaces).timing(Timing::Fast).start()?;
    pool.connect_guests()?;
    pool.import_probe()?;
    Ok(pool)
}

fn start(pool: &Pool, name: &str, net: &str, peer: &str, host: &str) -> Result<Value> {
    let cmdline = format!("wss=2M net=1 peer={peer}");
    let arguments = ["--vcpus", "1", "--memory", "64MiB", "--kernel", "probe", "--cmdline", &cmdline];
    let vm = pool.json(&[&["vm", "create", name, "--net", net][..], &arguments].concat())?;
    pool.start_vm(name, Some(host))?;
    Ok(vm)
}

fn wait_echoes(pool: &Pool, name: &str, more: u64) -> Result<()> {
    let before = pool.probe(name)?.net_echoed;
    pool.wait_probe(name, PATIENCE, "hears its peer", |now| now.net_echoed >= before + more).map(drop)
}

#[test]
fn guests_on_two_hosts_talk_and_go_on_while_either_moves() -> Result<()> {
    let _turn = in_turn();
    let pool = pool(2)?;
    pool.json(&["net", "create", "lan", "--bridge", "guest0", "--subnet", "10.7.0.0/24"])?;
    let one = start(&pool, "one", "lan", "10.7.0.3", "h1")?;
    start(&pool, "two", "lan", "10.7.0.2", "h2")?;
    let nic = &one["nics"][0];
    assert_eq!((nic["network"].as_str(), nic["ip"].as_str()), (Some("lan"), Some("10.7.0.2")), "{one}");
    for name in ["one", "two"] {
        wait_echoes(&pool, name, 8)?;
    }
    assert_eq!(pool.probe("one")?.address, "10.7.0.2", "by DHCP");

    let mac = nic["mac"].as_str().context("a hardware address")?;
    let mac: Vec<u8> = mac.split(':').map(|byte| u8::from_str_radix(byte, 16)).collect::<Result<_, _>>()?;
    let (first, outside) = pool.namespaces(0)?;
    // Keep a TCP stream open from outside the pool to the VM, whichever host it runs on.
    let mut stream = EchoStream::open(&outside, SocketAddr::from(([10, 7, 0, 2], 7)))?;
    let switch = Sniffer::open(&outside, RARP)?;
    for (name, target) in [("one", "h2"), ("two", "h1"), ("one", "h1")] {
        assert_eq!(pool.json(&["vm", "migrate", name, "--to", target])?["outcome"], "done");
        wait_echoes(&pool, "one", 8)?;
        wait_echoes(&pool, "two", 8)?;
        let before = stream.echoed()?;
        wait_for(PATIENCE, "the stream goes on", || Ok(stream.echoed()? >= before + 4))?;
    }
    drop(stream);
    // VM `one` has migrated twice, so the switch must have seen at least two RARP announcements from it.
    let mut announced = 0;
    wait_for(PATIENCE, "the switch is told where the VM is", || {
        while let Some(frame) = switch.next()? {
            announced += usize::from(frame.get(6..12) == Some(&mac[..]));
        }
        Ok(announced >= 2)
    })?;
    let (second, _) = pool.namespaces(1)?;
    wait_for(PATIENCE, "only the taps of both VMs are left, at their host", || {
        Ok((taps(&first)?.len(), taps(&second)?.len()) == (2, 0))
    })?;

    // Killing the VM process removes its tap device, and the VM restarts with the same address.
    let process = pool.vm_process("one")?.process;
    let names = || -> Result<BTreeSet<String>> {
        Ok(taps(&first)?.iter().filter_map(|tap| tap["ifname"].as_str().map(ToOwned::to_owned)).collect())
    };
    let before = names()?;
    process.kill9()?;
    wait_echoes(&pool, "one", 8)?;
    assert_eq!(pool.probe("one")?.address, "10.7.0.2");
    let now = names()?;
    assert_eq!((now.len(), now.intersection(&before).count()), (2, 1), "{before:?}, now {now:?}");
    for name in ["one", "two"] {
        pool.json(&["vm", "stop", name])?;
    }
    wait_for(PATIENCE, "no tap is left", || Ok(taps(&first)?.is_empty()))?;
    Ok(())
}

#[test]
fn a_vm_without_a_lease_is_unplugged_and_a_network_behind_nat_comes_and_goes() -> Result<()> {
    let _turn = in_turn();
    // The guests of a single host need no lease.
    let pool = pool(2)?;
    let (host, lan) = pool.namespaces(0)?;
    // A guest network must not overlap the hosts' subnet, or traffic for other hosts would be routed to the guests.
    let refused = pool.poolctl(&["net", "create", "lab", "--nat", "10.99.0.0/16"])?;
    assert!(refused.code == 4 && refused.stderr.contains("host h1"), "{refused:?}");
    let gateway = ["--dns", "10.8.0.1", "--open", "10.8.0.1"];
    let net = pool.json(&[&["net", "create", "lab", "--nat", "10.8.0.0/24"][..], &gateway].concat())?;
    assert_eq!(net["gateway"], "10.8.0.1", "{net}");
    let bridge = format!("pnet{}", net["id"].as_str().context("an id")?.trim_start_matches("net-"));
    let find = |name: &str| -> Result<Option<Value>> {
        Ok(links(&host)?.into_iter().find(|link| link["ifname"] == name))
    };
    wait_for(PATIENCE, "the host has the gateway", || {
        Ok(find(&bridge)?.is_some_and(|link| link["addr_info"][0]["local"] == "10.8.0.1"))
    })?;
    echo(&host, "10.8.0.1:7")?;
    start(&pool, "web", "lab", "10.8.0.1", "h1")?;
    wait_echoes(&pool, "web", 8)?;
    let refused = pool.poolctl(&["net", "delete", "lab"])?;
    assert_eq!(refused.code, 4, "{refused:?}");
    assert!(rules(&host)?.contains("ip saddr 10.8.0.0/24"), "{}", rules(&host)?);

    // Without lease renewal, the VM pauses and its tap device loses its carrier.
    let daemon = pool.host_named("h1")?;
    let tap = wait_until(PATIENCE, "the cable is in", || Ok(taps(&host)?.into_iter().find(has_carrier)))?;
    daemon.kill9_daemon()?;
    let carrier = || -> Result<bool> {
        let found = taps(&host)?.into_iter().find(|found| found["ifname"] == tap["ifname"]);
        found.as_ref().map(has_carrier).context("the VM process still has its tap")
    };
    wait_for(PATIENCE, "the cable is out", || Ok(!carrier()?))?;
    daemon.start_daemon()?;
    pool.wait_hosts_up()?;
    wait_for(PATIENCE, "the cable is in again", carrier)?;
    wait_echoes(&pool, "web", 8)?;
    pool.run("host remove h2")?;

    pool.json(&["vm", "stop", "web"])?;
    pool.json(&["vm", "delete", "web"])?;
    pool.json(&["net", "delete", "lab"])?;
    wait_for(PATIENCE, "bridge and rules are gone", || {
        Ok(find(&bridge)?.is_none() && !rules(&host)?.contains("10.8.0.0/24"))
    })?;
    // A missing bridge is reported with a remedy, and no VM is placed on that host.
    pool.json(&["net", "create", "far", "--bridge", "nowhere0"])?;
    start(&pool, "lost", "far", "10.8.0.1", "h1").unwrap_err();
    wait_for(PATIENCE, "the host says what it lacks", || {
        Ok(pool.json(&["net", "show", "far"])?["hosts"][0]["state"] == "missing")
    })?;
    let refused = pool.poolctl(&["vm", "start", "lost"])?;
    let says = |text: &str| refused.stderr.contains(text);
    assert!(says("network far is missing at host h1") && says("ip link add nowhere0"), "{refused:?}");

    // Occupy the subnet's first guest address on the LAN: the VM must then get the next address. Also check that the
    // host's bridge keeps its MAC address and MTU.
    ip(&["-n", &lan, "address", "add", "10.7.0.2/24", "dev", "guests0"])?;
    let created =
        pool.poolctl(&["net", "create", "lan", "--bridge", "guest0", "--subnet", "10.7.0.0/24"])?.ok()?;
    assert!(created.stderr.contains("net set lan --range"), "{created:?}");
    let before = find("guest0")?.context("its bridge")?;
    assert_eq!(start(&pool, "second", "lan", "10.7.0.254", "h1")?["nics"][0]["ip"], "10.7.0.2");
    assert_eq!(pool.vm("second")?["nics"][0]["ip"], "10.7.0.3");
    let lan = pool.json(&["net", "show", "lan"])?;
    assert!(lan["in_use"][0].as_str().is_some_and(|it| it.starts_with("10.7.0.2 ")), "{lan}");
    let after = find("guest0")?.context("its bridge")?;
    assert_eq!([&before["address"], &before["mtu"]], [&after["address"], &after["mtu"]]);
    let tap = taps(&host)?.pop().context("its tap")?;
    assert!(tap["address"].as_str().is_some_and(|mac| mac.starts_with("fe:")), "{tap}");
    Ok(())
}

#[test]
fn on_a_lan_with_its_own_dhcp_server_a_guest_is_found_by_its_packets() -> Result<()> {
    let _turn = in_turn();
    let pool = pool(2)?;
    let (_, lan) = pool.namespaces(0)?;
    pool.json(&["net", "create", "lan", "--bridge", "guest0"])?;
    dhcp_server(&lan, [10, 7, 0, 255].into(), [10, 7, 0, 77].into())?;
    echo(&lan, "10.7.0.254:7")?;
    let disk = pool.dir().join("disk.raw");
    std::fs::write(&disk, vec![1; 1 << 20])?;
    let disk = disk.to_str().context("a name")?;
    let guest = [
        "--kernel",
        "probe",
        "--cmdline",
        "wss=2M net=1 peer=10.7.0.254",
        "--vcpus",
        "1",
        "--memory",
        "64MiB",
    ];
    pool.json(&[&["template", "import", "base", disk, "--user", "ann"][..], &guest].concat())?;
    let key =
        "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJ3+9WzGEkCBBBmk2FhKBbRTVGBRDFGBzGmbtKzx1kD7 ann@example.org";
    let made =
        pool.poolctl(&["vm", "create", "web", "--from", "base", "--net", "lan", "--ssh-key", key])?.ok()?;
    assert!(made.stdout.contains("Log in with: ssh ann@10.7.0.77"), "{}", made.stdout);

    let shown = |vm: &Value| (vm["nics"][0]["ip"].clone(), vm["nics"][0]["guest_addresses"].clone());
    let expected = ("".into(), vec!["10.7.0.77"].into());
    assert_eq!(shown(&pool.json(&["vm", "show", "web"])?), expected);
    assert_eq!(shown(&pool.items(&["vm", "list"])?[0]), expected);
    // After a migration, the new host learns the guest's address as soon as the guest answers an ARP request.
    let host = pool.vm("web")?["host"].clone();
    let target = if host == "h1" { "h2" } else { "h1" };
    assert_eq!(pool.json(&["vm", "migrate", "web", "--to", target])?["outcome"], "done");
    wait_for(PATIENCE, "its new host hears the guest", || {
        ip(&["-n", &lan, "neigh", "flush", "all"])?;
        Ok(shown(&pool.json(&["vm", "show", "web"])?) == expected)
    })?;
    Ok(())
}

/// Returns whether a datagram sent from namespace `from` arrives at `address` in namespace `at`.
fn arrives(from: &str, at: &str, address: &'static str) -> Result<bool> {
    // A child process of another test holds the previous socket until it calls exec.
    let bind = || within(at, move || Ok(Some(UdpSocket::bind(address)?)));
    let server = wait_until(PATIENCE, "the address is free", bind)?;
    server.set_read_timeout(Some(Duration::from_millis(200)))?;
    within(from, move || Ok(UdpSocket::bind("0.0.0.0:0")?.send_to(b"hello", address)?))?;
    Ok(server.recv(&mut [0; 8]).is_ok())
}

#[test]
fn a_host_with_nat_stays_closed_and_reports_a_firewall_that_drops() -> Result<()> {
    const FORWARDING: &str = "/proc/sys/net/ipv4/ip_forward";
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).network(Network::Namespaces).timing(Timing::Fast).start()?;
    let (host, lan) = pool.namespaces(0)?;
    // Prefix the new network namespaces with the host's, so that the test run's cleanup deletes them too.
    let [guest, storage] = ["guest", "storage"].map(|name| format!("{host}-{name}"));
    let ip_in = |namespace: &str, line: &str| {
        ip(&[&["-n", namespace][..], &line.split(' ').collect::<Vec<_>>()].concat())
    };
    for (namespace, link, subnet) in [(&guest, "port0", "10.8.0"), (&storage, "store0", "10.98.0")] {
        ip(&["netns", "add", namespace])?;
        ip_in(&host, &format!("link add {link} up type veth peer name eth0 netns {namespace}"))?;
        ip_in(namespace, "link set eth0 up")?;
        ip_in(namespace, &format!("address add {subnet}.2/24 dev eth0"))?;
        ip_in(namespace, &format!("route add default via {subnet}.1"))?;
    }
    ip_in(&host, "address add 10.98.0.1/24 dev store0")?;
    ip_in(&lan, "route add default via 10.99.0.1")?;
    within(&host, || Ok(std::fs::write(FORWARDING, "0")?))?;
    let forwards = || within(&host, || Ok(std::fs::read_to_string(FORWARDING)?.trim() == "1"));

    let net = pool.json(&["net", "create", "lab", "--nat", "10.8.0.0/24"])?;
    let bridge = format!("pnet{}", net["id"].as_str().context("an id")?.trim_start_matches("net-"));
    wait_for(PATIENCE, "the host forwards", forwards)?;
    ip_in(&host, &format!("link set port0 master {bridge}"))?;
    wait_for(PATIENCE, "the guest reaches the LAN", || arrives(&guest, &lan, "10.99.0.254:7"))?;
    let open = [
        arrives(&lan, &storage, "10.98.0.2:7")?,
        arrives(&lan, &guest, "10.8.0.2:7")?,
        arrives(&guest, &host, "10.99.0.1:7")?,
    ];
    assert_eq!(open, [false; 3], "LAN to storage, LAN to guest, guest to host");
    let set = pool.json(&["net", "set", "lab", "--open", "10.99.0.1"])?;
    assert_eq!((&set["isolated"], &set["open"][0]), (&true.into(), &"10.99.0.1".into()), "{set}");
    wait_for(PATIENCE, "the opened address is reached", || arrives(&guest, &host, "10.99.0.1:7"))?;

    let chain =
        "add table inet own; add chain inet own filter { type filter hook forward priority 0; policy drop; }";
    assert!(within(&host, move || Ok(Command::new("nft").arg(chain).status()?))?.success());
    pool.host(0).restart_daemon()?;
    pool.wait_hosts_up()?;
    let shown = wait_until(PATIENCE, "the network is degraded", || {
        Ok(Some(pool.json(&["net", "show", "lab"])?).filter(|net| net["hosts"][0]["state"] == "degraded"))
    })?;
    let reason = shown["hosts"][0]["reason"].as_str().unwrap_or_default();
    assert!(reason.contains("nft 'insert rule inet own filter") && shown["mtu"] == 1500, "{shown}");
    pool.json(&["net", "delete", "lab"])?;
    wait_for(PATIENCE, "forwarding is off again", || Ok(!forwards()?))
}

/// Returns the nftables ruleset of a namespace.
fn rules(namespace: &str) -> Result<String> {
    let path = format!("--net=/run/netns/{namespace}");
    let output = Command::new("nsenter").args([&path, "nft", "list", "ruleset"]).output()?;
    Ok(String::from_utf8(output.stdout)?)
}
