//! Tests of block stores that are emptied, replaced or mounted late, and of recovery from older backups. A missing
//! replica never counts as present, and data is never deleted just because the pool state does not refer to it.

use anyhow::{Context as _, Result};
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use tests::contents::{exported, import};
use tests::nbd::qemu_io;
use tests::wait::{PATIENCE, wait_for};
use tests::{Binaries, Host, Pool, Running, in_turn, pool::Timing};

/// Checks that a volume is unavailable and that every command gives the reason `why`.
fn refused(pool: &Pool, name: &str, why: &str) -> Result<()> {
    let file = pool.dir().join(format!("{name}.none"));
    let export = pool.poolctl(&["volume", "export", name, &file.to_string_lossy()])?.expect_code(4)?;
    assert!(export.stderr.contains(why), "{}", export.stderr);
    let shown = pool.json(&["volume", "show", name])?;
    assert_eq!(shown["health"], "unavailable", "{shown}");
    assert!(shown["problem"].as_str().is_some_and(|problem| problem.contains(why)), "{shown}");
    let health = pool.poolctl(&["volume", "health", name])?.expect_code(4)?;
    assert!(health.stderr.contains(why), "{}", health.stderr);
    Ok(())
}

fn is_unavailable(pool: &Pool, name: &str) -> Result<bool> {
    Ok(pool.json(&["volume", "show", name])?["health"] == "unavailable")
}

/// A daemon that runs with a different boot ID, as if its host had rebooted.
struct Rebooted(#[expect(dead_code, reason = "its drop ends the daemon")] Running);

impl Rebooted {
    /// Starts the daemon of a stopped host with a different boot ID.
    fn start(pool: &Pool, host: &Host) -> Result<Self> {
        const SCRIPT: &str = r#"mount --bind "$1" /proc/sys/kernel/random/boot_id && shift && exec "$@""#;
        skip::require(skip::Need::Root);
        let boot_id = pool.dir().join(format!("boot-of-{}", host.name()));
        fs::write(&boot_id, format!("another-boot-of-{}\n", host.name()))?;
        let log = File::options().create(true).append(true).open(host.log_path())?;
        let child = Command::new("unshare")
            .args(["-m", "sh", "-c", SCRIPT, "sh"])
            .arg(boot_id)
            .arg(Binaries::build()?.poold)
            .args(["serve", "--data"])
            .arg(host.data_dir())
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn();
        child.map(|child| Self(Running(child))).context("booting a host again takes root and `unshare`")
    }
}

fn store_of(host: &Host) -> PathBuf {
    host.data_dir().join("store")
}

#[test]
fn a_volume_whose_store_was_emptied_is_never_served_as_zeros_and_is_back_with_the_store() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    let content = import(&pool, "data", 0xa5, "1")?;
    let (host, aside) = (pool.host(0), pool.dir().join("aside"));
    host.kill9_host()?;
    fs::rename(store_of(host), &aside)?;
    host.start_daemon()?;
    wait_for(PATIENCE, "the loss is noticed", || is_unavailable(&pool, "data"))?;
    refused(&pool, "data", "the block store of host h1 is not the one with its replica")?;
    // Put the original store back, as if its disk were mounted again.
    host.kill9_host()?;
    fs::remove_dir_all(store_of(host))?;
    fs::rename(&aside, store_of(host))?;
    host.start_daemon()?;
    wait_for(PATIENCE, "the store is back", || Ok(!is_unavailable(&pool, "data")?))?;
    assert!(exported(&pool, "data")? == content, "the volume is not what it was");
    Ok(())
}

#[test]
fn an_older_copy_of_a_block_store_is_not_served_for_the_newest_one() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    import(&pool, "first", 0x11, "1")?;
    let (host, newest) = (pool.host(0), pool.dir().join("newest"));
    host.kill9_host()?;
    let old = pool.dir().join("old");
    let copied = Command::new("cp").arg("-a").arg(store_of(host)).arg(&old).status()?;
    assert!(copied.success(), "the store can't be copied");
    host.start_daemon()?;
    pool.wait_hosts_up()?;
    // Overwrite part of the volume, so that the saved copy of the store is stale although its data still looks valid.
    let uri = pool.serve_nbd("first", "h1")?;
    qemu_io(&uri, &["write -P 0x22 0 2M", "flush"])?;
    pool.json(&["volume", "nbd", "first", "--stop"])?;
    host.kill9_host()?;
    fs::rename(store_of(host), &newest)?;
    fs::rename(&old, store_of(host))?;
    host.start_daemon()?;
    wait_for(PATIENCE, "the older copy is noticed", || is_unavailable(&pool, "first"))?;
    refused(&pool, "first", "the block store of host h1 is not the one with its replica")?;
    assert!(host.log_tail().contains("older copy of the one that was here"), "{}", host.log_tail());
    host.kill9_host()?;
    fs::remove_dir_all(store_of(host))?;
    fs::rename(&newest, store_of(host))?;
    host.start_daemon()?;
    wait_for(PATIENCE, "the newest store is back", || Ok(!is_unavailable(&pool, "first")?))?;
    assert!(exported(&pool, "first")? == vec![0x22; 2 << 20], "the volume is not what it was");
    Ok(())
}

#[test]
fn after_a_power_cut_everywhere_an_emptied_store_does_not_take_the_place_of_the_good_copy() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).start()?;
    let content = import(&pool, "data", 0x5a, "2")?;
    let before = pool.json(&["volume", "show", "data"])?;
    let name = |at: usize| before["replicas"][at]["host"].as_str().context("two replicas");
    let (good, emptied) = (pool.host_named(name(0)?)?, pool.host_named(name(1)?)?);
    good.kill9_host()?;
    emptied.kill9_host()?;
    fs::remove_dir_all(store_of(emptied))?;
    let (first, _second) = (Rebooted::start(&pool, good)?, Rebooted::start(&pool, emptied)?);
    wait_for(PATIENCE, "both have told of their boot", || {
        let now = pool.json(&["volume", "show", "data"])?;
        let is_new = |replica: &serde_json::Value| replica["state"] == "syncing";
        let told = now["replicas"].as_array().is_some_and(|replicas| replicas.iter().all(is_new));
        Ok(told || now["isr_version"] != before["isr_version"])
    })?;
    // Kill the host with the intact replica again, possibly before the emptied replica has resynced from it.
    drop(first);
    good.kill9_host()?;
    pool.wait_host_state(good.name(), "lost", PATIENCE)?;
    let file = pool.dir().join("early.out");
    let early = pool.poolctl(&["volume", "export", "data", &file.to_string_lossy()])?;
    assert!(early.code == 4 || fs::read(file)? == content, "an emptied store was served: {early:?}");
    let _first = Rebooted::start(&pool, good)?;
    wait_for(PATIENCE, "both copies are whole", || {
        Ok(pool.json(&["volume", "show", "data"])?["health"] == "healthy")
    })?;
    assert!(exported(&pool, "data")? == content, "the emptied store took the place of the good copy");
    Ok(())
}

fn id_of(pool: &Pool, name: &str) -> Result<String> {
    let shown = pool.json(&["volume", "show", name])?;
    shown["id"].as_str().map(ToOwned::to_owned).context("a volume has an id")
}

/// Returns whether host 0 has logged that it freed the data of volume `id`.
fn freed(pool: &Pool, id: &str) -> Result<bool> {
    let log = fs::read_to_string(pool.host(0).log_path())?;
    Ok(log.lines().any(|line| line.contains("freed the data") && line.ends_with(id)))
}

#[test]
fn a_recovery_from_an_older_backup_keeps_newer_volumes_and_serves_no_deleted_one_as_zeros() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    let (old, new) = (pool.dir().join("old.bak"), pool.dir().join("new.bak"));
    import(&pool, "deleted", 0x11, "1")?;
    pool.poolctl(&["pool", "backup", &old.to_string_lossy()])?.ok()?;
    let content = import(&pool, "precious", 0x77, "1")?;
    let (id, deleted) = (id_of(&pool, "precious")?, id_of(&pool, "deleted")?);
    pool.json(&["volume", "delete", "deleted"])?;
    pool.poolctl(&["pool", "backup", &new.to_string_lossy()])?.ok()?;
    wait_for(PATIENCE, "its data is freed", || freed(&pool, &deleted))?;

    let said = pool.recover_from(&old)?;
    assert!(said.contains("volume precious: newer than the backup") && said.contains(&id), "{said}");
    wait_for(PATIENCE, "the loss is noticed", || is_unavailable(&pool, "deleted"))?;
    refused(&pool, "deleted", "host h1")?;
    let health = pool.poolctl(&["volume", "health"])?.expect_code(4)?;
    assert!(health.stderr.contains(&format!("{id} at h1 (2")), "{}", health.stderr);
    // Check that deleting a volume after the recovery frees only its own data, and not that of the volume newer than
    // the backup.
    import(&pool, "passing", 0x22, "1")?;
    let passing = id_of(&pool, "passing")?;
    pool.json(&["volume", "delete", "passing"])?;
    wait_for(PATIENCE, "its data is freed", || freed(&pool, &passing))?;
    assert!(!freed(&pool, &id)?, "newer data was freed");
    // Recover the pool again, this time from the later backup, which lists the volume `precious`.
    pool.recover_from(&new)?;
    wait_for(PATIENCE, "it is there", || Ok(!is_unavailable(&pool, "precious")?))?;
    assert!(exported(&pool, "precious")? == content, "the newer volume is not what it was");
    Ok(())
}

#[test]
fn a_pool_that_is_recovered_by_a_host_with_an_old_copy_waits_for_the_newest_one() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).start()?;
    import(&pool, "data", 0x11, "2")?;
    let shown = pool.json(&["volume", "show", "data"])?;
    let name = |at: usize| shown["replicas"][at]["host"].as_str().context("two replicas");
    let (behind, newest) = (pool.host_named(name(0)?)?, pool.host_named(name(1)?)?);
    // Kill one replica's host, so that it misses the following writes and never learns that its replica is stale.
    behind.kill9_host()?;
    pool.wait_host_state(behind.name(), "lost", PATIENCE)?;
    let uri = pool.serve_nbd("data", newest.name())?;
    qemu_io(&uri, &["write -P 0x22 0 2M", "flush"])?;
    pool.json(&["volume", "nbd", "data", "--stop"])?;
    for host in pool.hosts().iter().filter(|host| host.name() != behind.name()) {
        host.kill9_host()?;
    }
    let data = behind.data_dir().to_string_lossy().into_owned();
    let recover = ["recover", "--data", &data, "--survivor", newest.name(), "--the-majority-is-gone"];
    pool.poold_at(behind.index(), &recover)?.ok()?;
    behind.start_daemon()?;
    pool.wait_host_state(behind.name(), "up", PATIENCE)?;
    wait_for(PATIENCE, "the volume waits", || is_unavailable(&pool, "data"))?;
    refused(&pool, "data", &format!("host {} has not reported its replica", newest.name()))?;
    let data = newest.data_dir().to_string_lossy().into_owned();
    pool.poold_at(newest.index(), &["recover", "--data", &data, "--follow", "--the-majority-is-gone"])?
        .ok()?;
    newest.start_daemon()?;
    wait_for(PATIENCE, "its copy counts", || Ok(!is_unavailable(&pool, "data")?))?;
    assert!(exported(&pool, "data")? == vec![0x22; 2 << 20], "what was written last is lost");
    Ok(())
}
