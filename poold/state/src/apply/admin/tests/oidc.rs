//! Tests of the users of an OpenID provider.

use crate::{
    Command, Entry, Outcome,
    command::{Govern, OidcLogin, UserCommand},
    fixture::Pool,
    limits::{OIDC_SESSIONS_MAX, OIDC_USERS_MAX},
    state::{OidcIdentity, OidcMapping, OidcSettings, Role},
};
use types::{backup::SecretText, labels::Labels};

fn settings(issuer: &str) -> OidcSettings {
    OidcSettings {
        issuer: issuer.into(),
        client_id: "pool".into(),
        client_secret: SecretText(String::new()),
        display_name: String::new(),
        user_claim: "name".into(),
        groups_claim: "groups".into(),
        scopes: Vec::new(),
        mappings: vec![OidcMapping { group: "it".into(), role: Role::Admin, scope: Labels::new() }],
        ca_pem: String::new(),
    }
}

fn set(issuer: &str) -> Command {
    UserCommand::SetOidc { settings: Some(Box::new(settings(issuer))) }.into()
}

fn login(issuer: &str, subject: usize) -> Command {
    let identity = OidcIdentity { subject: subject.to_string(), groups: vec!["it".into()] };
    let (settings, name) = (settings(issuer).fingerprint(), format!("oidc:{subject}"));
    UserCommand::OidcLogin(Box::new(OidcLogin { settings, name, identity, nonce: [1; 32], keep: None }))
        .into()
}

fn new_token(user: &str) -> Command {
    let (user, role, scope) = (user.to_owned(), Role::Admin, Labels::new());
    Govern::CreateAccessToken { user, role, secret_hash: [2; 32], ttl_ms: 1 << 30, restricted: false, scope }
        .into()
}

#[test]
fn new_users_replace_idle_ones_at_the_limit() {
    let mut pool = Pool::new(1);
    pool.accept(set("a"));
    for subject in 0..OIDC_USERS_MAX + 3 {
        pool.accept(login("a", subject));
    }
    assert_eq!((pool.state.users.len(), pool.state.access_tokens.len()), (OIDC_USERS_MAX, OIDC_SESSIONS_MAX));
    assert!(pool.state.oidc_user("2").is_none() && pool.state.oidc_user("3").is_some());
    assert_eq!(pool.state.role_of("oidc:3", &[1; 32]), None, "no certificate is accepted");
}

#[test]
fn another_issuer_inherits_no_user_and_no_login_in_flight() {
    let mut pool = Pool::new(1);
    for command in [set("a"), login("a", 1), new_token("oidc:1"), set("b")] {
        pool.accept(command);
    }
    assert!(pool.state.users.is_empty() && pool.state.access_tokens.is_empty());
    assert_eq!(pool.reject(login("a", 1)), "OIDC_CHANGED");
}

#[test]
fn a_provider_is_revoked_with_the_token_that_set_it() {
    let mut pool = Pool::new(1);
    let Outcome::Token(token) = pool.accept(new_token("admin")) else { panic!("no token") };
    pool.apply_entry(&Entry { principal: format!("user-admin/{token}"), ..pool.entry(set("a")) }).unwrap();
    let Outcome::Token(session) = pool.accept(login("a", 1)) else { panic!("no session") };
    let principal = format!("user-oidc:1/{session}");
    pool.apply_entry(&Entry { principal, ..pool.entry(new_token("admin")) }).unwrap();
    pool.accept(Govern::RevokeWithGrants { token }.into());
    assert!(pool.state.settings.oidc.is_none() && pool.state.access_tokens.is_empty());
}
