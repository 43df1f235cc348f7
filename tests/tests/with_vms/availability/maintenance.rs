//! Tests of `host maintain` and `pool shutdown`.

use super::support::{Guest, builder, fails_with, wait_output};
use anyhow::Result;
use std::{fs, process::Command, sync::Once};
use tests::in_turn;
use tests::wait::{PATIENCE, wait_for};
use tests::{Binaries, Host, Link, Output, Pool};

/// Runs `host maintain` with a command that fails on the host `failing`, and reboots the others into this build. Returns
/// its output and the rebooted hosts.
fn maintain<'a>(pool: &'a Pool, failing: &str) -> Result<(Output, Vec<&'a str>)> {
    let (poold, request) = (Binaries::build()?.poold, pool.dir().join("reboot"));
    let command = format!("[ $HOST != {failing} ] || exit 3; touch '{}'.$HOST; exit 255", request.display());
    std::thread::scope(|scope| {
        let (run, mut rebooted) =
            (scope.spawn(|| pool.poolctl(&["host", "maintain", "--run", &command])), Vec::new());
        wait_for(2 * PATIENCE, "the maintenance ends", || {
            for host in pool.hosts().iter().filter(|it| take_request(&request.with_extension(it.name()))) {
                assert_eq!(pool.run(&format!("host show {}", host.name()))?["state"], "maintenance");
                host.kill9_host()?;
                host.boot(&poold)?;
                rebooted.push(host.name());
            }
            for process in pool.hosts().iter().flat_map(Host::vm_processes) {
                let log = process.log().unwrap_or_default();
                assert!(!log.contains("the lease has expired"), "{log}");
            }
            Ok(run.is_finished())
        })?;
        Ok((run.join().unwrap()?, rebooted))
    })
}

/// Removes a request for a reboot once it is a second old, and returns whether it did. A test host boots with an uptime of up
/// to a second, so an earlier reboot would seem to precede the command that asked for it.
fn take_request(file: &std::path::Path) -> bool {
    let age = fs::metadata(file).ok().and_then(|it| it.modified().ok()?.elapsed().ok());
    age.is_some_and(|age| age.as_secs() >= 1) && fs::remove_file(file).is_ok()
}

/// Checks that the guest is back on its host, and has not rebooted.
fn check_undisturbed(pool: &Pool) -> Result<()> {
    let probe = pool.wait_beats("web", 2, PATIENCE)?;
    assert_eq!((pool.vm_host("web")?.as_str(), probe.boots, probe.disk_counter), ("h2", 1, 0));

    assert!(!pool.run("host list")?.to_string().contains("maintenance"));
    Guest::find(pool, "web")?.keeps_writing(1, "after the maintenance")
}

#[test]
fn maintenance_stops_at_a_failure_and_resumes_and_a_power_on_starts_what_ran() -> Result<()> {
    let _turn = in_turn();
    let pool = builder().start()?;
    Guest::start(&pool, "web", "h2")?;
    let (output, rebooted) = maintain(&pool, "h3")?;
    assert!(output.expect_code(1)?.stderr.contains("exit status: 3") && rebooted == ["h2"]);
    fails_with(&pool, "host maintain h1 --run true", "HOST_OUT_OF_SERVICE")?;
    let (output, rebooted) = maintain(&pool, "none")?;
    output.ok()?;
    assert_eq!(rebooted, ["h3", "h1"]);
    check_undisturbed(&pool)?;

    let guest = Guest::find(&pool, "web")?;
    let acknowledged = guest.acknowledged()?;
    pool.run("vm set web --stop-timeout 1s")?;
    assert!(
        pool.poolctl(&["pool", "shutdown", "--run", "echo off $HOST_IP"])?
            .ok()?
            .stderr
            .contains("off 10.99.0.3")
    );
    fails_with(&pool, "vm start web", "POOL_SHUT_DOWN")?;
    pool.hosts().iter().try_for_each(Host::kill9_host)?;
    pool.hosts().iter().try_for_each(|host| host.boot(&Binaries::build()?.poold))?;
    guest.restarted(acknowledged).map(drop)
}

#[test]
#[ignore = "waits for several timeouts: `cargo xtask test --long`"]
fn maintenance_waits_for_a_reboot_and_spares_a_host_that_the_pool_needs() -> Result<()> {
    let _turn = in_turn();
    let pool = builder().start()?;
    let guest = Guest::start(&pool, "web", "h1")?;
    let output = pool.poolctl(&["host", "maintain", "h2", "--run", "true", "--wait", "25s", "-o", "json"])?;
    assert!(output.code != 0 && output.stderr.contains("HOST_NOT_BACK"), "{output:?}");
    let reports = output.stderr.matches("host h2: still waiting: it has not rebooted").count();
    assert_eq!(reports, 1, "{}", output.stderr);
    pool.run("host maintain h2 --run true --no-reboot")?;
    fails_with(&pool, "host maintain h3 --run false", "COMMAND_FAILED")?;
    pool.run("host maintain --abort")?;
    pool.host(2).kill9_host()?;
    pool.wait_host_state("h3", "lost", PATIENCE)?;
    fails_with(&pool, "host maintain h2 --run true --wait 2s", "NOT_OK_TO_STOP")?;
    assert_eq!(pool.run("host show h2")?["state"], "up");

    let acknowledged = guest.acknowledged()?;
    ["vm set web --stop-timeout 1s", "pool shutdown", "pool start"]
        .iter()
        .try_for_each(|it| pool.run(it).map(drop))?;
    guest.restarted(acknowledged).map(drop)
}

/// Starts a pool of release 0.4 that this build's `poolctl` manages.
fn released_pool() -> Result<Pool> {
    static UNPACKED: Once = Once::new();
    let dir = tests::binaries::target_root().join("released-438664e8");
    let mut unpack = Command::new(tests::binaries::workspace_dir().join("tests/released/unpack-programs"));
    UNPACKED.call_once(|| {
        assert!(
            dir.join("poold").exists()
                || unpack.args(["--build", "438664e8"]).arg(&dir).status().unwrap().success()
        )
    });
    builder().binaries(Binaries { poolctl: Binaries::build()?.poolctl, ..Binaries::in_dir(&dir)? }).start()
}

#[test]
#[ignore = "needs the programs of 0.4: `cargo xtask test --long`"]
fn maintenance_upgrades_a_pool_of_release_0_4() -> Result<()> {
    let _turn = in_turn();
    let pool = released_pool()?;
    Guest::start(&pool, "web", "h2")?;
    let (output, rebooted) = maintain(&pool, "none")?;
    eprintln!("{}", output.ok()?.stderr);
    assert_eq!(rebooted.len(), 3);
    wait_output(&pool, "pool status", r#""feature_level":8"#, true)?;
    check_undisturbed(&pool)
}

#[test]
#[ignore = "needs the programs of 0.4: `cargo xtask test --long`"]
fn a_process_of_release_0_4_changes_its_link_and_is_fenced_within_a_short_recovery_time() -> Result<()> {
    let _turn = in_turn();
    let pool = released_pool()?;
    let guest = Guest::start(&pool, "web", "h2")?;
    for host in pool.hosts().iter().rev() {
        host.restart_daemon_as(&Binaries::build()?.poold)?;
        guest.keeps_writing(5, "a daemon is upgraded")?;
        pool.wait_in_sync("web-disk", 3, PATIENCE)?;
    }
    wait_output(&pool, "pool status", r#""feature_level":8"#, true)?;
    pool.add_spare_link()?;
    pool.set_link(1, Link::Main, false)?;
    guest.keeps_writing(12, "the main link fails")?;
    pool.wait_in_sync("web-disk", 3, PATIENCE)?;
    pool.set_link(1, Link::Main, true)?;
    pool.run("pool set recovery-time=5s")?;
    guest.keeps_writing(20, "the lease is short")?;
    pool.host(1).kill9_daemon()?;
    guest.keeps_writing(10, "the process renews its lease through its replicas")?;
    [Link::Main, Link::Spare].into_iter().try_for_each(|link| pool.set_link(1, link, false))?;
    wait_for(PATIENCE, "the VM is recovered", || Ok(pool.vm_host("web")? != "h2"))?;
    assert!(guest.log()?.contains("the lease has expired"));
    guest.restarted(guest.acknowledged()?).map(drop)
}

#[test]
fn maintenance_leaves_its_next_host_alone_if_another_run_has_begun() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(tests::Timing::Fast).start()?;
    let (begun, marked) = (pool.dir().join("begun"), pool.dir().join("marked"));
    let command =
        format!("touch '{}'.$HOST; until [ -e '{}' ]; do sleep 0.1; done", begun.display(), marked.display());
    let output = std::thread::scope(|scope| {
        let run =
            scope.spawn(|| pool.poolctl(&["host", "maintain", "h2", "h3", "--no-reboot", "--run", &command]));
        let labelled = wait_for(PATIENCE, "the command runs", || Ok(begun.with_extension("h2").exists()))
            .and_then(|()| pool.run("host label h1 rolling-maintenance=draining"));
        fs::write(&marked, "")?;
        labelled.and(run.join().unwrap())
    })?;
    assert!(output.expect_code(4)?.stderr.contains("another run has begun"));
    assert!(!begun.with_extension("h3").exists());
    assert!(!pool.run("host show h3")?.to_string().contains("rolling-maintenance"));
    Ok(())
}
