//! Tests of restoring data directories from copies: a stale directory can neither vote nor serve data, but directories
//! that were all copied at the same time can be opened.

use anyhow::{Result, ensure};
use std::path::PathBuf;
use std::time::Duration;
use tests::disks::copy_folder;
use tests::vms::PROBE_IDLE;
use tests::wait::wait_for;
use tests::{Host, Pool, VmSpec, in_turn, pool::Timing};

/// Timeout for a host to come back up, on two busy cores.
const SOON: Duration = Duration::from_secs(120);

fn place_for(pool: &Pool, host: &Host, age: &str) -> PathBuf {
    pool.dir().join(format!("{}.{age}", host.name()))
}

#[test]
fn an_old_copy_of_a_data_folder_is_refused_until_the_newest_one_is_back() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).start()?;
    let host = pool.host(2);
    host.kill9_host()?;
    let (old, newest) = (place_for(&pool, host, "old"), place_for(&pool, host, "newest"));
    copy_folder(host.data_dir(), &old)?;
    host.start_daemon()?;
    wait_for(SOON, "its second start is counted", || Ok(host.counted_start() == Some(2)))?;
    pool.wait_hosts_up()?;
    host.kill9_host()?;
    copy_folder(host.data_dir(), &newest)?;

    copy_folder(&old, host.data_dir())?;
    let data = host.data_dir().to_string_lossy().into_owned();
    // The daemon must refuse the stale data directory on every start attempt.
    for _ in 0..3 {
        let refused = pool.poold_at(2, &["serve", "--data", &data])?.expect_code(4)?;
        ensure!(
            refused.stderr.contains("is an old copy") && refused.stderr.contains("host forget h3"),
            "{refused:?}"
        );
    }
    copy_folder(&newest, host.data_dir())?;
    host.start_daemon()?;
    wait_for(SOON, "its third start is counted", || Ok(host.counted_start() == Some(3)))?;
    pool.json(&["host", "label", "h3", "back=yes"])?;

    // Restore the data directories of all hosts to the same point in time.
    for host in pool.hosts() {
        host.kill9_host()?;
    }
    for host in pool.hosts() {
        copy_folder(host.data_dir(), &place_for(&pool, host, "all"))?;
    }
    for _ in 0..2 {
        for host in pool.hosts() {
            host.start_daemon()?;
        }
        pool.wait_hosts_up()?;
        pool.json(&["host", "label", "h1", "writes=yes"])?;
        for host in pool.hosts() {
            host.kill9_host()?;
        }
        for host in pool.hosts() {
            copy_folder(&place_for(&pool, host, "all"), host.data_dir())?;
        }
    }
    Ok(())
}

#[test]
fn a_pool_is_recovered_on_a_new_machine_and_once_more_with_a_mistake_in_between() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).spares(1).timing(Timing::Fast).start()?;
    pool.create_volume("data", "16MiB", 1)?;
    let backup = pool.dir().join("pool.backup").to_string_lossy().into_owned();
    pool.poolctl(&["pool", "backup", &backup])?.ok()?;
    pool.host(0).kill9_host()?;

    let (data, listen) =
        (pool.host(1).data_dir().to_string_lossy().into_owned(), pool.host(1).address().to_string());
    let new = ["recover", "--data", &data, "--from", &backup, "--host-name", "h2", "--listen", &listen];
    let plan = pool.poold_at(1, &new)?.expect_code(2)?.stderr;
    ensure!(plan.contains("volume data: no replica is left") && plan.contains("host h1: removed"), "{plan}");
    let sure = [&new[..], &["--the-majority-is-gone"]].concat();
    let refused = pool.poold_at(1, &sure)?.expect_code(4)?.stderr;
    ensure!(refused.contains("no survivor has a replica of data"), "{refused}");
    ensure!(!pool.host(1).is_member(), "a refused recovery has made a host");
    pool.poold_at(1, &[&sure[..], &["--yes"]].concat())?.ok()?;
    pool.host(1).start_daemon()?;
    std::fs::copy(pool.host(1).data_dir().join("admin.toml"), pool.admin_config())?;
    pool.wait_host_state("h2", "up", SOON)?;
    pool.create_volume("new", "16MiB", 1)?;
    let why = pool.poolctl(&["volume", "health"])?.expect_code(4)?;
    ensure!(why.stdout.contains("data"), "{why:?}");

    // Recover the pool a second time on the same host. The first attempt mistypes a host name and must be refused.
    pool.host(1).kill9_host()?;
    let again = ["recover", "--data", &data, "--the-majority-is-gone"];
    let refused = pool.poold_at(1, &[&again[..], &["--survivor", "h7"]].concat())?.expect_code(4)?.stderr;
    ensure!(refused.contains("no such host; its hosts are h2"), "{refused}");
    pool.host(1).start_daemon()?;
    pool.wait_host_state("h2", "up", SOON)?;
    pool.host(1).kill9_host()?;
    pool.poold_at(1, &again)?.ok()?;
    pool.host(1).start_daemon()?;
    wait_for(SOON, "the newest volume is there", || {
        Ok(pool.poolctl(&["volume", "show", "new", "-o", "json"])?.stdout.contains("healthy"))
    })?;
    Ok(())
}

#[test]
fn a_host_that_was_only_cut_off_ends_its_vms_when_the_pool_was_recovered_without_it() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(2).timing(Timing::Fast).start()?;
    pool.import_probe()?;
    let (memory, cmdline) = ("64MiB", PROBE_IDLE);
    // The VM has no disk, so storage fencing can't stop it from running twice.
    pool.create_vm(&VmSpec { name: "bare", memory, disks: &[], cmdline, ha: "restart" })?;
    pool.start_vm("bare", Some("h1"))?;
    wait_for(SOON, "every host has the image", || {
        Ok(pool
            .items(&["image", "list"])?
            .iter()
            .all(|image| image["hosts"].as_array().map_or(0, Vec::len) == 2))
    })?;
    // Freeze h1 and its VM, and meanwhile recover the pool on h2 without h1.
    pool.host(0).stop_all()?;
    pool.host(1).kill9_daemon()?;
    let data = pool.host(1).data_dir().to_string_lossy().into_owned();
    let plan = pool.poold_at(1, &["recover", "--data", &data, "--the-majority-is-gone"])?.ok()?.stderr;
    ensure!(plan.contains("vm bare: it was on a removed host"), "{plan}");
    pool.host(1).start_daemon()?;
    pool.host(0).cont_all()?;
    wait_for(SOON, "the old host ends", || Ok(pool.host(0).daemon().is_none()))?;
    let said = pool.host(0).log_tail();
    ensure!(said.contains("no member of the pool any more"), "{said}");
    ensure!(pool.host(0).vm_processes().is_empty(), "its VM still runs: {said}");
    Ok(())
}
