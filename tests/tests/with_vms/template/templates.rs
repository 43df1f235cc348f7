//! Tests of templates: importing an image, provisioning VMs with unique identities, and atomicity when a client or host
//! fails midway.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::collections::BTreeSet;
use tests::vms::PROBE_LIGHT;
use tests::wait::{PATIENCE, wait_for};
use tests::{Pool, in_turn, pool::Timing};

/// VM options for the probe guest, which uses direct kernel boot.
const GUEST: [&str; 8] = ["--kernel", "probe", "--cmdline", PROBE_LIGHT, "--vcpus", "1", "--memory", "64MiB"];

/// Exports a disk that a guest has written to, and returns the file's path.
fn written_disk(pool: &Pool) -> Result<String> {
    pool.start_probe("origin", "64MiB", PROBE_LIGHT, Some("h1"))?;
    pool.wait_probe("origin", PATIENCE, "writes", |now| now.acked >= 10)?;
    pool.json(&["vm", "stop", "origin"])?;
    let file = pool.dir().join("origin.qcow2");
    let file = file.to_str().context("a name")?.to_owned();
    pool.json(&["volume", "export", "origin-disk", &file])?;
    pool.json(&["vm", "delete", "origin"])?;
    pool.json(&["volume", "delete", "origin-disk"])?;
    Ok(file)
}

fn import(pool: &Pool, name: &str, file: &str) -> Result<Value> {
    pool.json(&[&["template", "import", name, file, "--user", "ann"][..], &GUEST].concat())
}

/// Waits until only the given volumes exist and provisioning has left no snapshot behind.
fn wait_clean(pool: &Pool, volumes: &[&str]) -> Result<()> {
    wait_for(PATIENCE, &format!("only the volumes {volumes:?} are left"), || {
        let left = pool.items(&["volume", "list"])?;
        let names: BTreeSet<&str> = left.iter().filter_map(|volume| volume["name"].as_str()).collect();
        Ok(names == volumes.iter().copied().collect() && pool.items(&["snapshot", "list"])?.is_empty())
    })
}

fn has_task(pool: &Pool, is_it: impl Fn(&Value) -> bool) -> Result<bool> {
    Ok(pool.items(&["task", "list"])?.iter().any(is_it))
}

#[test]
fn a_file_becomes_a_template_and_vms_that_outlive_it() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).start()?;
    let file = written_disk(&pool)?;
    let template = import(&pool, "golden", &file)?;
    assert_eq!((&template["name"], &template["versions"][0]["user"]), (&"golden".into(), &"ann".into()));
    // Create two VMs concurrently, one with a disk far larger than the pool's total capacity.
    let create = |name: &str, more: &[&str]| -> Result<Value> {
        let key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJ3+9WzGEkCBBBmk2FhKBbRTVGBRDFGBzGmbtKzx1kD7 ann@example.org";
        let create = ["vm", "create", name, "--from", "golden", "--ssh-key", key];
        pool.json(&[&create[..], more].concat())
    };
    let (one, two) = std::thread::scope(|scope| {
        let one = scope.spawn(|| create("one", &[]));
        let two = create("two", &["--disk-size", "1TiB", "--user", "bob"]);
        (one.join().expect("no panic"), two)
    });
    let (one, two) = (one?, two?);
    for vm in [&one, &two] {
        assert_eq!(vm["state"], "running", "{vm}");
        let name = vm["name"].as_str().context("a name")?;
        pool.wait_probe(name, PATIENCE, "finds what the template holds and writes on", |now| {
            now.verified > 0 && now.disk_counter >= 10 && now.acked > now.disk_counter
        })?;
    }
    let seed = |vm: &Value| vm["spec"]["seed"].clone();
    assert_ne!(seed(&one)["instance_id"], seed(&two)["instance_id"]);
    assert_eq!((&seed(&one)["user"], &seed(&two)["user"]), (&"ann".into(), &"bob".into()));
    assert_eq!(pool.json(&["volume", "show", "two-disk0"])?["size_bytes"], 1_u64 << 40);
    let shown = pool.json(&["template", "show", "golden"])?;
    assert_eq!(shown["vms"].as_array().map(Vec::len), Some(2), "{shown}");
    assert_eq!(pool.json(&["template", "show", "golden@1"])?["vms"], shown["vms"]);
    // A clone gets its own cloud-init instance ID.
    pool.json(&["vm", "clone", "one", "twin"])?;
    let twin = pool.vm("twin")?;
    ensure!(seed(&twin)["instance_id"] != seed(&one)["instance_id"], "{twin}");
    assert_eq!(seed(&twin)["user"], "ann");

    pool.json(&["template", "delete", "golden"])?;
    assert_eq!(pool.poolctl(&["vm", "create", "late", "--from", "golden"])?.code, 3);
    wait_clean(&pool, &["one-disk0", "two-disk0", "twin-disk0"])?;
    for name in ["one", "two"] {
        pool.wait_beats(name, 5, PATIENCE)?;
    }
    // Boot a VM on another host, to check that the data it shared with the deleted template is still readable.
    pool.json(&["vm", "stop", "one", "--force"])?;
    pool.start_vm("one", Some("h2"))?;
    pool.wait_probe("one", PATIENCE, "verifies its disk again", |now| now.boots >= 1 && now.verified > 0)?;
    Ok(())
}

#[test]
fn a_template_or_a_vm_is_whole_or_not_there_whoever_dies() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).start()?;
    let file = written_disk(&pool)?;
    // Kill `poolctl` at two points: during the volume import, and after it has sent all data.
    for (name, step) in [("broken", "volume.import"), ("whole", "template.create")] {
        let words = [&["template", "import", name, &file][..], &GUEST].concat();
        let mut client = pool.poolctl_command(&words).spawn()?;
        let is_step = |task: &Value| {
            let object = task["objects"][0].as_str().unwrap_or_default();
            task["operation"] == step && object.contains(name)
        };
        wait_for(PATIENCE, step, || has_task(&pool, is_step))?;
        client.kill()?;
        client.wait()?;
        wait_for(PATIENCE, "nothing goes on", || Ok(!has_task(&pool, |task| task["state"] == "running")?))?;
        // Once the pool has received the whole image, it creates the template without the client. That can also happen
        // in the `broken` case, if the client sent everything before it was killed.
        let is_made = !pool.items(&["template", "list"])?.is_empty();
        ensure!(is_made || name == "broken", "the template was not made");
        if is_made {
            pool.json(&["template", "delete", name])?;
        }
        wait_clean(&pool, &[])?;
    }
    import(&pool, "golden", &file)?;
    // Kill the client and then the leader during `vm create`, at a different provisioning step in each iteration.
    for (name, kind) in [("first", "task"), ("second", "volume"), ("third", "vm")] {
        let mut client = pool.poolctl_command(&["vm", "create", name, "--from", "golden"]).spawn()?;
        wait_for(PATIENCE, &format!("the {kind} of {name} is there"), || match kind {
            "task" => has_task(&pool, |task| task["objects"][0] == format!("vm {name}")),
            "volume" => Ok(pool.poolctl(&["volume", "show", &format!("{name}-disk0")])?.code == 0),
            _ => Ok(pool.poolctl(&["vm", "show", name])?.code == 0),
        })?;
        client.kill()?;
        client.wait()?;
        let leader = pool.leader()?;
        leader.kill9_host()?;
        pool.wait_probe(name, PATIENCE, "runs all the same", |now| now.verified > 0 && now.acked > 0)?;
        leader.start_daemon()?;
        pool.wait_hosts_up()?;
    }
    Ok(())
}

#[test]
#[ignore = "unit tests show what is refused: `cargo xtask test --long`"]
fn a_vm_whose_disk_does_not_boot_becomes_no_template() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).start()?;
    pool.json(&["volume", "create", "bare-disk", "--size", "1MiB"])?;
    pool.json(&["vm", "create", "bare", "--vcpus", "1", "--memory", "64MiB", "--disk", "bare-disk"])?;
    let refused = pool.poolctl(&["template", "create", "golden", "--from-vm", "bare"])?.expect_code(4)?;
    ensure!(refused.stderr.contains("no VM can boot from this disk: the disk is empty"), "{refused:?}");
    ensure!(pool.items(&["template", "list"])?.is_empty());
    // Resize the volume, to prove that the rejected `template create` did not leave it open.
    pool.json(&["volume", "resize", "bare-disk", "2MiB"])?;
    Ok(())
}
