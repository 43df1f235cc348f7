//! Tests of user certificate expiry, and of creating an administrator as root on a host.

use anyhow::{Context as _, Result};
use std::fs;
use std::process::Command;
use tests::wait::{PATIENCE, wait_for};
use tests::{Binaries, Pool, in_turn, output::Output, pool::Injection, pool::Timing};

const DAY_S: i64 = 24 * 3600;

/// Runs `poold admin` on a host.
fn make_admin(pool: &Pool, host: usize, name: &str, more: &[&str]) -> Result<Output> {
    let data = pool.host(host).data_dir().to_string_lossy().into_owned();
    let out = pool.dir().join(format!("{name}.toml")).to_string_lossy().into_owned();
    pool.poold_at(host, &[&["admin", name, "--out", &out, "--data", &data], more].concat())
}

#[test]
fn users_are_warned_before_their_certificates_end_and_root_makes_an_admin_when_all_have_ended() -> Result<()>
{
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).injection(Injection::Faults).start()?;
    let host = pool.host(0);
    let ends_ms = || -> Result<u64> {
        let users = pool.items(&["user", "list"])?;
        users[0]["certificate_ends_ms"].as_u64().context("the end of a certificate")
    };
    // The pool records when the first administrator's certificate expires only once a client has presented that
    // certificate.
    wait_for(PATIENCE, "the pool knows the certificate", || Ok(ends_ms()? > 0))?;
    assert_eq!(pool.json(&["pool", "status"])?["warnings"], serde_json::json!([]));
    host.inject(&format!("clock {}", 350 * DAY_S))?;
    let warned = || -> Result<usize> {
        Ok(pool.json(&["pool", "status"])?["warnings"].as_array().map_or(0, Vec::len))
    };
    wait_for(PATIENCE, "the pool warns", || Ok(warned()? == 1))?;
    let warnings = pool.json(&["pool", "status"])?["warnings"].to_string();
    assert!(
        warnings.contains("user admin expires in 1") && warnings.contains("poolctl user renew"),
        "{warnings}"
    );

    // Renew the only user's certificate with the clock set far back. The new certificate has then already expired,
    // which locks that user out.
    host.inject(&format!("clock {}", -400 * DAY_S))?;
    pool.json(&["user", "renew"])?;
    host.inject("clock clear")?;
    let locked_out = pool.poolctl(&["pool", "status"])?;
    assert_ne!(locked_out.code, 0, "{}", locked_out.stdout);
    assert!(locked_out.stderr.contains("`poold admin`"), "it names no way back: {}", locked_out.stderr);

    make_admin(&pool, 0, "rescue", &[])?.ok()?;
    let config = pool.dir().join("rescue.toml");
    let poolctl = Binaries::build()?.poolctl;
    let rescued = |words: &[&str]| {
        tests::output::run(Command::new(&poolctl).arg("--config").arg(&config).args(words), PATIENCE)
    };
    assert!(fs::read_to_string(&config)?.contains("BEGIN"), "it holds the key");
    let whoami = rescued(&["user", "whoami", "-o", "json"])?.ok()?.json()?;
    assert_eq!((&whoami["name"], &whoami["role"]), (&"rescue".into(), &"admin".into()));
    let audit = rescued(&["event", "audit", "-o", "json"])?.ok()?.stdout;
    assert!(audit.contains("user rescue") && audit.contains("host-1"), "{audit}");

    let again = make_admin(&pool, 0, "rescue", &[])?.expect_code(1)?;
    assert!(again.stderr.contains("already exists"), "{}", again.stderr);
    fs::remove_file(&config)?;
    let taken = make_admin(&pool, 0, "rescue", &[])?.expect_code(4)?;
    assert!(taken.stderr.contains("--replace"), "{}", taken.stderr);
    make_admin(&pool, 0, "rescue", &["--replace"])?.ok()?;
    rescued(&["user", "whoami"])?.ok()?;
    Ok(())
}

#[test]
fn without_a_majority_no_administrator_is_made_and_the_reason_is_told() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().timing(Timing::Fast).start()?;
    pool.host(1).kill9_host()?;
    pool.host(2).kill9_host()?;
    let refused = make_admin(&pool, 0, "rescue", &[])?.expect_code(5)?;
    assert!(refused.stderr.contains("majority"), "{}", refused.stderr);
    assert!(!pool.dir().join("rescue.toml").exists(), "no file without a user");
    Ok(())
}
