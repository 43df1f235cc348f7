//! Schedules, retention and verification.

use super::support::{Folder, MIB, back_up, import, names, noise, restored, text, wait_alert};
use anyhow::Result;
use serde_json::{Value, json};
use tests::{
    Pool, in_turn,
    pool::Timing,
    vms::PROBE_LIGHT,
    wait::{PATIENCE, wait_for},
};

#[test]
fn retention_spares_pinned_and_manual_backups_and_stops_when_one_vanishes() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    let target = Folder::add(&pool)?;
    import(&pool, "data", noise("data", MIB))?;
    let manual = back_up(&pool, "data")?;
    pool.run("backup plan create often --target nas --volume data --every 24h --keep last=1")?;
    pool.run("backup plan pause often")?;
    let run = || pool.run("backup plan run often");
    let kept = || {
        let list = pool.poolctl(&["backup", "list", "data", "-o", "json"])?.json()?;
        anyhow::Ok(
            list["items"].as_array().into_iter().flatten().map(|it| it["kept"][0].clone()).collect::<Value>(),
        )
    };
    run()?;
    let pinned = pool.run("backup pin data@latest")?;
    pool.refuses("backup delete data@all --yes", "pinned")?;
    run()?;
    run()?;
    assert_eq!(kept()?, json!(["last", "pinned", "manual"]));

    target.bash(&format!(
        "rm {}/snapshots/{}*",
        target.repository(&manual).display(),
        text(&manual["id"])
    ))?;
    run()?;
    assert_eq!(kept()?, json!(["last", null, "pinned"]));
    pool.refuses("backup restore data@latest --name copy", "is missing")?;
    pool.refuses("backup prune data", "nothing was pruned")?;
    pool.run("backup delete data@missing --yes")?;
    run()?;
    assert_eq!(kept()?, json!(["last", "pinned"]));
    pool.run("backup prune data")?;
    assert!(restored(&pool, "data@latest", 0)? == noise("data", MIB));

    pool.run(&format!("backup unpin data@{}", text(&pinned["id"])))?;
    pool.run("backup delete data@all --yes")?;
    pool.run("backup prune data")?;
    assert_eq!(target.bash("find nas/vms -type f")?, "");
    let data = pool.host(0).data_dir().display();
    pool.refuses(
        &format!("backup target add own --folder {data}/images --key-out {data}.key"),
        "data directory",
    )
}

#[test]
fn damage_is_found_refused_and_repaired_by_the_next_run() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    let target = Folder::add(&pool)?;
    let content = import(&pool, "data", noise("data", 6 * MIB))?;
    let backup = back_up(&pool, "data")?;
    let pack = format!("$(ls -S {}/data/*/* | head -1)", target.repository(&backup).display());
    target.bash(&format!("dd if=/dev/zero of={pack} bs=16 seek=1000 count=1 conv=notrunc"))?;

    pool.refuses("backup restore data@latest --name copy", "corrupt")?;
    assert_eq!(names(&pool, "volume")?, ["data"]);
    pool.refuses("backup verify data --all", &text(&backup["id"])[..8])?;
    assert_eq!(pool.run("backup show data@latest")?["damaged"], true);
    wait_alert(&pool, "backup-damaged", true)?;

    back_up(&pool, "data")?;
    assert!(restored(&pool, "data@latest", 0)? == content);
    pool.run("backup verify data --all")?;
    wait_alert(&pool, "backup-damaged", false)
}

#[test]
#[ignore = "waits for two intervals: `cargo xtask test --long`"]
fn plans_run_and_test_by_themselves_across_a_change_of_leader() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(3).timing(Timing::Default).start()?;
    Folder::add(&pool)?;
    pool.run("backup plan create often --target nas --all --every 1m --test daily")?;
    pool.run("backup plan create undo --snapshots --all --every 1m --keep last=1")?;
    pool.start_probe("web", "64MiB", &format!("{PROBE_LIGHT} agent=1"), None)?;
    let mut previous = String::new();
    for count in 1..=2 {
        wait_for(
            PATIENCE,
            "a planned backup",
            || Ok(pool.items(&["backup", "list", "web"])?.len() >= count),
        )?;
        wait_for(PATIENCE, "one new planned snapshot", || {
            let mut planned = names(&pool, "snapshot")?;
            planned.retain(|name| name.contains("undo"));
            Ok(planned.len() == 1 && std::mem::replace(&mut previous, planned[0].clone()) != planned[0])
        })?;
        pool.leader()?.restart_daemon()?;
    }
    wait_for(PATIENCE, "a test restore", || {
        Ok(pool.items(&["backup", "list"])?.iter().any(|it| it["tested_ms"] != 0))
    })
}
