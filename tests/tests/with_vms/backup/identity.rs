//! A restored object is the same object.

use super::support::{Folder, MIB, back_up, import, names, noise, one_host, overwrite, run_all, text};
use anyhow::Result;
use serde_json::{Value, json};
use tests::{
    Pool,
    contents::exported,
    in_turn,
    vms::PROBE_LIGHT,
    wait::{PATIENCE, wait_for},
};

fn identity(pool: &Pool, volume: &str) -> Result<Value> {
    let shown = pool.run(&format!("volume show ={volume}"))?;
    Ok(json!([shown["serial"], shown["labels"], shown["protected"]]))
}

#[test]
fn volumes_get_their_identity_back_and_copies_claim_nothing() -> Result<()> {
    let _turn = in_turn();
    let pool = one_host()?;
    Folder::add(&pool)?;
    let good = import(&pool, "sql", noise("sql", MIB))?;
    run_all(
        &pool,
        "volume label sql tier=db csi.poold/volume=sql; volume set sql --protect
         vm create db --vcpus 1 --memory 32MiB --disk 1MiB; vm set db --add-disk sql
         backup plan create nightly --target nas --vm db --volume sql --at 02:00; backup plan run nightly
         backup restore db@latest --name copy; backup restore db@latest --disk sql --name single",
    )?;
    let original = identity(&pool, "sql")?;
    assert_eq!(identity(&pool, "copy-disk1")?, json!(["sql", {"tier": "db"}, false]));
    assert_eq!(identity(&pool, "single")?, json!(["single", {"tier": "db"}, false]));
    let is_whole = |disks: Value| {
        let (vm, plan) = (pool.vm("db")?, pool.run("backup plan show nightly")?);
        assert_eq!((&vm["disks"], &vm["own_disks"]), (&disks, &json!(["db-disk0"])));
        assert_eq!((&plan["spec"]["vms"], &plan["spec"]["volumes"]), (&json!(["db"]), &json!(["sql"])));
        assert!(identity(&pool, "sql")? == original && exported(&pool, "sql")? == good);
        anyhow::Ok(())
    };

    let damaged = overwrite(&pool, "sql", 7)?;
    run_all(
        &pool,
        "volume create later --size 1MiB --label csi.poold/volume=later; vm set db --add-disk later
         backup restore db@latest --replace",
    )?;
    is_whole(json!(["db-disk0", "sql", "later"]))?;
    assert!(
        exported(&pool, "sql-old")? == damaged && identity(&pool, "sql-old")? == json!(["sql", {}, false])
    );

    run_all(
        &pool,
        "volume set sql --unprotect; vm delete db --disks --yes; volume delete sql; backup restore db@latest",
    )?;
    is_whole(json!(["db-disk0", "sql"]))?;
    run_all(&pool, "backup plan run nightly; backup run sql-old")?;
    assert_eq!(
        names(&pool, "backup")?.iter().filter(|name| ["db", "sql"].contains(&name.as_str())).count(),
        2
    );
    Ok(())
}

#[test]
fn a_volume_finds_its_backups_in_those_of_vms_also_after_a_rename() -> Result<()> {
    let _turn = in_turn();
    let pool = one_host()?;
    Folder::add(&pool)?;
    import(&pool, "orders", noise("orders", MIB))?;
    back_up(&pool, "orders")?;
    let newer = overwrite(&pool, "orders", 1)?;
    run_all(
        &pool,
        "vm create k1 --vcpus 1 --memory 32MiB --disk orders; backup run k1; volume set orders --name sales",
    )?;
    let listed = pool.items(&["backup", "list", "sales"])?;
    assert_eq!(listed.iter().map(|it| text(&it["vm"])).collect::<Vec<_>>(), ["k1", ""]);
    pool.refuses(
        &format!("backup delete {}@{} --yes", text(&listed[0]["repository"]), text(&listed[0]["id"])),
        "vm k1",
    )?;
    overwrite(&pool, "sales", 2)?;
    pool.run("backup restore sales@latest --replace")?;
    assert!(exported(&pool, "sales")? == newer && pool.vm("k1")?["disks"] == json!(["sales"]));
    pool.refuses("backup list nothing", "there are none")
}

#[test]
fn snapshots_and_reverts_claim_only_what_has_happened() -> Result<()> {
    let _turn = in_turn();
    let pool = one_host()?;
    Folder::add(&pool)?;
    pool.start_probe("web", "64MiB", &format!("{PROBE_LIGHT} agent=1"), None)?;
    wait_for(PATIENCE, "the agent connects", || Ok(pool.vm("web")?["guest"]["agent"] == "connected"))?;
    pool.run("vm stop web")?;
    assert_eq!(back_up(&pool, "web")?["frozen"], true);
    pool.start_vm("web", None)?;
    run_all(&pool, "vm snapshot web live --memory; vm stop web --force")?;
    assert_eq!(back_up(&pool, "web")?["frozen"], false);
    pool.run("backup restore web@latest --name copy")?;
    assert_eq!(back_up(&pool, "copy-disk0")?["frozen"], false);
    let warnings =
        run_all(&pool, "net create lan --bridge br-none; vm set web --add-net lan; vm revert web@live")?;
    assert!(warnings.contains("memory is not used, because of a change to the VM's NICs"), "{warnings}");
    Ok(())
}
