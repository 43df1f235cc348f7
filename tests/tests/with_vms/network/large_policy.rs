//! Tests of a firewall whose peers have more addresses than a message to a VM's process can hold.

use anyhow::{Result, ensure};
use std::fmt::Write as _;
use tests::vms::PROBE_LIGHT;
use tests::wait::{PATIENCE, wait_for};
use tests::{Network, Pool, in_turn};

/// Returns files for 300 stopped VMs with 17 addresses each, of which no two are neighbours.
fn peers() -> Result<String> {
    let address = |number: u32| format!("10.128.{}.{}", 1 + number / 100, 2 + number % 100 * 2);
    let mut text = String::new();
    for vm in 0..300 {
        let (ip, also) =
            (address(17 * vm), (1..17).map(|more| address(17 * vm + more)).collect::<Vec<_>>().join(", "));
        let nic = format!("{{network: lan, ip: {ip}, options: {{also: [{also}]}}}}");
        writeln!(
            text,
            "- {{kind: Vm, name: v{vm}, vcpus: 1, memory: 32MiB, labels: {{env: prod, app: a{vm}}}, nics: [{nic}]}}"
        )?;
    }
    Ok(text)
}

#[test]
#[ignore = "creates 300 VMs: `cargo xtask test --long`"]
fn a_policy_that_is_too_large_is_a_problem_with_an_alert_and_does_not_stop_a_boot() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).network(Network::Namespaces).start()?;
    pool.connect_guests()?;
    pool.import_probe()?;
    pool.run("net create lan --bridge guest0 --subnet 10.128.0.0/16")?;
    let file = pool.dir().join("peers.yaml");
    std::fs::write(&file, peers()?)?;
    pool.run(&format!("apply -f {}", file.display()))?;
    pool.run("firewall create db --in udp/7")?;
    pool.json(&[
        "vm",
        "create",
        "db",
        "--vcpus=1",
        "--memory=64MiB",
        "--disk=16MiB",
        "--kernel=probe",
        "--cmdline",
        PROBE_LIGHT,
    ])?;
    pool.run("vm set db --add-net lan,ip=10.128.200.9 --firewall db")?;
    pool.start_vm("db", None)?;

    // Each rule leaves out one VM with this prefix, so `a` gives 64 different lists of addresses, and any other 64 equal ones.
    let set_rules = |prefix: &str| {
        let rules = (0..64).map(|rule| format!("--in tcp/{},from=env=prod,app!={prefix}{rule}", 1000 + rule));
        pool.run(&format!("firewall set db {}", rules.collect::<Vec<_>>().join(" ")))
    };
    let is_reported = |expected: bool| {
        wait_for(PATIENCE, &format!("the policy is reported: {expected}"), || {
            let has_alert = pool.run("alert list")?.to_string().contains("policy-unenforced");
            Ok(pool.vm("db")?["problem"].to_string().contains("too many addresses") == expected
                && has_alert == expected)
        })
    };
    set_rules("a")?;
    is_reported(true)?;
    pool.run("vm stop db --force")?;
    pool.start_vm("db", None)?;
    is_reported(true)?;
    set_rules("none")?;
    is_reported(false)?;
    ensure!(!std::fs::read_to_string(pool.host(0).log_path())?.contains("policy is not in force"));
    Ok(())
}
