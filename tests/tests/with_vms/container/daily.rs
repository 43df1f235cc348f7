//! Tests of a container's volumes, secrets, updates, clones and backups, with BusyBox on a real kernel.

use crate::backup::{Folder, recover_on, run_all};
use anyhow::Result;
use serde_json::{Value, json};
use std::{fs, os::unix::fs::symlink, path::Path, time::Duration};
use tests::containers::{Image, guest_files};
use tests::{Pool, in_turn, wait::wait_for};

/// Timeout that covers an emulated guest on two busy cores.
const SOON: Duration = Duration::from_secs(180);
const MACHINE: &str = "--machine q35 --memory 160MiB --disk-size 256MiB --ha none";
const CONTENT: &str =
    "cat /data/kept /run/secrets/key /etc/site.conf; echo -n $MODE; ls /old 2>/dev/null; true";

fn one_host() -> Result<Pool> {
    Pool::builder().hosts(1).emulated().containers().start()
}

fn use_guest_files(pool: &Pool, folder: &Path) -> Result<()> {
    pool.host(0).configure("guest_dir", folder.display().to_string())?;
    pool.host(0).restart_daemon()?;
    pool.wait_hosts_up()
}

fn wait_field(pool: &Pool, vm: &str, field: &str, value: impl Into<Value>) -> Result<()> {
    let value = value.into();
    wait_for(SOON, &format!("{vm}{field} is {value}"), || Ok(pool.vm(vm)?.pointer(field) == Some(&value)))
}

fn shell(pool: &Pool, vm: &str, line: &str) -> Result<String> {
    wait_field(pool, vm, "/container/process", "running")?;
    Ok(pool.poolctl(&["container", "exec", vm, "--", "sh", "-c", line])?.ok()?.stdout)
}

#[test]
#[ignore = "long: `cargo xtask test --long` runs it"]
fn a_container_keeps_its_data_through_updates_clones_and_a_restore_in_a_new_pool() -> Result<()> {
    let _turn = in_turn();
    let pool = one_host()?;
    let dir = pool.dir().display();
    fs::write(pool.dir().join("key"), "sesame ")?;
    fs::write(pool.dir().join("site.conf"), "site ")?;
    pool.run(&format!("container import {}", Image::Busybox.docker_archive()?.display()))?;
    let run = format!(
        "container run db busybox:test {MACHINE} -v data:/data,size=64MiB -v spare:/data/spare --secret key -e MODE=walnut \
         --file {dir}/site.conf:/etc/site.conf --stop-signal KILL --health-cmd </data/kept --health-interval 1s -- sleep 1d"
    );
    pool.run("volume create spare --size 64MiB")?;
    pool.run("volume scrub spare")?;
    pool.refuses(&run, "secret create key")?;
    pool.refuses("volume show data", "data")?;
    pool.run(&format!("secret create key {dir}/key"))?;
    pool.poolctl(&run.split(' ').collect::<Vec<_>>())?.ok()?;
    wait_field(&pool, "db", "/container/health", "unhealthy")?;
    pool.run("template create second --from-vm db")?;
    shell(&pool, "db", "echo -n 'row ' >/data/kept; touch /old")?;
    wait_field(&pool, "db", "/container/health", "healthy")?;
    check_guards(&pool)?;

    pool.run("container update db --image second -e MODE=new")?;
    assert_eq!(shell(&pool, "db", CONTENT)?, "row sesame site new");
    pool.run("container update db --undo")?;
    let expected = "row sesame site walnut/old\n";
    pool.run("vm suspend db")?;
    pool.run("vm resume db")?;
    assert_eq!(shell(&pool, "db", CONTENT)?, expected);

    let target = Folder::add(&pool)?;
    for line in [
        "backup run db",
        "vm snapshot db now",
        "vm clone db@now twin",
        "container rm db -f --volumes",
        "vm start twin",
    ] {
        pool.run(line)?;
    }
    pool.run("volume show data")?;
    assert_eq!(shell(&pool, "twin", CONTENT)?, expected);
    pool.run("vm stop twin")?;
    assert_eq!(pool.vm("twin")?["container"]["exit_code"], 137);

    let new = one_host()?;
    target.add_existing(&new)?;
    new.refuses("backup restore db@latest", "secret create key")?;
    new.run(&format!("secret create key {dir}/key"))?;
    new.run("backup restore db@latest")?;
    new.run("vm start db")?;
    assert_eq!(shell(&new, "db", CONTENT)?, expected);
    Ok(())
}

fn check_guards(pool: &Pool) -> Result<()> {
    let dir = pool.dir().display();
    pool.refuses("secret delete key", "is used by")?;
    pool.refuses("vm set db --remove-disk data", "--remove-volume data")?;
    pool.refuses("vm set db --remove-disk db-disk0", "root disk")?;
    pool.refuses(&format!("vm export db {dir}/db.ova"), "no kernel")?;
    let pid = pool.vm_process("db")?.process.pid;
    assert_eq!(fs::read_to_string(format!("/proc/{pid}/oom_score_adj"))?, "1000\n");
    pool.poolctl(&["support", "bundle", &format!("{dir}/bundle")])?.ok()?;
    let texts =
        fs::read_to_string(pool.dir().join("bundle"))? + &fs::read_to_string(pool.host(0).log_path())?;
    assert!(texts.contains("secret.create") && !texts.contains("sesame") && !texts.contains("walnut"));
    Ok(())
}

#[test]
#[ignore = "long: `cargo xtask test --long` runs it"]
fn a_whole_system_gets_its_login_and_each_newer_guest_package() -> Result<()> {
    let _turn = in_turn();
    let pool = one_host()?;
    let (dir, package, packed) = (pool.dir().display(), pool.dir().join("package"), guest_files()?);
    use_guest_files(&pool, &package)?;
    pool.run(&format!("template import system --rootfs {}", Image::Busybox.root_archive()?.display()))?;
    let key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl ann\n";
    fs::write(pool.dir().join("key.pub"), key)?;
    fs::write(pool.dir().join("user-data"), "#cloud-config\npackages: []\n")?;
    let create = format!("vm create shop --from system {MACHINE} --ssh-key {dir}/key.pub");
    pool.refuses(&create, "poold-guest")?;
    fs::create_dir(&package)?;
    for file in ["vmlinux", "tools"] {
        symlink(packed.join(file), package.join(file))?;
    }
    let initrd = fs::read(packed.join("initrd"))?;
    fs::write(package.join("initrd"), &initrd)?;
    pool.refuses(&format!("{create} --user-data {dir}/user-data"), "no cloud-init")?;
    pool.run(&create)?;
    assert_eq!(shell(&pool, "shop", "cat ~root/.ssh/authorized_keys; touch /mine")?, key);

    fs::write(package.join("initrd"), [initrd, vec![0; 512]].concat())?;
    wait_field(&pool, "shop", "/pending", json!(["guest_kernel"]))?;
    pool.run("vm stop shop")?;
    pool.run("template create golden --from-vm shop")?;
    pool.run("vm create second --from golden")?;
    assert_eq!(shell(&pool, "second", "hostname; ls /mine")?, "second\n/mine\n");
    Ok(())
}

#[test]
#[ignore = "long: `cargo xtask test --long` runs it"]
fn container_returns_from_a_revert_and_from_the_loss_of_its_pool() -> Result<()> {
    let _turn = in_turn();
    let pool = one_host()?;
    let target = Folder::add(&pool)?;
    fs::write(pool.dir().join("key"), "sesame")?;
    pool.run(&format!("container import {}", Image::Busybox.docker_archive()?.display()))?;
    run_all(&pool, &format!("secret create key key
        container run db busybox:test {MACHINE} -v data:/data,size=64MiB --secret key --stop-signal KILL -- sleep 1d
        template create second --from-vm db; template create third --from-vm db"))?;
    shell(&pool, "db", "echo -n 'row ' >/data/kept; touch /old")?;
    run_all(&pool, "vm stop db; vm snapshot db good; container update db --image second; container update db --image third
        vm revert db@good; vm start db")?;
    let read = "cat /data/kept /run/secrets/key; ls /old";
    assert_eq!(shell(&pool, "db", read)?, "row sesame/old\n");
    run_all(
        &pool,
        "vm stop db; backup plan create all --target nas --everything --at 02:00; backup plan run all
        backup test db@latest; backup files db@latest get /data --to found",
    )?;
    assert_eq!(pool.run("backup show db@latest")?["frozen"], true);
    assert_eq!(fs::read_to_string(pool.dir().join("found/kept"))?, "row ");
    pool.run("vm start db")?;
    shell(
        &pool,
        "db",
        "sync; echo u >/proc/sysrq-trigger; sleep 2; dd if=/dev/zero of=/dev/vda bs=1M count=2 conv=fsync",
    )?;
    run_all(&pool, "vm stop db --force; backup run db")?;
    assert_eq!(pool.run("backup show db@latest")?["frozen"], false);
    pool.refuses("backup test db@latest", "mount")?;
    run_all(&pool, "backup delete db@latest --yes")?;

    let spare = one_host()?;
    recover_on(&spare, &target)?;
    spare.wait_qemu()?;
    run_all(&spare, "backup restore --all; vm start db; volume show data")?;
    assert_eq!(shell(&spare, "db", read)?, "row sesame/old\n");
    Ok(())
}
