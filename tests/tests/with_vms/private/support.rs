//! A pool with a LAN, and guests on it.

pub use crate::availability::support::{fails_with, wait_output};
use anyhow::{Context as _, Result};
use std::io::Write as _;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;
use tests::containers::Image;
use tests::fabric::sh;
use tests::lab::lab_dir;
use tests::links::within;
use tests::wait::{PATIENCE, wait_for, wait_until};
use tests::{MemoryVerification, Network, Pool, PoolBuilder, fabric, output};

/// The address of routers on the LAN.
pub const OUTSIDE: [u8; 4] = [10, 7, 0, 250];
/// Time limit of a command that boots or migrates emulated Linux guests.
const COMMAND_LIMIT: Duration = Duration::from_secs(900);

pub fn builder(hosts: usize) -> PoolBuilder {
    let builder = Pool::builder()
        .hosts(hosts)
        .network(Network::Namespaces)
        .memory_verification(MemoryVerification::Default);
    if lab_dir().is_some() { builder } else { builder.emulated() }
}

pub fn start(builder: PoolBuilder) -> Result<Pool> {
    skip::check_tools("dnsmasq wg")?;
    let pool = builder.start()?;
    pool.connect_guests()?;
    pool.run("net create lan --bridge guest0 --subnet 10.7.0.0/24 --gateway 10.7.0.254 --range 10.7.0.2-99")?;
    Ok(pool)
}

pub fn with_images(hosts: usize, images: &[Image]) -> Result<Pool> {
    let pool = start(builder(hosts).containers())?;
    images.iter().try_for_each(|image| {
        run(&pool, &format!("container import {}", image.docker_archive()?.display())).map(drop)
    })?;
    Ok(pool)
}

/// Returns the namespace of the switch, which is also the LAN's gateway.
pub fn switch(pool: &Pool) -> Result<String> {
    Ok(pool.namespaces(0)?.1)
}

pub fn create_network(pool: &Pool, name: &str, options: &str) -> Result<()> {
    let mode = if fabric::has_wireguard(&switch(pool)?) { "--encrypted" } else { "--plain" };
    eprintln!("network {name} is {mode}");
    run(pool, &format!("net create {name} {mode} --private {options}")).map(drop)
}

/// Waits until a network's router runs on a host that `is_wanted`, and returns that host.
pub fn wait_router(pool: &Pool, network: &str, is_wanted: impl Fn(&str) -> bool) -> Result<String> {
    wait_until(PATIENCE, "the router runs", || {
        let shown = pool.run(&format!("net show {network}"))?;
        let host = shown["router"]["host"]
            .as_str()
            .filter(|host| is_wanted(host) && shown["router"]["state"] == "running");
        host.map(|host| Some(host.to_owned())).with_context(|| shown.to_string())
    })
}

/// Starts a probe guest that echoes on port 7, and sends datagrams to the LAN's gateway.
pub fn start_probe(pool: &Pool, host: &str, options: &str) -> Result<()> {
    pool.import_probe()?;
    let machine = if lab_dir().is_some() { "" } else { "--machine q35 --firmware bios --nic-model virtio" };
    let line = format!("vm create web --vcpus 1 --memory 32MiB --kernel probe {machine} {options} --cmdline");
    // The probe answers once per MiB that it writes. In the lab, all hosts share one emulated CPU with it.
    let rate = if lab_dir().is_some() { "1M" } else { "16M" };
    let cmdline = format!("wss=260K rate={rate} light=1 net=1 peer=10.7.0.254");
    pool.json(&Vec::from_iter(line.split_whitespace().chain([cmdline.as_str()])))?;
    pool.start_vm("web", Some(host))?;
    pool.wait_probe("web", PATIENCE, "has an address", |now| !now.address.is_empty()).map(drop)
}

/// Runs `poolctl` in the pool's folder. The text after ` -- ` is a shell script.
pub fn run(pool: &Pool, line: &str) -> Result<String> {
    let (words, script) = line.split_once(" -- ").unzip();
    let script = script.into_iter().flat_map(|script| ["--", "sh", "-ec", script]);
    let mut command =
        pool.poolctl_command(&Vec::from_iter(words.unwrap_or(line).split_whitespace().chain(script)));
    Ok(output::run(command.current_dir(pool.dir()), COMMAND_LIMIT)?.ok()?.stdout)
}

pub fn exec(pool: &Pool, container: &str, script: &str) -> Result<String> {
    run(pool, &format!("container exec {container} -- {script}"))
}

pub fn wait_exec(pool: &Pool, container: &str, script: &str) -> Result<()> {
    wait_for(PATIENCE, script, || exec(pool, container, script).map(|_| true))
}

/// Sends a request from a namespace, and returns all that the server answers.
pub fn ask(namespace: &str, server: impl Into<SocketAddr> + Send, request: &str) -> Result<String> {
    let mut stream =
        within(namespace, || Ok(TcpStream::connect_timeout(&server.into(), Duration::from_secs(20))?))?;
    stream.set_read_timeout(Some(PATIENCE))?;
    stream.write_all(request.as_bytes())?;
    Ok(std::io::read_to_string(stream)?)
}

pub fn get(namespace: &str, server: impl Into<SocketAddr> + Send, path: &str) -> Result<String> {
    let response = ask(namespace, server, &format!("GET {path} HTTP/1.0\r\n\r\n"))?;
    let parts = response.split_once("\r\n\r\n").filter(|(head, _)| head.contains(" 200 "));
    Ok(parts.with_context(|| response.clone())?.1.trim().to_owned())
}

/// Gives a host an address on the network `back`, so that it can act as a guest. Returns the host's namespace.
pub fn plug_veth(pool: &Pool, host: usize, ip: IpAddr) -> Result<String> {
    let (shown, namespace) = (pool.run("net show back")?, pool.namespaces(host)?.0);
    let bridge = shown["id"].as_str().context("the network has no ID")?.replace("net-", "pnet");
    wait_for(PATIENCE, "the bridge exists", || {
        sh(&namespace, &format!("ip link show {bridge}")).map(|_| true)
    })?;
    let mtu = &shown["mtu"];
    sh(
        &namespace,
        &format!("ip link add port0 mtu {mtu} master {bridge} up type veth peer name nic0 mtu {mtu}"),
    )?;
    sh(&namespace, &format!("ip link set nic0 up; ip address add {ip}/24 dev nic0"))?;
    Ok(namespace)
}
