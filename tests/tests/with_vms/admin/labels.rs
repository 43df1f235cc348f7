//! Tests how labels, descriptions and protection follow an object through its life.

use crate::backup::{Folder, wait_idle};
use anyhow::Result;
use serde_json::json;
use tests::{Pool, in_turn};

fn selected(pool: &Pool, kind: &str, selector: &str) -> Result<String> {
    let items = pool.items(&[kind, "list", "-l", selector])?;
    Ok(items.iter().filter_map(|it| it["name"].as_str()).collect::<Vec<_>>().join(" "))
}

#[test]
fn metadata_survives_clones_reverts_and_restores() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).start()?;
    pool.import_probe()?;
    let folder = Folder::add(&pool)?;
    pool.run("vm create db --vcpus 1 --memory 64MiB --kernel probe --disk 1MiB --label env=prod --description Orders --protect")?;
    pool.run("volume create logs --size 1MiB --label env=prod --protect")?;
    pool.run("vm snapshot db monday")?;
    pool.run("volume snapshot db-disk0 alone")?;
    pool.run("vm clone db copy")?;
    assert_eq!(selected(&pool, "vm", "env=prod")?, "db copy");
    pool.run("vm label copy env=test")?;
    assert_eq!(selected(&pool, "volume", "env=prod")?, "db-disk0 logs");

    assert_eq!(pool.run("backup plan create nightly --target nas -l env=prod --every 24h")?["selected"], 2);
    pool.poolctl(&["backup", "plan", "run", "nightly"])?.ok()?;
    wait_idle(&pool)?;
    for line in [
        "vm delete db",
        "vm revert db@monday",
        "volume revert db-disk0@alone",
        "volume delete logs",
        "backup restore db@latest --replace",
    ] {
        pool.refuses(line, "is protected")?;
    }
    pool.run("volume set copy-disk0 --protect")?;
    pool.refuses("vm delete copy --disks", "volume copy-disk0 is protected")?;

    pool.run("vm set db --unprotect --label tier=1")?;
    pool.run("vm revert db@monday")?;
    pool.run("backup restore db@latest --replace")?;
    assert_eq!(selected(&pool, "vm", "env=prod,tier=1")?, "db");
    assert_eq!(
        pool.items(&["backup", "plan", "list"])?[0]["selected"],
        2,
        "the replaced VM has left the plan"
    );

    let other = Pool::builder().hosts(1).start()?;
    folder.add_existing(&other)?;
    for (kind, name, description) in [("vm", "db", "Orders"), ("volume", "logs", "")] {
        other.run(&format!("backup restore {name}@latest"))?;
        let it = other.run(&format!("{kind} show {name}"))?;
        assert_eq!(
            json!([it["labels"], it["description"], it["protected"]]),
            json!([{"env": "prod"}, description, true])
        );
    }
    assert_eq!(selected(&other, "volume", "env=prod")?, "db-disk0 logs");
    Ok(())
}
