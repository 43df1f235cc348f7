//! Tests of access granted through an access token, and of its cascading revocation.

use crate::{
    Command, Entry, Outcome, Rejection,
    command::{Govern, HostCommand, JoinHost, PoolCommand, Secret, UserCommand, VolumeCommand},
    fixture::{Pool, facts},
    state::{FIRST_HOST, Granted, Role},
};
use types::TokenId;

const HOUR_MS: u64 = 3_600_000;

fn apply_as(pool: &mut Pool, principal: &str, command: impl Into<Command>) -> Result<Outcome, Rejection> {
    pool.apply_entry(&Entry { principal: principal.to_owned(), ..pool.entry(command.into()) })
}

fn new_token(user: &str, ttl_ms: u64) -> Govern {
    let user = user.to_owned();
    Govern::CreateAccessToken {
        user,
        role: Role::Admin,
        secret_hash: [1; 32],
        ttl_ms,
        restricted: false,
        scope: Default::default(),
    }
}

/// Creates an access token with the admin role, and returns it with its principal.
fn token(pool: &mut Pool, by: &str, user: &str, ttl_ms: u64) -> (TokenId, String) {
    let Ok(Outcome::Token(id)) = apply_as(pool, by, new_token(user, ttl_ms)) else { panic!("no token") };
    (id, format!("user-{user}/{id}"))
}

fn new_user(name: &str, role: Role) -> UserCommand {
    UserCommand::CreateUser { name: name.into(), role, key_hash: [2; 32], scope: Default::default() }
}

fn cascade(pool: &mut Pool, token: TokenId) {
    apply_as(pool, "user-admin", Govern::RevokeWithGrants { token }).unwrap();
}

#[test]
fn a_cascade_undoes_what_a_token_granted_and_nothing_else() {
    let mut pool = Pool::new(1);
    let volume = pool.volume("data");
    for name in ["eve", "kim"] {
        pool.accept(new_user(name, Role::Viewer).into());
    }
    let (other, _) = token(&mut pool, "user-admin", "admin", HOUR_MS);
    let (leaked, thief) = token(&mut pool, "user-admin", "admin", HOUR_MS);
    let hash = Some(Secret("$argon2id$".to_owned()));
    let listen = "127.0.0.1:10809".parse().unwrap();
    let steps: [(&str, Command); 9] = [
        (&thief, new_user("bob", Role::Admin).into()),
        (&thief, UserCommand::SetUserRole { name: "eve".into(), role: Role::Operator, scope: None }.into()),
        (&thief, UserCommand::SetUserRole { name: "eve".into(), role: Role::Admin, scope: None }.into()),
        (
            &thief,
            UserCommand::RotateUser { name: "kim".into(), key_hash: [3; 32], keeps_access: false }.into(),
        ),
        (&thief, VolumeCommand::ServeVolume { volume, host: FIRST_HOST, listen }.into()),
        ("user-bob", UserCommand::SetPassword { name: "admin".into(), hash, keep: None }.into()),
        ("user-bob", PoolCommand::CreateToken { secret_hash: [4; 32], ttl_ms: HOUR_MS }.into()),
        ("user-eve", new_token("eve", HOUR_MS).into()),
        ("user-eve", Govern::RecordBackup.into()),
    ];
    for (principal, command) in steps {
        apply_as(&mut pool, principal, command).unwrap();
    }
    assert_eq!(pool.state.grants_of(leaked, pool.now_ms).len(), 8);
    assert_eq!(pool.state.grants_of(other, pool.now_ms), []);
    cascade(&mut pool, leaked);
    let state = &pool.state;
    assert!(state.user("bob").is_err());
    assert_eq!(state.user("eve").unwrap().role, Some(Role::Viewer));
    assert_eq!(state.role_of("kim", &[3; 32]), None);
    assert!(state.user("admin").unwrap().login.is_none());
    assert_eq!(state.access_tokens.keys().collect::<Vec<_>>(), [&other]);
    assert_eq!(state.grants_of(leaked, pool.now_ms), [Granted::Backup(state.settings.ca_hash())]);
}

#[test]
fn deleted_links_and_an_expired_token_hide_nothing() {
    let mut pool = Pool::new(1);
    let (leaked, thief) = token(&mut pool, "user-admin", "admin", 1_000);
    apply_as(&mut pool, &thief, new_user("bob", Role::Admin)).unwrap();
    let (mut last, mut principal) = token(&mut pool, "user-bob", "admin", HOUR_MS);
    apply_as(&mut pool, &principal, UserCommand::DeleteUser { name: "bob".into() }).unwrap();
    // A new user who reuses the deleted user's name must not count as created through the leaked token.
    apply_as(&mut pool, "user-admin", new_user("bob", Role::Viewer)).unwrap();
    pool.now_ms += 2_000;
    for _ in 0..50 {
        let next = token(&mut pool, &principal, "admin", HOUR_MS);
        apply_as(&mut pool, &next.1, Govern::DeleteAccessToken { token: last }).unwrap();
        (last, principal) = next;
    }
    assert!(!pool.state.access_tokens.contains(&leaked));
    assert_eq!(pool.state.grants_of(leaked, pool.now_ms), [Granted::AccessToken(last)]);
    assert!(pool.state.grants.len() <= 2 && pool.state.grants.values().all(|it| it.origins.len() <= 32));
    cascade(&mut pool, leaked);
    assert!(pool.state.access_tokens.is_empty() && pool.state.grants.is_empty());
    assert!(pool.state.user("bob").is_ok());
    assert_eq!(pool.reject(Govern::RevokeWithGrants { token: leaked }.into()), "TOKEN_NOT_FOUND");
}

#[test]
fn a_call_that_is_overtaken_by_the_revocation_grants_nothing() {
    let mut pool = Pool::new(1);
    let (leaked, thief) = token(&mut pool, "user-admin", "admin", HOUR_MS);
    cascade(&mut pool, leaked);
    assert!(apply_as(&mut pool, &thief, new_user("bob", Role::Admin)).is_err());
}

#[test]
fn a_joined_host_stays_listed_and_a_key_that_an_admin_replaced_is_kept() {
    let mut pool = Pool::new(1);
    pool.accept(new_user("kim", Role::Viewer).into());
    let (leaked, thief) = token(&mut pool, "user-admin", "admin", HOUR_MS);
    let secret_hash = [4; 32];
    let made = apply_as(&mut pool, &thief, PoolCommand::CreateToken { secret_hash, ttl_ms: HOUR_MS });
    let Ok(Outcome::Token(join)) = made else { panic!("{made:?}") };
    pool.accept(HostCommand::JoinHost(JoinHost { secret_hash, facts: facts(2) }).into());
    for (principal, key) in [(thief.as_str(), 3), ("user-admin", 4)] {
        let rotate = UserCommand::RotateUser { name: "kim".into(), key_hash: [key; 32], keeps_access: false };
        apply_as(&mut pool, principal, rotate).unwrap();
    }
    cascade(&mut pool, leaked);
    assert_eq!(pool.state.grants_of(leaked, pool.now_ms), [Granted::JoinToken(join)]);
    assert_eq!(pool.state.role_of("kim", &[4; 32]), Some(Role::Viewer));
}

#[test]
fn a_new_key_ends_the_access_that_the_old_one_created_unless_that_is_kept() {
    for (level, keeps_access, is_revoked) in [(8, false, true), (8, true, false), (7, false, false)] {
        let mut pool = Pool::at_level(1, level);
        pool.accept(new_user("ann", Role::Admin).into());
        let (planted, thief) = token(&mut pool, "user-ann", "ann", HOUR_MS);
        let hash = Some(Secret("$argon2id$".to_owned()));
        apply_as(&mut pool, "user-ann", UserCommand::SetPassword { name: "ann".into(), hash, keep: None })
            .unwrap();
        apply_as(&mut pool, &thief, new_user("bob", Role::Admin)).unwrap();
        let (own, caller) = token(&mut pool, "user-admin", "ann", HOUR_MS);
        let (unrelated, _) = token(&mut pool, "user-admin", "admin", HOUR_MS);
        let rotate = UserCommand::RotateUser { name: "ann".into(), key_hash: [3; 32], keeps_access };
        apply_as(&mut pool, &caller, rotate).unwrap();
        let remaining = [planted, own, unrelated].map(|token| pool.state.access_tokens.contains(&token));
        assert_eq!(remaining, [!is_revoked, true, true]);
        assert_eq!(pool.state.user("ann").unwrap().login.is_none(), is_revoked);
        assert_eq!(pool.state.grants_of(planted, pool.now_ms), [Granted::User("bob".into())]);
    }
}
