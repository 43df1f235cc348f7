//! Tests of the login by OpenID Connect.

use super::browser::{Browser, fails, poolctl};
use anyhow::{Context as _, Result, ensure};
use proto::v1::{self, BeginOidcRequest, BeginOidcResponse, FinishOidcRequest, Session, SetPasswordRequest};
use serde_json::{Value, json};
use std::fs;
use tests::oidc::{ORIGIN, OidcProvider, SECRET};
use tests::pool::{Injection, Timing};
use tests::wait::{PATIENCE, wait_for};
use tests::{Pool, in_turn, output};

fn login() -> BeginOidcRequest {
    BeginOidcRequest { origin: ORIGIN.into(), confirm: false }
}

fn confirmation() -> BeginOidcRequest {
    BeginOidcRequest { confirm: true, ..login() }
}

impl Browser {
    fn begin(&mut self, request: BeginOidcRequest) -> Result<String> {
        Ok(self.call::<BeginOidcResponse>("OidcService/Begin", request)?.url)
    }

    fn finish(&mut self, query: &str) -> Result<Session> {
        self.call("OidcService/Finish", FinishOidcRequest { origin: ORIGIN.into(), query: query.into() })
    }

    fn visit(
        &mut self,
        provider: &mut OidcProvider,
        request: BeginOidcRequest,
        claims: &Value,
    ) -> Result<Session> {
        let query = provider.log_in(&self.begin(request)?, claims)?;
        self.finish(&query)
    }
}

fn account(subject: &str, name: &str, group: &str) -> Value {
    json!({ "sub": subject, "preferred_username": name, "groups": ["staff", group] })
}

#[test]
fn users_of_a_real_provider_get_the_rights_of_their_groups() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    fs::write(pool.dir().join("cert.pem"), identity.cert.pem())?;
    fs::write(pool.dir().join("key.pem"), identity.signing_key.serialize_pem())?;
    fs::write(pool.dir().join("secret"), format!("\u{feff}{SECRET}\r\n"))?;
    let provider = &mut OidcProvider::real(pool.dir())?;
    let (folder, issuer) = (pool.dir().display(), &provider.issuer);
    let set = format!(
        "oidc set --issuer {issuer} --client-id pool --scope groups --map it=admin --map cn=web,o=x=operator:team=web"
    );
    fails(poolctl(&pool, &set), "certificate")?;
    poolctl(&pool, &format!("{set} --ca-file {folder}/cert.pem"))?;
    let (mut browser, ann) = (Browser::new(&pool, 0, "ann")?, account("1", "ann@example.com", "cn=web,o=x"));
    fails(browser.visit(provider, login(), &ann), "invalid_client")?;
    poolctl(&pool, &format!("oidc set --client-secret-file {folder}/secret --display-name Example"))?;
    ensure!(!poolctl(&pool, "oidc show -o json")?.contains("s3cret"));
    ensure!(browser.call::<v1::OidcProvider>("OidcService/Provider", ())?.display_name == "Example");

    let query = provider.log_in(&browser.begin(login())?, &ann)?;
    fails(Browser::new(&pool, 0, "other")?.finish(&query), "OIDC_STATE")?;
    browser.finish(&query)?;
    fails(browser.finish(&query), "invalid_grant")?;
    let user = browser.who()?;
    ensure!(
        user.oidc
            && [user.name, user.role, user.selector] == ["oidc:ann@example.com", "operator", "team=web"]
    );

    let mut admin = the_providers_admin_is_no_local_user(&pool, provider)?;
    poolctl(&pool, &format!("user token create oidc:ann@example.com --role operator --out {folder}/token"))?;
    let by_token = || {
        output::run(&mut pool.poolctl_command_as(&pool.dir().join("token"), &["user", "whoami"]), PATIENCE)?
            .ok()
    };
    poolctl(&pool, "oidc set --map it=admin --map staff=viewer")?;
    fails(browser.who(), "SESSION_ENDED")?;
    ensure!(by_token()?.stdout.contains("viewer") && admin.who()?.role == "admin");
    let renamed = browser.visit(provider, login(), &account("1", "ann.b", "it"))?;
    ensure!([renamed.user, renamed.role] == ["oidc:ann@example.com", "admin"]);
    fails(browser.visit(provider, login(), &json!({ "sub": "1" })), "OIDC_NO_ROLE")?;
    poolctl(&pool, "oidc set --add-map ops=operator")?;
    ensure!(browser.who()?.role == "admin" && by_token().is_ok());
    fails(browser.visit(provider, login(), &json!({ "sub": "1", "groups": [] })), "OIDC_NO_ROLE")?;
    fails(browser.who(), "SESSION_ENDED")?;
    fails(by_token(), "not valid")?;

    poolctl(&pool, "oidc disable")?;
    fails(admin.who(), "SESSION_ENDED")?;
    ensure!(pool.items(&["user", "list"])?.len() == 1);
    fails(browser.begin(login()), "OIDC_DISABLED")
}

fn the_providers_admin_is_no_local_user(pool: &Pool, provider: &mut OidcProvider) -> Result<Browser> {
    let (mut admin, claims) = (Browser::new(pool, 0, "admin")?, account("2", "admin", "it"));
    let session = admin.visit(provider, login(), &claims)?;
    let namesake = account("3", "admin", "it");
    let second = Browser::new(pool, 0, "other")?.visit(provider, login(), &namesake)?;
    ensure!([session.user, second.user] == ["oidc:admin", "oidc:admin:2"]);
    let password = |user: &str| SetPasswordRequest {
        user: user.into(),
        password: "long enough".into(),
        ..Default::default()
    };
    fails(admin.visit(provider, confirmation(), &namesake), "another user")?;
    fails(admin.grant(), "CERTIFICATE_NEEDED")?;
    fails(admin.call::<()>("UserService/SetPassword", password("admin")), "CERTIFICATE_NEEDED")?;
    ensure!(admin.visit(provider, confirmation(), &claims)?.id == session.id);
    admin.grant()?;
    admin.call::<()>("UserService/SetPassword", password("admin"))?;
    fails(admin.call::<()>("UserService/SetPassword", password("")), "OIDC_USER")?;
    fails(poolctl(pool, "user role oidc:admin viewer"), "OpenID Connect")?;
    fails(
        poolctl(pool, &format!("user rotate oidc:admin --out {}/key", pool.dir().display())),
        "OpenID Connect",
    )?;
    for line in ["oidc disable --dry-run", "oidc set --map other=viewer --dry-run"] {
        let tried = pool.poolctl(&Vec::from_iter(line.split(' ')))?.ok()?.stdout;
        ensure!(
            tried.lines().any(|row| row.starts_with("deleted") && row.contains("user oidc:admin ")),
            "{tried}"
        );
    }
    fails(poolctl(pool, "user delete admin -o json"), "LAST_ADMIN")?;
    Ok(admin)
}

#[test]
fn bad_settings_and_bad_tokens_are_refused() -> Result<()> {
    let _turn = in_turn();
    let provider = &mut OidcProvider::mock()?;
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).injection(Injection::Faults).start()?;
    let set = format!(
        "oidc set --client-id pool --groups-claim realm.roles --map it=admin --issuer {}",
        provider.issuer
    );
    fails(poolctl(&pool, &set.replace("http:", "ftp:")), "https URL")?;
    for (rest, cause) in [
        ("/", "unexpected issuer"),
        ("/missing", "404"),
        ("/script", "does not use https"),
        ("/huge", "can't be read"),
        (" --map it=viewer", "given twice"),
        (" --map web=admin:team=web", "only viewers and operators"),
    ] {
        fails(poolctl(&pool, &format!("{set}{rest}")), cause)?;
    }
    poolctl(&pool, &set)?;
    let mut browser = Browser::new(&pool, 0, "own")?;
    let mut visit = |request, changes: Value| {
        let mut claims = json!({ "sub": "1", "realm": { "roles": "it" } });
        changes.as_object().into_iter().flatten().for_each(|(key, value)| claims[key] = value.clone());
        browser.visit(provider, request, &claims).context(changes)
    };
    for (changes, cause) in [
        (json!({ "fault": "signature" }), "Signature verification failed"),
        (json!({ "fault": "unsigned" }), "OIDC_TOKEN"),
        (json!({ "fault": "denied" }), "access_denied"),
        (json!({ "aud": "other" }), "Invalid audiences"),
        (json!({ "aud": ["pool", "other"], "azp": "other" }), "another client"),
        (json!({ "iss": ORIGIN }), "Invalid issuer"),
        (json!({ "nonce": "other" }), "nonce mismatch"),
        (json!({ "nonce": null }), "missing nonce"),
        (json!({ "exp": 1 }), "Expired"),
        (json!({ "sub": "" }), "subject is empty"),
        (json!({ "realm": { "roles": "it,web" } }), "OIDC_NO_ROLE"),
        (
            json!({ "realm": null, "_claim_names": { "groups": "src1" }, "userinfo": { "sub": "1" } }),
            "overage",
        ),
        (json!({ "email": "it", "email_verified": false }), "has not verified"),
        (json!({ "realm": null, "userinfo": { "sub": "2", "realm.roles": "it" } }), "Invalid subject"),
    ] {
        fails(visit(login(), changes), cause)?;
    }
    for auth_time in [None, Some(1)] {
        fails(visit(confirmation(), json!({ "auth_time": auth_time })), "OIDC_NOT_CONFIRMED")?;
    }
    ensure!(pool.items(&["user", "list"])?.len() == 1);
    ensure!(visit(login(), json!({ "preferred_username": "Zoë/token-1\n" }))?.user == "oidc:Zoë_token-1_");
    let groups: Vec<_> = (0..5000).map(|number| format!("group {number}")).chain(["it".into()]).collect();
    let large = json!({ "sub": "2", "email": "é".repeat(500), "realm": { "roles": groups } });
    ensure!(visit(login(), large)?.role == "admin");

    fails(Browser::new(&pool, 0, "")?.begin(login()), "OIDC_INVALID")?;
    let query = provider.log_in(&browser.begin(login())?, &json!({ "fault": "denied" }))?;
    fails(browser.finish(&query.replace(".0.", ".1.")), "OIDC_STATE")?;
    pool.host(0).inject("clock 660")?;
    wait_for(PATIENCE, "the pool's clock has advanced", || {
        Ok(fails(browser.finish(&query), "OIDC_STATE").is_ok())
    })
}
