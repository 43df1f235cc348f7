//! `--dry-run` prints what the pool would do, and changes nothing.

use anyhow::{Result, ensure};
use serde_json::Value;
use tests::{Pool, in_turn, output, wait::PATIENCE};

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// Returns all that users have changed in the pool.
fn history(pool: &Pool) -> Result<Vec<Value>> {
    pool.items(&["event", "audit"])
}

fn pool_with_objects() -> Result<Pool> {
    let pool = Pool::builder().hosts(1).start()?;
    pool.import_probe()?;
    std::fs::File::create(pool.dir().join("image.raw"))?.set_len(1 << 20)?;
    std::fs::create_dir(pool.dir().join("nas"))?;
    let script = "vm create web --kernel probe --vcpus 1 --memory 64MiB --disk 1MiB --label team=a
        vm snapshot web monday
        volume create data --size 1MiB
        volume snapshot data keep
        template import base image.raw --kernel probe
        net create lan --bridge br-none
        firewall create front --in tcp/80
        firewall create db --in tcp/5432,from=front
        group create shop --rule in-order --vm web
        secret create key image.key
        user create ann --role operator --selector team=b --out ann.toml
        user token create ann --role viewer
        backup target add nas --folder DIR/nas --key-out nas.key
        backup plan create nightly --target nas --all --at 02:00 --keep last=1
        backup run web";
    std::fs::write(pool.dir().join("image.key"), "secret")?;
    for line in script.replace("DIR", &pool.dir().to_string_lossy()).lines() {
        output::run(pool.poolctl_command(&words(line)).current_dir(pool.dir()), PATIENCE)?.ok()?;
    }
    Ok(pool)
}

#[test]
fn each_dry_run_names_its_consequences_and_changes_nothing() -> Result<()> {
    let _turn = in_turn();
    let pool = pool_with_objects()?;
    let before = history(&pool)?;
    for (line, expected) in [
        (
            "vm delete web",
            &["vm snapshot web@monday is deleted", "web-disk0 is kept", "group shop changes vms"][..],
        ),
        ("vm delete -l team=a --disks", &["volume web-disk0 is deleted", "snapshot web-disk0@"]),
        ("vm delete-snapshot web@monday", &["web@monday is deleted"]),
        ("vm revert web@monday", &["returns to web@monday"]),
        ("volume revert data@keep", &["volume data loses all that was written"]),
        ("volume resize data 2MiB", &["size_bytes: 1 MiB → 2 MiB"]),
        ("snapshot delete data@keep", &["snapshot data@keep is deleted"]),
        ("template create base --from-vm web", &["template base exists: this adds version 2"]),
        ("template delete base", &["template base is deleted"]),
        ("firewall delete front", &["firewall db has a rule that fails"]),
        ("net delete lan", &["network lan is deleted"]),
        ("group delete shop", &["group shop is deleted"]),
        ("secret delete key", &["secret key is deleted"]),
        ("user delete ann", &["user ann is deleted"]),
        ("backup delete web@latest", &["is deleted from its target"]),
        ("backup plan set nightly --keep last=5", &["keep: last=1 → last=5"]),
        ("backup plan delete nightly", &["vm web is no longer backed up"]),
        ("backup restore web@latest --replace", &["kept as web-old"]),
    ] {
        let output = pool.poolctl(&words(&format!("{line} --dry-run")))?.ok()?;
        let printed = words(&output.stdout).join(" ");
        ensure!(expected.iter().all(|text| printed.contains(text)), "{line}: {}", output.stdout);
    }
    for (line, reason) in [
        ("volume delete data", "snapshot"),
        ("image delete probe", "web"),
        ("vm delete web absent", "no vm `absent`"),
        ("backup restore --all", "has no dry run"),
    ] {
        pool.refuses(&format!("{line} --dry-run"), reason)?;
    }

    let key = pool.dir().join("new.toml");
    let rotated =
        pool.poolctl(&words(&format!("user rotate ann --out {} --dry-run", key.display())))?.ok()?;
    ensure!(rotated.stdout.matches("access token").count() == 1 && !key.exists(), "{rotated:?}");

    // A dry run has no more rights than its caller.
    for line in ["vm delete web --dry-run", "user delete admin --dry-run"] {
        let output =
            output::run(&mut pool.poolctl_command_as(&pool.dir().join("ann.toml"), &words(line)), PATIENCE)?;
        ensure!(output.code != 0 && output.stdout.is_empty(), "{line}: {output:?}");
    }
    assert_eq!(history(&pool)?, before);

    pool.run("vm set web --vcpus 2")?;
    let events = pool.poolctl(&words("event list --object web --last 1"))?.ok()?.stdout;
    ensure!(events.contains("vcpus: 1 → 2; user: admin"), "{events}");
    Ok(())
}
