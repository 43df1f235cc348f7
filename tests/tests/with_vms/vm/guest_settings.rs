//! Tests that a guest keeps its network and login settings across changes, clones and exports. `seed/tests/guest` tests
//! how cloud-init applies a seed.

use anyhow::{Context, Result, ensure};
use serde_json::json;
use std::{fs, net::SocketAddr};
use tests::links::EchoStream;
use tests::wait::{PATIENCE, wait_for};
use tests::{Network, Pool, in_turn, pool::Timing};

const OLD_KEY: &str =
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJ3+9WzGEkCBBBmk2FhKBbRTVGBRDFGBzGmbtKzx1kD7 leaver";
const NEW_KEY: &str =
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIKgDhdIvwMSouSOMjBTAGeK2ABQxfYA9c2QfEZ6unlA9 stayer";
const MAC: &str = "0a:11:22:33:44:55";

fn file(pool: &Pool, name: &str, content: &[u8]) -> Result<String> {
    let path = pool.dir().join(name);
    fs::write(&path, content)?;
    Ok(path.to_str().context("a path is text")?.to_owned())
}

/// Runs `poolctl` and checks its exit code and that its standard error contains `wanted`.
fn says(pool: &Pool, arguments: &[&str], code: i32, wanted: &str) -> Result<()> {
    let said = pool.poolctl(arguments)?.expect_code(code)?.stderr;
    ensure!(said.contains(wanted), "{arguments:?} did not say {wanted:?}: {said}");
    Ok(())
}

#[test]
fn nics_and_keys_follow_changes_clones_and_exports() -> Result<()> {
    let _turn = in_turn();
    skip::require(skip::Need::Root);
    let pool = Pool::builder().hosts(1).network(Network::Namespaces).timing(Timing::Fast).start()?;
    pool.connect_guests()?;
    pool.import_probe()?;
    pool.json(&["net", "create", "lan", "--bridge", "guest0", "--subnet", "10.7.0.0/24"])?;
    pool.json(&["net", "create", "back", "--nat", "10.77.0.0/24"])?;
    let disk = file(&pool, "base.raw", &vec![0; 16 << 20])?;
    let guest = [
        "--kernel",
        "probe",
        "--cmdline",
        "wss=1M rate=16M net=1 agent=1",
        "--vcpus",
        "1",
        "--memory",
        "64MiB",
    ];
    pool.json(&[&["template", "import", "base", &disk, "--user", "ann"][..], &guest].concat())?;
    let user_data = file(&pool, "user.yaml", b"#cloud-config\nnetwork: {version: 2}\n")?;
    let create = ["vm", "create", "web", "--from", "base", "--ssh-key", OLD_KEY, "--user-data", &user_data];
    says(&pool, &[&create[..], &["--net", &format!("back,mac={MAC}")]].concat(), 0, "--network-config")?;
    wait_for(PATIENCE, "the agent answers", || Ok(pool.vm("web")?["guest"]["agent"] == "connected"))?;
    pool.json(&["vm", "snapshot", "web", "before"])?;

    // A removed SSH key must not reappear in a clone of an older snapshot.
    pool.json(&["vm", "ssh-key", "web", "ann", NEW_KEY, "--replace"])?;
    assert_eq!(pool.vm("web")?["pending"], json!([]));
    let off = file(&pool, "off.yaml", b"network:\n  config: disabled\n")?;
    let twin = pool.json(&["vm", "clone", "web@before", "twin", "--network-config", &off])?;
    assert_eq!(twin["spec"]["seed"]["ssh_keys"], json!([NEW_KEY]));
    says(&pool, &["vm", "clone", "twin", "third"], 0, "vm set third --network-config")?;
    let third = pool.json(&["vm", "set", "third", "--network-config", "dhcp", "--ssh-key", OLD_KEY])?;
    let seed = &third["spec"]["seed"];
    assert_eq!((&seed["ssh_keys"], &seed["network_config_bytes"]), (&json!([OLD_KEY]), &json!(0)));
    says(&pool, &["vm", "set", "third", "--nic", &format!("back,mac={MAC}")], 4, "belongs to vm web")?;
    says(&pool, &["vm", "set", "third", "--nic", "lan,net=back"], 3, "no network interface")?;

    // The NIC keeps its MAC address when it changes networks, and the guest is reachable after a reboot with the
    // updated seed.
    pool.json(&["vm", "set", "web", "--nic", "back,net=lan", "--force"])?;
    wait_for(PATIENCE, "the NIC is plugged again", || Ok(pool.vm("web")?["pending"] == json!([])))?;
    let nic = pool.vm("web")?["nics"][0].clone();
    assert_eq!([&nic["network"], &nic["mac"], &nic["ip"]], ["lan", MAC, "10.7.0.2"]);
    let other = "0a:11:22:33:44:66";
    says(
        &pool,
        &["vm", "set", "web", "--nic", &format!("{MAC},mac={other}"), "--force"],
        0,
        "old MAC address",
    )?;
    pool.json(&["vm", "reboot", "web", "--force"])?;
    pool.wait_probe("web", PATIENCE, "gets its address", |now| now.address == "10.7.0.2")?;
    let mut stream = EchoStream::open(&pool.namespaces(0)?.1, SocketAddr::from(([10, 7, 0, 2], 7)))?;
    wait_for(PATIENCE, "the guest answers", || Ok(stream.echoed()? > 0))?;
    drop(stream);

    let [plain, kept] = ["plain.ova", "kept.ova"].map(|name| pool.dir().join(name).display().to_string());
    says(&pool, &["vm", "export", "twin", &plain], 0, "--keep-macs")?;
    says(&pool, &["vm", "export", "web@before", &kept, "--keep-macs"], 0, "keys that were removed")?;
    pool.json(&["vm", "stop", "web", "--force"])?;
    pool.json(&["vm", "delete", "web"])?;
    pool.json(&["vm", "import", &kept, "--name", "again", "--net", "lan=lan"])?;
    assert_eq!(pool.vm("again")?["nics"][0]["mac"], other);
    Ok(())
}
