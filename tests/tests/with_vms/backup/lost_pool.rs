//! Restores that have only the target and its key.

use super::support::{Folder, MIB, back_up, import, manual_block, names, noise, one_host, restored, text};
use anyhow::Result;
use std::fs;
use tests::{
    contents::exported,
    in_turn,
    s3::S3Server,
    vms::{BOOT_DEADLINE, PROBE_LIGHT},
};

#[test]
fn a_new_pool_restores_from_s3_and_writes_only_after_a_take_over() -> Result<()> {
    let _turn = in_turn();
    let server = S3Server::garage();
    let (old, new) = (one_host()?, one_host()?);
    let (id, secret, region) = (server.access_key_id(), server.secret_access_key(), server.region());
    fs::write(
        old.dir().join("s3.toml"),
        format!("access_key_id = '{id}'\nsecret_access_key = '{secret}'\nregion = '{region}'"),
    )?;
    fs::write(old.dir().join("wrong.key"), "0".repeat(64))?;
    let dir = old.dir().display();
    let add = format!("backup target add offsite --s3 {} --credentials {dir}/s3.toml", server.url());
    old.run(&format!("{add} --key-out {dir}/s3.key"))?;
    let before = old.start_probe("web", "64MiB", PROBE_LIGHT, None)?;
    old.run("vm stop web --force")?;
    back_up(&old, "web")?;

    new.refuses(&format!("{add} --key {dir}/wrong.key"), "key")?;
    assert_eq!(new.run(&format!("{add} --key {dir}/s3.key"))?["read_only"], true);
    new.run("backup restore web@latest")?;
    assert!(exported(&new, "web-disk")? == exported(&old, "web-disk")?);
    new.start_vm("web", None)?;
    new.wait_probe("web", BOOT_DEADLINE, "finds its writes", |now| now.disk_counter >= before.acked)?;

    new.refuses("backup run web --target offsite", "take-over")?;
    new.refuses("backup delete web@latest --target offsite --yes", "take-over")?;
    new.run("backup target take-over offsite --yes")?;
    back_up(&new, "web")?;
    old.refuses("backup run web --target offsite", "pool")?;
    assert_eq!(old.run("backup target show offsite")?["read_only"], true);
    assert_eq!(new.items(&["backup", "list", "web"])?.len(), 2);
    Ok(())
}

#[test]
fn the_manual_recovers_the_pool_state_and_the_next_run_reads_everything() -> Result<()> {
    let _turn = in_turn();
    let pool = one_host()?;
    let target = Folder::add(&pool)?;
    let content = import(&pool, "data", noise("data", 4 * MIB))?;
    let backup = back_up(&pool, "data")?;
    back_up(&pool, "pool/")?;
    pool.refuses("backup restore pool/@latest", "poold recover")?;
    assert_eq!(back_up(&pool, "data")?["read_bytes"], 0);

    let found =
        target.bash(&manual_block("/vm.json")?.replace("vms/POOL-ID", text(&backup["repository"])))?;
    assert!(found.contains(" data ") && found.contains("size_bytes"), "{found}");
    target.bash(manual_block("/state")?)?;
    pool.recover_from(&pool.dir().join("pool.backup"))?;
    assert_eq!(names(&pool, "volume")?, ["data"]);
    pool.refuses("backup run data --target nas", "take-over")?;
    pool.run("backup target take-over nas --yes")?;
    assert_eq!(back_up(&pool, "data")?["read_bytes"], 4 * MIB);
    assert!(restored(&pool, "data@latest", 0)? == content);
    Ok(())
}

#[test]
fn the_sample_target_of_format_1_is_restored() -> Result<()> {
    let _turn = in_turn();
    let pool = one_host()?;
    let target = Folder(pool.dir().join("nas"));
    fs::write(pool.dir().join("sample"), include_bytes!("../../../released/backup-target-1.tar.gz"))?;
    target.bash("tar -xf sample")?;
    target.add_existing(&pool)?;
    assert_eq!(pool.run("backup show web@b8413ed6")?["pinned"], true);
    pool.run("backup verify web --all")?;

    pool.refuses("backup restore web@2026-12-29", "--net lan=")?;
    let vm = pool.run("backup restore web@2026-12-29 --net lan=")?;
    assert_eq!((text(&vm["kernel"]), text(&vm["spec"]["seed"]["user"])), ("kernel", "admin"));
    assert_eq!(vm["spec"]["seed"]["user_data_bytes"], 28);
    assert_eq!(pool.run("volume show data")?["iops_max"], 5000);
    let data = [&vec![0; 9 * MIB], &b"tail\n".repeat(1000)[..4096]].concat();
    assert!(exported(&pool, "data")? == data && restored(&pool, "data@latest --target nas", 0)? == data);
    fs::write(pool.dir().join("root"), exported(&pool, "web-disk0")?)?;
    assert!(target.bash("sha256sum root")?.starts_with("fe53658c1ff65697ee6f7a0e7acd53e1"));

    let etc = pool.dir().join("etc");
    let get =
        ["backup", "files", "--target=nas", "web@latest", "get", "/etc", "--to", &etc.to_string_lossy()];
    pool.poolctl(&get)?.ok()?;
    assert_eq!(fs::read_to_string(etc.join("hostname"))?, "sample\n");
    Ok(())
}
