//! Tests of labels, protection and selectors on the command line.

use super::{SMALL, ends, names};
use anyhow::Result;
use serde_json::json;
use tests::{Pool, in_turn, pool::Timing};

#[test]
fn a_selector_acts_on_each_matching_object_and_on_no_other() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    pool.import_probe()?;
    pool.run(&format!("vm create other {SMALL}"))?;
    assert!(!ends(&pool, 0, "vm list")?.stdout.contains("LABELS"));
    pool.run(&format!("vm create db {SMALL} --disk-size 1MiB --label env=test,old=1 --protect"))?;
    pool.run(&format!("vm create www {SMALL} --disk-size 1MiB"))?;
    let web = pool.run("vm set www --name web --label env=test --description Shop\r\nfront")?;
    assert_eq!((&web["labels"], &web["description"]), (&json!({"env": "test"}), &json!("Shop\nfront")));
    assert_eq!(names(&pool, "vm label -l env=test team=a old-")?, "db web");
    assert_eq!(ends(&pool, 0, "vm list")?.stdout.matches(" env=test,team=a\n").count(), 2);
    assert_eq!(names(&pool, "vm list -l !env")?, "other");
    assert_eq!(names(&pool, "vm stop -l env")?, "db web");
    assert_eq!(names(&pool, "vm snapshot -l env one")?, "db@one web@one");
    ends(&pool, 3, "vm stop -l env=tset")?;
    ends(&pool, 2, "vm label web a=1 -l env")?;

    let plan = pool.run("backup plan create p --snapshots -l env --except db --every 1h --keep last=1")?;
    assert_eq!(plan["selected"], 1);
    assert_eq!(pool.run("backup plan set p --every 2h")?["selected"], 1);
    assert_eq!(pool.run("backup plan set p --no-selector --vm web,db")?["spec"]["selector"], "");
    pool.run("backup plan delete p")?;

    assert!(ends(&pool, 2, "vm delete -l env --disks")?.stderr.contains("2 VMs (db, web)"));
    let deleted = ends(&pool, 4, "vm delete -l env --disks --yes")?;
    assert!(
        deleted.stdout.contains("web deleted") && deleted.stderr.contains("1 of 2 failed"),
        "{deleted:?}"
    );
    assert_eq!(
        pool.run("template create base --from-vm db --label os=a")?["labels"],
        json!({"os": "a", "poold/shared": "false"})
    );
    assert_eq!(pool.run("template set base --protect")?["protected"], true);
    pool.run("template label base os-")?;
    assert_eq!(names(&pool, "template list -l os")?, "");
    pool.run("vm set db --unprotect")?;
    assert_eq!(names(&pool, "vm delete -l env --disks --yes")?, "db");

    pool.run("volume create kept --size 1MiB --label keep=yes")?;
    pool.run("volume create scratch --size 1MiB")?;
    ends(&pool, 2, "volume delete -l !keep")?;
    assert_eq!(names(&pool, "volume delete -l !keep --yes")?, "scratch");
    limited_roles(&pool)
}

fn limited_roles(pool: &Pool) -> Result<()> {
    let config = pool.dir().join("ann.toml");
    pool.run(&format!("user create ann --role viewer --selector team=a --out {}", config.display()))?;
    assert_eq!(pool.run("user role ann operator")?["selector"], "team=a");
    for line in ["user whoami", "volume create own --size 1MiB --label a=1 -o json", "volume list --host h1"]
    {
        let mut command = pool.poolctl_command_as(&config, &line.split(' ').collect::<Vec<_>>());
        let shown = tests::output::run(&mut command, tests::wait::PATIENCE)?.ok()?.stdout;
        assert!(shown.contains("team"), "{shown}");
    }
    assert_eq!(pool.run("user role ann viewer --no-selector")?["selector"], "");
    pool.run("user token create ann --role viewer -l team=b")?;
    assert!(ends(pool, 0, "user token list")?.stdout.contains("team=b"));
    Ok(())
}
