//! Tests of the rules that the API's name resolution hides from end-to-end tests.

use crate::{
    command::{Command, Govern, MetadataChange, MetadataCommand, UserCommand, VmCommand, VolumeCommand},
    entry::Entry,
    fixture::Pool,
    outcome::Outcome,
    scope::{HIDDEN, Redaction},
    state::{HaPolicy, Labelled, Role},
};
use types::labels::parse_pairs;

fn user(role: Role, scope: &str) -> Command {
    UserCommand::CreateUser {
        name: "bob".into(),
        role,
        key_hash: [1; 32],
        scope: parse_pairs(scope).unwrap(),
    }
    .into()
}

fn token(user: &str, role: Role, scope: &str) -> Command {
    let (user, scope) = (user.to_owned(), parse_pairs(scope).unwrap());
    Govern::CreateAccessToken {
        user,
        role,
        secret_hash: [2; 32],
        ttl_ms: 3_600_000,
        restricted: false,
        scope,
    }
    .into()
}

fn set_scope(scope: &str) -> Command {
    UserCommand::SetUserRole { name: "bob".into(), role: Role::Operator, scope: parse_pairs(scope).ok() }
        .into()
}

fn label(object: Labelled, pairs: &str) -> Command {
    let labels = parse_pairs(pairs).unwrap().into_iter().map(|(key, value)| (key, Some(value))).collect();
    MetadataCommand::SetMetadata { object, change: MetadataChange { labels, ..MetadataChange::default() } }
        .into()
}

fn apply_as(pool: &mut Pool, principal: &str, command: Command) -> Result<Outcome, &'static str> {
    let entry = Entry { principal: principal.into(), ..pool.entry(command) };
    pool.apply_entry(&entry).map_err(|rejection| rejection.reason_code())
}

fn pool_with_team() -> Pool {
    let mut pool = Pool::new(3);
    pool.accept(user(Role::Operator, "team=a"));
    pool
}

#[test]
fn a_command_for_an_object_that_has_left_the_scope_is_rejected() {
    let mut pool = pool_with_team();
    let (vm, volume) = (pool.stopped_vm("web", HaPolicy::Restart), pool.volume("data"));
    for command in [
        VmCommand::start(vm, None).into(),
        VmCommand::DeleteVm { vm }.into(),
        VolumeCommand::DeleteVolume { volume }.into(),
        label(Labelled::Vm(vm), "team=a"),
        pool.create_vm("mine", vec![volume], HaPolicy::Restart),
    ] {
        assert_eq!(apply_as(&mut pool, "user-bob", command), Err("OUTSIDE_SELECTOR"));
    }
}

#[test]
fn a_token_never_has_a_wider_scope_than_its_user() {
    let mut pool = pool_with_team();
    assert_eq!(pool.reject(token("bob", Role::Viewer, "team=b")), "BAD_SELECTOR");
    assert_eq!(pool.reject(token("admin", Role::Admin, "team=b")), "BAD_SELECTOR");
    let Outcome::Token(id) = pool.accept(token("bob", Role::Operator, "app=ci")) else { panic!() };
    let principal = format!("user-bob/{id}");
    let create = pool.create_vm("job", Vec::new(), HaPolicy::Restart);
    let Ok(Outcome::Vm(vm)) = apply_as(&mut pool, &principal, create) else { panic!() };
    assert_eq!(pool.vm(vm).metadata.labels, parse_pairs("team=a,app=ci").unwrap());

    pool.accept(set_scope("app=web"));
    for labels in ["app=ci", "app=web"] {
        pool.accept(label(Labelled::Vm(vm), labels));
        assert_eq!(pool.state.visible_to(&pool.state.scope_of(&principal)).vm(vm).unwrap().name, HIDDEN);
    }
}

#[test]
fn a_cascade_restores_a_scope_that_the_token_has_lifted() {
    let mut pool = pool_with_team();
    let Outcome::Token(token) = pool.accept(token("admin", Role::Admin, "")) else { panic!() };
    apply_as(&mut pool, &format!("user-admin/{token}"), set_scope("")).unwrap();
    pool.accept(Govern::RevokeWithGrants { token }.into());
    assert_eq!(pool.state.scope_of("user-bob"), parse_pairs("team=a").unwrap());
}

#[test]
fn redaction_hides_names_and_keeps_ordinary_words() {
    let mut pool = pool_with_team();
    let [_, _, own] = ["backup", "db-1", "db-10"].map(|name| pool.stopped_vm(name, HaPolicy::Restart));
    pool.accept(label(Labelled::Vm(own), "team=a"));
    let redaction = Redaction::new(&pool.state, &pool.state.scope_of("user-bob"));
    assert_eq!(
        redaction.apply("the backup of vm db-10 waits for vm `backup`, backup@night and db-1."),
        "the backup of vm db-10 waits for vm `(hidden)`, (hidden) and (hidden)."
    );
}
