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
    refused(&pool, &text, "--prune --selector=", (2, "empty"))?;
    ensure!(changes_nothing(&pool, &text, "--prune --dry-run")?.ok()?.stdout.contains("vm old: to delete"));

    converges(&pool, &text, "--prune -l env=test")?;
    assert_eq!([names(&pool, "vm")?, names(&pool, "net")?], ["old safe web", "dmz lan unused"]);
    assert_eq!(names(&pool, "volume")?, "data safe-disk0 spare test-disk0");
    let pruned = converges(&pool, &text.replace("web", "web, disks: [data]"), "-f git --prune")?;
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
    let options = "--config team.toml --prune";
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
