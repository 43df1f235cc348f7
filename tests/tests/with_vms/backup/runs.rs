//! Backups of a running VM, and its restore into the same pool.

use super::support::{Folder, MIB, back_up, import, names, noise, restored, text};
use anyhow::Result;
use tests::{
    Pool,
    contents::exported,
    in_turn,
    pool::Timing,
    vms::{BOOT_DEADLINE, PROBE_LIGHT},
    wait::{PATIENCE, wait_for},
};

#[test]
fn runs_stay_incremental_through_a_vms_life_and_restic_restores_them() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(3).timing(Timing::Fast).start()?;
    let target = Folder::add(&pool)?;
    pool.start_probe("web", "64MiB", PROBE_LIGHT, Some("h2"))?;
    let data = import(&pool, "data", [noise("a", 20 * MIB), vec![0; 20 * MIB], noise("b", 4096)].concat())?;
    pool.run("vm stop web --force")?;
    pool.run("vm set web --add-disk data")?;
    pool.start_vm("web", Some("h2"))?;
    pool.run("vm snapshot web early")?;
    assert!(back_up(&pool, "web")?["read_bytes"].as_u64() > Some(20 << 20));
    let incremental = |after: &str| {
        let backup = back_up(&pool, "web")?;
        assert!(backup["read_bytes"].as_u64() <= Some(16 << 20), "after {after}: {backup}");
        anyhow::Ok(backup)
    };

    pool.run("vm migrate web --to h3")?;
    pool.wait_beats("web", 2, BOOT_DEADLINE)?;
    incremental("a migration")?;
    pool.host_named("h3")?.kill9_host()?;
    wait_for(PATIENCE, "the VM is recovered", || Ok(pool.vm_host("web")? != "h3"))?;
    pool.wait_beats("web", 2, BOOT_DEADLINE)?;
    incremental("a host failure")?;
    pool.run("vm stop web --force")?;
    let (stopped, late) = (incremental("a shutdown")?, exported(&pool, "web-disk")?);
    pool.run("vm revert web@early")?;
    let (reverted, early) = (incremental("a revert")?, exported(&pool, "web-disk")?);

    assert!(early != late);
    assert!(restored(&pool, &format!("web@{}", text(&stopped["id"])), 0)? == late);
    assert!(target.disk_by_restic(&reverted, 0)? == early);
    assert!(target.disk_by_restic(&reverted, 1)? == data);
    target.bash(&format!(
        "restic -r {} -p nas.key --no-lock check --read-data",
        target.repository(&reverted).display()
    ))?;
    Ok(())
}

#[test]
fn a_vm_is_tested_replaced_and_restored_after_its_deletion() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    Folder::add(&pool)?;
    let before = pool.start_probe("web", "64MiB", &format!("{PROBE_LIGHT} agent=1"), None)?;
    wait_for(PATIENCE, "the agent connects", || Ok(pool.vm("web")?["guest"]["agent"] == "connected"))?;
    let backup = back_up(&pool, "web")?;
    assert_eq!(backup["frozen"], true);
    assert_eq!(pool.vm("web")?["backup"]["last_ms"], backup["created_ms"]);
    wait_for(PATIENCE, "the snapshot holds space", || {
        Ok(pool.run("volume show web-disk")?["backup_held_bytes"].as_u64() > Some(0))
    })?;

    pool.run("backup test web@latest")?;
    wait_for(PATIENCE, "the test leaves nothing", || {
        Ok(names(&pool, "vm")? == ["web"] && names(&pool, "volume")? == ["web-disk"])
    })?;

    pool.refuses("backup restore web@latest", "--replace")?;
    pool.run("backup restore web@latest --replace --start")?;
    pool.wait_probe("web", BOOT_DEADLINE, "finds its writes", |now| {
        now.disk_counter >= before.acked && now.beat > 0
    })?;
    assert_eq!(pool.vm("web-old")?["state"], "stopped");

    pool.run("vm stop web --force")?;
    pool.run("vm delete web-old")?;
    pool.run("vm delete web --disks")?;
    pool.run("volume delete web-disk")?;
    pool.run("backup restore web@latest --name again")?;
    assert_eq!(pool.vm("again")?["own_disks"], serde_json::json!(["again-disk0"]));
    Ok(())
}

#[test]
fn a_suspended_vm_resumes_right_after_backups_and_the_deletion_of_a_snapshot() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    Folder::add(&pool)?;
    pool.start_probe("web", "64MiB", PROBE_LIGHT, None)?;
    pool.run("vm snapshot web early")?;
    pool.run("vm suspend web")?;
    assert_eq!(back_up(&pool, "web")?["frozen"], false);
    assert_eq!(back_up(&pool, "web")?["read_bytes"], 0);
    pool.run("vm delete-snapshot web@early")?;
    pool.run("vm resume web")?;
    assert_eq!(pool.wait_beats("web", 2, BOOT_DEADLINE)?.disk_counter, 0, "the guest has booted again");
    Ok(())
}
