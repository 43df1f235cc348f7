//! The new objects in `apply`, in backups, and beside processes of 0.3.

use super::support::*;
use anyhow::Result;
use tests::wait::{PATIENCE, wait_for};
use tests::{Pool, in_turn, routers::RouterWatch};

const MANIFEST: &str = "
- {kind: Network, name: back, private: true, plain: true, subnet: 10.8.0.0/24, exit: lan, exit_ip: 10.7.0.250, ipv6: ula}
- {kind: Firewall, name: web, inbound: [TCP/80, 'tcp/9100,from=role=monitor']}
- kind: Vm
  name: web
  vcpus: 1
  memory: 32MiB
  disk_size: 16MiB
  kernel: probe
  firewall: [web]
  nics: [{network: back, ip: 10.8.0.9, options: {forwards: ['tcp/443:80'], allow: [router]}}]
";

#[test]
fn apply_is_idempotent_and_a_restore_brings_rule_sets_and_options_back() -> Result<()> {
    let _turn = in_turn();
    let pool = start(builder(1))?;
    pool.import_probe()?;
    let apply = |text: &str| {
        std::fs::write(pool.dir().join("all.yaml"), text)?;
        run(&pool, "apply -f all.yaml")
    };
    for text in [
        MANIFEST,
        &MANIFEST
            .replace("443", "444")
            .replace("0.9,", "0.8,")
            .replace(".250", ".251")
            .replace("9100", "9101"),
    ] {
        apply(text)?;
        assert_eq!(apply(text)?, "3 unchanged\n");
    }
    for (noun, count) in [("vm", 1), ("net", 2), ("firewall", 1)] {
        assert_eq!(apply(&run(&pool, &format!("{noun} list -o yaml"))?)?, format!("{count} unchanged\n"));
    }
    let nics = pool.vm("web")?["nics"].take();
    assert_eq!([&nics[0]["ip"], &nics[0]["options"]["forwards"][0]], ["10.8.0.8", "tcp/444:80"]);
    let folder = pool.dir().join("backups");
    std::fs::create_dir(&folder)?;
    run(&pool, &format!("backup target add nas --folder {} --key-out nas.key", folder.display()))?;
    pool.run("backup run web --target nas")?;
    pool.run("backup restore web@latest --name copy")?;
    let copy = pool.vm("copy")?;
    assert!(copy["rule_sets"][0] == "web" && copy["nics"][0]["options"].is_null(), "{copy}");
    for command in ["vm delete web copy --disks --yes", "firewall delete web", "backup restore web@latest"] {
        run(&pool, command)?;
    }
    assert_eq!(pool.vm("web")?["nics"], nics);
    assert_eq!(pool.run("firewall show web")?["inbound"][1], "tcp/9101,from=role=monitor");
    check_recovery_of_pool_state(&pool)
}

fn check_recovery_of_pool_state(pool: &Pool) -> Result<()> {
    run(pool, "pool backup pool.backup")?;
    let forwards = pool.run("net show back")?["forwards"].take();
    for command in ["vm delete web --yes", "firewall delete web", "net delete back"] {
        run(pool, command)?;
    }
    pool.recover_from(&pool.dir().join("pool.backup"))?;
    wait_router(pool, "back", |_| true)?;
    assert_eq!(pool.run("net show back")?["forwards"], forwards);
    assert_eq!(pool.run("firewall show web")?["vms"][0], "web");
    let watch = RouterWatch::start(&switch(pool)?, "guests0", [10, 7, 0, 251].into())?;
    wait_for(PATIENCE, "the router answers", || Ok(!watch.answers().once.is_empty()))
}
