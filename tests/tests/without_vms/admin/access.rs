//! Access control tests: expired and leaked tokens, and the listen addresses of NBD servers.

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use std::path::{Path, PathBuf};
use tests::output::{self, Output};
use tests::wait::{PATIENCE, wait_for};
use tests::{Pool, clock, in_turn, pool::Injection, pool::Timing};

const TWO_HOURS_S: i64 = 7200;

/// Runs `poolctl` with the given configuration; `line` holds the space-separated arguments.
fn run_as(pool: &Pool, config: &Path, line: &str) -> Result<Output> {
    output::run(&mut pool.poolctl_command_as(config, &line.split(' ').collect::<Vec<_>>()), PATIENCE)
}

/// Runs a command that writes a client configuration, and returns the file's path and the command's JSON output.
fn create(pool: &Pool, by: &Path, name: &str, line: &str) -> Result<(PathBuf, Value)> {
    let path = pool.dir().join(name).with_extension("toml");
    let made = run_as(pool, by, &format!("{line} -o json --out {}", path.display()))?.ok()?.json()?;
    Ok((path, made))
}

#[test]
fn a_leaked_token_is_revoked_with_the_access_that_it_granted() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    let admin = pool.admin_config();
    let backup = format!("pool backup {}", pool.dir().join("backup").display());
    let (restricted, _) = create(&pool, &admin, "ci", "user token create admin --role admin --restricted")?;
    run_as(&pool, &restricted, "pool set cpu-overcommit=2")?.ok()?;
    let target =
        format!("backup target add nas --folder {0} --key-out {0}.key", pool.dir().join("nas").display());
    for line in
        ["user token create admin --role admin", "host token create", &backup, &target, "backup run pool/"]
    {
        let refused = run_as(&pool, &restricted, line)?;
        ensure!(refused.code != 0 && refused.stderr.contains("restricted"), "{line}: {}", refused.stderr);
    }

    let (leaked, made) = create(&pool, &admin, "leaked", "user token create admin --role admin --ttl 2m")?;
    let id = made["id"].as_str().context("the ID of the token")?;
    let (bob, _) = create(&pool, &leaked, "bob", "user create bob --role admin")?;
    let (lasting, _) = create(&pool, &bob, "lasting", "user token create admin --role admin --ttl 366d")?;
    run_as(&pool, &lasting, "host token create")?.ok()?;
    run_as(&pool, &leaked, &backup)?.ok()?;
    let kinds = |grants: &Value| -> Vec<Value> {
        grants.as_array().into_iter().flatten().map(|grant| grant["access"].clone()).collect()
    };
    let listed = pool.json(&["user", "token", "revoke", id])?;
    assert_eq!(kinds(&listed["remaining"]), ["user", "access-token", "join-token", "backup"]);
    run_as(&pool, &bob, "user whoami")?.ok()?;
    let cascade = pool.poolctl(&["user", "token", "revoke", id, "--cascade"])?.expect_code(4)?;
    let said = &cascade.stdout;
    ensure!(said.contains("also revoked: user bob") && said.contains("pool ca rotate"), "{said}");
    for config in [&leaked, &bob, &lasting] {
        ensure!(run_as(&pool, config, "user whoami")?.code != 0, "{} still works", config.display());
    }
    assert_eq!(pool.items(&["host", "token", "list"])?[0]["state"], "revoked");
    run_as(&pool, &restricted, "user whoami")?.ok()?;
    Ok(())
}

#[test]
fn a_host_that_started_with_a_wrong_clock_refuses_expired_tokens() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).start()?;
    let admin = pool.admin_config();
    let (valid, _) = create(&pool, &admin, "valid", "user token create admin --role admin --ttl 1h")?;
    let (expired, _) = create(&pool, &admin, "expired", "user token create admin --role admin --ttl 1s")?;
    let host = pool.host_besides(&[pool.leader()?.name()])?;
    for config in [&valid, &expired] {
        let mut table: toml::Table = std::fs::read_to_string(config)?.parse()?;
        table.insert("addresses".to_owned(), vec![host.address().to_string()].into());
        std::fs::write(config, table.to_string())?;
    }
    let works = |config: &Path| -> Result<bool> { Ok(run_as(&pool, config, "user whoami")?.code == 0) };
    host.kill9_daemon()?;
    host.start_daemon_with(&clock::wrong_by(-TWO_HOURS_S, pool.dir())?)?;
    wait_for(PATIENCE, "the host uses the time of the others", || Ok(works(&valid)? && !works(&expired)?))
}

#[test]
fn a_single_host_follows_the_correction_of_its_clock_after_the_boot() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).injection(Injection::Faults).start()?;
    let (token, _) =
        create(&pool, &pool.admin_config(), "t", "user token create admin --role admin --ttl 1h")?;
    run_as(&pool, &token, "user whoami")?.ok()?;
    pool.host(0).inject(&format!("clock {TWO_HOURS_S}"))?;
    wait_for(PATIENCE, "the token has expired", || Ok(run_as(&pool, &token, "user whoami")?.code != 0))
}

#[test]
fn nbd_servers_stay_out_of_the_data_folder_and_within_the_policy() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    let admin = pool.admin_config();
    let (operator, _) = create(&pool, &admin, "ops", "user create ops --role operator")?;
    pool.json(&["volume", "create", "data", "--size", "16MiB"])?;
    let (data, link, folder) = (pool.host(0).data_dir(), pool.dir().join("link"), pool.dir().join("nbd"));
    std::os::unix::fs::symlink(data.join("identity"), &link)?;
    std::fs::create_dir(&folder)?;
    let socket = |folder: &Path| format!("unix:{}/s", folder.display());
    let serve = |by: &Path, listen: &str| run_as(&pool, by, &format!("volume nbd data --listen {listen}"));
    let refuses = |by: &Path, listen: &str, cause: &str| -> Result<()> {
        let refused = serve(by, listen)?;
        ensure!(refused.code != 0 && refused.stderr.contains(cause), "{listen}: {}", refused.stderr);
        Ok(())
    };
    refuses(&operator, &socket(data), "holds the pool's data")?;
    refuses(&admin, &socket(&link), "holds the pool's data")?;
    refuses(&admin, "127.0.0.1:1023", "below 1024")?;
    ensure!(!link.join("s").exists());

    pool.json(&["pool", "set", &format!("nbd-listen={},10809-10899", folder.display())])?;
    refuses(&operator, &socket(pool.dir()), "nbd-listen")?;
    refuses(&operator, "127.0.0.1:0", "nbd-listen")?;
    serve(&operator, &socket(&folder))?.ok()?;
    pool.json(&["volume", "nbd", "data", "--stop"])?;
    serve(&admin, &socket(pool.dir()))?.ok()?;
    Ok(())
}

#[test]
fn a_lagging_follower_accepts_new_credentials() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().injection(Injection::Faults).start()?;
    wait_for(PATIENCE, "three hosts vote", || Ok(pool.run("pool status")?["voters"][2].is_string()))?;
    let leader = pool.leader()?;
    let follower = pool.host_besides(&[leader.name()])?;
    let direct = |config: &Path, host: &tests::Host| {
        let mut table: toml::Table = std::fs::read_to_string(config)?.parse()?;
        table.insert("addresses".to_owned(), vec![host.address().to_string()].into());
        anyhow::Ok(std::fs::write(config, table.to_string())?)
    };
    follower.inject("disk sync-delay 500")?;
    for (name, line) in
        [("ann", "user create ann --role viewer"), ("ci", "user token create admin --role viewer")]
    {
        direct(&pool.admin_config(), leader)?;
        let (config, _) = create(&pool, &pool.admin_config(), name, line)?;
        direct(&config, follower)?;
        run_as(&pool, &config, "vm list")?.ok()?;
    }
    Ok(())
}
