//! The manual's procedure for the loss of a whole pool, and its rehearsal.

use super::support::{
    Folder, MIB, back_up, import, manual_block, names, noise, one_host, run_all, text, wait_alert, wait_idle,
};
use anyhow::Result;
use serde_json::{Value, json};
use std::fs;
use tests::{
    Pool,
    contents::exported,
    in_turn,
    vms::{BOOT_DEADLINE, PROBE_LIGHT},
};

/// Empties the only host of `spare`, and recovers on it the pool whose state the target has.
pub(crate) fn recover_on(spare: &Pool, target: &Folder) -> Result<()> {
    target.bash(manual_block("/state")?)?;
    let host = spare.host(0);
    let config = fs::read_to_string(host.data_dir().join("poold.toml"))?;
    host.wipe()?;
    let (data, state) = (host.data_dir().display(), target.0.with_file_name("pool.backup"));
    let line = format!(
        "recover --data {data} --from {} --host-name h1 --listen {} --the-majority-is-gone --yes",
        state.display(),
        host.address()
    );
    let plan = spare.poold_at(0, &line.split(' ').collect::<Vec<_>>())?.ok()?;
    assert!(format!("{plan:?}").contains("user admin: valid as in the backup"), "{plan:?}");
    for (key, value) in config.lines().filter_map(|line| line.split_once(" = ")) {
        if ["guest_dir", "qemu", "qemu_accelerator"].contains(&key) {
            host.configure(key, value.trim_matches('"'))?;
        }
    }
    fs::copy(host.data_dir().join("admin.toml"), spare.admin_config())?;
    host.start_daemon()?;
    spare.wait_hosts_up()
}

/// Returns what users see of a pool.
fn inventory(pool: &Pool) -> Result<Value> {
    let lists: Result<Vec<_>> = ["vm", "volume", "template", "net", "secret", "user"]
        .map(|kind| names(pool, kind))
        .into_iter()
        .collect();
    let names: Vec<_> = lists?.concat().into_iter().filter(|name| !name.contains("-template-")).collect();
    let (db, plan) = (pool.vm("db")?, pool.run("backup plan show all")?);
    let template = &pool.run("template show base")?["versions"][0];
    Ok(json!([
        names,
        db["spec"],
        db["protected"],
        plan["spec"],
        template["number"],
        pool.run("group show shop")?["vms"]
    ]))
}

#[test]
fn empty_hosts_a_target_and_its_key_bring_the_whole_pool_back() -> Result<()> {
    let _turn = in_turn();
    let (pool, spare) = (one_host()?, one_host()?);
    let target = Folder::add(&pool)?;
    let written = pool.start_probe("web", "64MiB", PROBE_LIGHT, None)?;
    let content = import(&pool, "archive", noise("archive", MIB))?;
    run_all(&pool, "vm stop web --force; net create lan --bridge br-none --subnet 192.0.2.0/24 --range 192.0.2.9-192.0.2.9
         template import base archive.raw --format raw --kernel probe; template import base archive.raw --format raw --kernel probe
         vm create db --from base --net lan --no-start; vm snapshot db monday; vm set db --protect; group create shop --rule in-order --vm db,web
         vm create diskless --kernel probe --vcpus 1 --memory 32MiB
         secret create key nas.key; user create ann --role viewer --out ann.toml; volume create gone --size 1MiB
         backup plan create all --target nas --all --at 02:00 --keep last=1")?;
    let hook = std::net::TcpListener::bind("127.0.0.1:0")?;
    hook.set_nonblocking(true)?;
    std::fs::write(pool.dir().join("hook.url"), format!("http://{}/", hook.local_addr()?))?;
    run_all(&pool, "notification create hook --url-file hook.url")?;
    let unprotected =
        || Ok::<_, anyhow::Error>(pool.poolctl(&["backup", "unprotected", "-o", "name"])?.ok()?.stdout);
    assert_eq!(unprotected()?, "volume/archive\nvolume/gone\ntemplate/base\n");
    run_all(
        &pool,
        "backup plan set all --everything; backup plan run all; volume delete gone; backup run pool/",
    )?;
    assert_eq!(unprotected()?, "");
    run_all(&pool, "volume create late --size 1MiB; backup run late")?;
    wait_idle(&pool)?;
    let before = inventory(&pool)?;

    let files = || target.bash("find nas/vms nas/target.json -type f -printf '%p %T@\\n' | sort");
    let untouched = files()?;
    pool.run("notification delete hook")?;
    recover_on(&spare, &target)?;
    run_all(&spare, "backup restore --all; backup verify --all")?;
    wait_alert(&spare, "backup-failed", true)?;
    let channel = &spare.items(&["notification", "list"])?[0];
    assert!(channel["sent_ms"] == 0 && text(&channel["problem"]).contains("silent"), "{channel}");
    assert!(hook.accept().is_err(), "the rehearsal has notified the original's channel");
    spare.refuses("backup plan run all", "read-only")?;
    assert_eq!((&spare.vm("db")?["nics"], files()?), (&json!([]), untouched));

    recover_on(&spare, &target)?;
    let steps = manual_block("restore --all")?.replace("poolctl ", "");
    run_all(&spare, &steps.replace("take-over nas", "take-over nas --yes"))?;
    assert_eq!(inventory(&spare)?, before);
    assert!(
        run_all(&spare, "backup restore --all; vm create new --from base --no-start")?
            .contains("nothing to do")
    );
    assert!(exported(&spare, "archive")? == content && exported(&spare, "new-disk0")?.starts_with(&content));
    spare.start_vm("web", None)?;
    spare.wait_probe("web", BOOT_DEADLINE, "finds its writes", |now| now.disk_counter >= written.acked)?;
    run_all(&spare, "backup plan run all")?;
    assert_eq!(spare.items(&["backup", "list", "web"])?[1]["kept"], json!(["before recovery"]));
    assert!(back_up(&pool, "web").is_err());
    Ok(())
}

#[test]
fn a_restore_of_everything_fails_if_a_disk_has_a_later_backup_than_its_vm() -> Result<()> {
    let _turn = in_turn();
    let (pool, spare) = (one_host()?, one_host()?);
    let target = Folder::add(&pool)?;
    pool.import_probe()?;
    run_all(&pool, "volume create data --size 1MiB
         vm create db --kernel probe --vcpus 1 --memory 32MiB --disk data; backup run vm/db; backup run volume/data")?;
    target.add_existing(&spare)?;
    spare.refuses("backup restore --all", "volume data has a later backup than its VM")?;
    assert_eq!(spare.vm("db")?["state"], "stopped");
    Ok(())
}
