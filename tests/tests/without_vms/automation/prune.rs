//! Tests of `poolctl apply --prune`, and of roles that are limited to a selector.

use super::support::{VM, changes_nothing, converges, import_template, names, refused, run};
use anyhow::{Result, ensure};
use serde_json::json;
use std::fs;
use tests::{Pool, in_turn, pool::Timing};

#[test]
fn pruning_spares_objects_that_are_protected_in_use_or_of_other_kinds() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    let volume = "kind: Volume, size: 1MiB";
    let others = format!(
        "- {{{VM}, name: old, disks: [data]}}
- {{{VM}, name: safe, protected: true, disk_size: 1MiB, nics: [lan]}}
- {{{VM}, name: test, labels: {{env: test}}, disk_size: 1MiB}}
- {{{volume}, name: data}}
- {{{volume}, name: spare}}
- {{kind: Group, name: all, rule: apart, vms: [old, test]}}
- {{kind: Network, name: lan, bridge: br-lan}}
- {{kind: Network, name: unused, bridge: br-unused}}"
    );
    converges(&pool, &others, "")?;
    let text = format!("- {{{VM}, name: web}}\n- {{kind: Network, name: dmz, bridge: br-dmz}}\n");
    for empty in ["# nothing", "{kind: VmList, items: []}"] {
        refused(&pool, empty, "--prune", (2, "no objects"))?;
    }
    fs::create_dir_all(pool.dir().join("git/sub"))?;
    fs::write(pool.dir().join("git/sub/logs.yml"), format!("{{{volume}, name: logs}}"))?;
    fs::write(pool.dir().join("git/empty.yaml"), "")?;
    refused(&pool, &text, "-f git --prune", (2, "empty.yaml: it has no objects"))?;
    fs::rename(pool.dir().join("git/empty.yaml"), pool.dir().join("git/.hidden.yaml"))?;
    refused(&pool, &text, "--prune", (2, "the files have no set"))?;
    refused(&pool, &text, "--prune --selector=", (2, "empty"))?;
    ensure!(
        changes_nothing(&pool, &text, "--prune --all --dry-run")?.ok()?.stdout.contains("vm old: to delete")
    );

    converges(&pool, &text, "--prune -l env=test")?;
    assert_eq!([names(&pool, "vm")?, names(&pool, "net")?], ["old safe web", "dmz lan unused"]);
    assert_eq!(names(&pool, "volume")?, "data safe-disk0 spare test-disk0");
    let pruned = converges(&pool, &text.replace("web", "web, disks: [data]"), "-f git --prune --all")?;
    ensure!(pruned.stdout.contains("vm safe: kept, since it is protected"), "{pruned:?}");
    assert_eq!([names(&pool, "vm")?, names(&pool, "net")?], ["safe web", "dmz lan"]);
    assert_eq!([names(&pool, "volume")?, names(&pool, "group")?], ["data logs safe-disk0", "all"]);
    Ok(())
}

#[test]
fn a_limited_token_applies_and_prunes_only_its_own_objects() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    import_template(&pool)?;
    converges(&pool, &format!("[{{{VM}, name: other}}, {{kind: Network, name: lan, bridge: br-lan}}]"), "")?;
    run(&pool, "user token create admin --role operator --selector team=web --out team.toml")?.ok()?;
    let options = "--config team.toml --prune --all";
    let text = format!(
        "- {{{VM}, name: web, template: debian-12, disk_size: 2MiB, disks: [data], nics: [lan], labels: {{env: prod}}}}
- {{kind: Volume, name: data, size: 1MiB}}\n"
    );
    converges(&pool, &format!("{text}- {{{VM}, name: old}}"), options)?;
    let text = text.replace("2MiB", "3MiB");
    converges(&pool, &text.replace("env: prod", ""), options)?;
    ensure!(pool.vm("web")?["labels"] == json!({"team": "web"}) && names(&pool, "vm")? == "other web");
    refused(&pool, &text.replace("env: prod", "team: db"), options, (7, "limited to team=web"))?;
    refused(&pool, &(text + "- {kind: Group, name: web, rule: apart}"), options, (7, "f.yaml:3"))
}

#[test]
fn boot_disks_claims_and_safety_copies_stay_and_pruned_volumes_can_be_restored() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    let volumes = |names: &[&str]| {
        names.iter().map(|name| format!("- {{kind: Volume, size: 1MiB, name: {name}}}\n")).collect::<String>()
    };
    let vms = |db: &str, safe: &str| {
        format!("- {{{VM}, name: db, {db}}}\n- {{{VM}, name: safe, protected: true, disks: [{safe}]}}\n")
    };
    converges(&pool, &(vms("disk_size: 1MiB, disks: [data]", "vault") + &volumes(&["data", "vault"])), "")?;
    let content = tests::contents::import(&pool, "spare", 7, "1")?;
    fs::create_dir_all(pool.dir().join("nas"))?;
    run(&pool, &format!("backup target add nas --folder {}/nas --key-out nas.key", pool.dir().display()))?
        .ok()?;
    for line in [
        "volume create used --size 1MiB --label csi.poold/volume=used",
        "volume create idle --size 1MiB --label csi.poold/volume=idle",
        "backup run db",
        "backup restore db@latest --replace",
        "vm set db --add-disk used",
    ] {
        pool.run(line)?;
    }
    fs::create_dir(pool.dir().join("git"))?;
    fs::write(pool.dir().join("git/a.yaml"), volumes(&["data"]))?;
    fs::write(pool.dir().join("git/b.ymal"), volumes(&["spare"]))?;
    ensure!(
        converges(&pool, &vms("disks: [data]", ""), "-f git --prune --all")?
            .stderr
            .contains("b.ymal: skipped")
    );
    assert_eq!(names(&pool, "volume")?, "data data-old db-disk0 db-disk0-old idle used vault");
    assert_eq!(
        [&pool.vm("db")?["disks"], &pool.vm("safe")?["disks"]],
        [&json!(["db-disk0", "data", "used"]), &json!(["vault"])]
    );

    pool.run("volume create spare --size 1MiB")?;
    pool.refuses("volume trash restore spare", "already")?;
    pool.run("volume trash restore spare --name back")?;
    ensure!(tests::contents::exported(&pool, "back")? == content && names(&pool, "volume trash")?.is_empty());
    Ok(())
}

#[test]
fn a_named_set_prunes_only_what_it_alone_owns() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    let volume = |name: &str| format!("- {{kind: Volume, size: 1MiB, name: {name}}}\n");
    pool.run("volume create manual --size 1MiB")?;
    let others =
        format!("- {{{VM}, name: web, disk_size: 1MiB}}\n- {{kind: Network, name: lan, bridge: br-lan}}\n");
    converges(&pool, &(volume("a") + &volume("both") + &others), "--set one")?;
    converges(&pool, &(volume("b") + &volume("both")), "--set two --prune")?;
    converges(&pool, &volume("a"), "--set one --prune")?;
    assert_eq!(
        [names(&pool, "volume")?, names(&pool, "vm")?, names(&pool, "net")?],
        ["a b both manual", "", ""]
    );
    converges(&pool, &volume("b"), "--set two --prune")?;
    converges(&pool, &volume("c"), "--prune --all")?;
    assert_eq!(names(&pool, "volume")?, "a b c");
    pool.run("volume trash purge both")?;
    assert_eq!(pool.items(&["volume", "trash", "list"])?.len(), 2);
    Ok(())
}
