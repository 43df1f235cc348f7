//! Tests of password sessions that grant lasting access.

use super::browser::{Browser, fails, poolctl};
use anyhow::{Result, ensure};
use proto::v1::{
    ConfirmRequest, ContinueRequest, CreateUserRequest, LiveUpdate, LoginRequest, RequestMeta, Session,
    SetTotpRequest, UserCertificate,
};
use ring::hmac;
use std::fs::{self, File};
use std::time::UNIX_EPOCH;
use tests::pool::{Injection, Timing};
use tests::wait::{PATIENCE, wait_for};
use tests::{Pool, in_turn};

const PASSWORD: &str = "correct horse battery";
const TOTP_SECRET: [u8; 20] = [7; 20];

fn log_in(browser: &mut Browser, user: &str) -> Result<Session> {
    browser.call(
        "SessionService/Login",
        LoginRequest { user: user.into(), password: PASSWORD.into(), code: String::new() },
    )
}

fn confirm(browser: &mut Browser, password: &str, code: &str) -> Result<()> {
    browser
        .call("ConfirmationService/Confirm", ConfirmRequest { password: password.into(), code: code.into() })
}

fn admin_session(pool: &Pool) -> Result<(Browser, Session)> {
    let file = pool.dir().join("password");
    fs::write(&file, PASSWORD)?;
    ensure!(pool.poolctl_command(&["user", "password"]).stdin(File::open(file)?).output()?.status.success());
    let mut browser = Browser::new(pool, 0, "own")?;
    let session = log_in(&mut browser, "admin")?;
    Ok((browser, session))
}

/// Returns the TOTP code of the current time step plus `ahead`.
fn code(ahead: u64) -> Result<String> {
    let step = UNIX_EPOCH.elapsed()?.as_secs() / 30 + ahead;
    let tag =
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, &TOTP_SECRET), &step.to_be_bytes());
    let number = &tag.as_ref()[usize::from(tag.as_ref()[19] & 0xf)..][..4];
    Ok(format!("{:06}", (u32::from_be_bytes(number.try_into()?) & 0x7fff_ffff) % 1_000_000))
}

#[test]
fn a_confirmed_browser_grants_on_any_host_and_its_grants_can_be_revoked() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(2).timing(Timing::Fast).start()?;
    let (mut admin, session) = admin_session(&pool)?;
    ensure!(admin.who()?.calls.iter().any(|call| call == "pool.v1.UserService/Create"));
    fails(confirm(&mut admin, "wrong", ""), "LOGIN_FAILED")?;
    for call in ["UserService/Create", "BackupTargetService/Add", "OidcService/Set"] {
        fails(admin.call::<()>(call, ()), "CERTIFICATE_NEEDED")?;
    }
    confirm(&mut admin, PASSWORD, "")?;
    let mut elsewhere = Browser::new(&pool, 1, "own")?;
    elsewhere.cookie.clone_from(&admin.cookie);
    wait_for(PATIENCE, "the other host knows the confirmation", || Ok(elsewhere.grant().is_ok()))?;

    // A failover pass carries the session to another browser, but not the confirmation.
    let pass = admin.call::<LiveUpdate>("LiveService/Watch", ())?.pass;
    let mut other = Browser::new(&pool, 1, "other")?;
    other.call::<()>("SessionService/Continue", ContinueRequest { pass, confirmed: true })?;
    fails(other.grant(), "CERTIFICATE_NEEDED")?;

    let mut create = |request_id: &str, password: &str| {
        let meta = Some(RequestMeta { request_id: request_id.into() });
        let (name, role, password) = ("bob".into(), "viewer".into(), password.into());
        admin.call::<UserCertificate>(
            "UserService/Create",
            CreateUserRequest { meta, name, role, password, ..Default::default() },
        )
    };
    fails(create("1", "short"), "BAD_PASSWORD")?;
    fails(create("2", ""), "BAD_KEY")?;
    let created = create("3", PASSWORD)?;
    ensure!(created.certificate_pem.is_empty() && create("3", PASSWORD)?.user == created.user);
    fails(create("4", "another password"), "NAME_TAKEN")?;
    let mut bob = Browser::new(&pool, 0, "bob")?;
    log_in(&mut bob, "bob")?;
    confirm(&mut bob, PASSWORD, "")?;
    fails(bob.grant(), "ROLE_TOO_LOW")?;

    ensure!(poolctl(&pool, "event audit")?.contains("user.confirm"));
    poolctl(&pool, &format!("user token revoke token-{} --cascade", session.id))?;
    fails(log_in(&mut bob, "bob"), "LOGIN_FAILED")
}

#[test]
fn a_confirmation_needs_a_new_code_expires_and_shares_the_limits_of_logins() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).injection(Injection::Faults).start()?;
    let (mut admin, _) = admin_session(&pool)?;
    let (secret, current_password) = (TOTP_SECRET.into(), PASSWORD.into());
    admin.call::<()>(
        "UserService/SetTotp",
        SetTotpRequest { secret, code: code(0)?, current_password, ..Default::default() },
    )?;
    fails(confirm(&mut admin, PASSWORD, ""), "CODE_MISSING")?;
    let next = code(1)?;
    confirm(&mut admin, PASSWORD, &next)?;
    fails(confirm(&mut admin, PASSWORD, &next), "LOGIN_FAILED")?;
    admin.grant()?;
    pool.host(0).inject("clock 360")?;
    wait_for(PATIENCE, "the confirmation has expired", || {
        Ok(fails(admin.call::<()>("UserService/Create", ()), "CERTIFICATE_NEEDED").is_ok())
    })?;
    for _ in 0..5 {
        fails(confirm(&mut admin, "wrong", ""), "LOGIN_FAILED")?;
    }
    fails(confirm(&mut admin, PASSWORD, ""), "TOO_MANY_ATTEMPTS")?;
    fails(log_in(&mut admin, "admin"), "TOO_MANY_ATTEMPTS")
}
