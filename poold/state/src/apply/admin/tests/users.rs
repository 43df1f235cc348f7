//! Tests of users, login sessions and the audit log.

use crate::{
    Command,
    command::{Govern, PoolCommand, UserCommand, VmCommand},
    fixture::Pool,
    limits::{AUDIT_MAX, USERS_MAX},
    state::{HaPolicy, Role, StopMode},
};

const KEY: [u8; 32] = [1; 32];
const OTHER: [u8; 32] = [2; 32];

fn create(name: &str, role: Role, key_hash: [u8; 32]) -> Command {
    Command::User(UserCommand::CreateUser { name: name.into(), role, key_hash, scope: Default::default() })
}

#[test]
fn a_user_is_known_by_its_key_until_it_is_replaced_or_deleted() {
    let mut pool = Pool::new(1);
    assert_eq!(pool.state.role_of("ann", &KEY), None);
    pool.accept(create("ann", Role::Operator, KEY));
    pool.accept(create("ann", Role::Operator, KEY));
    assert_eq!(pool.reject(create("ann", Role::Viewer, KEY)), "NAME_TAKEN");
    assert_eq!(pool.state.role_of("ann", &KEY), Some(Role::Operator));
    assert_eq!(pool.state.role_of("ann", &OTHER), None);
    pool.accept(Command::User(UserCommand::SetUserRole {
        name: "ann".into(),
        role: Role::Viewer,
        scope: None,
    }));
    assert_eq!(pool.state.role_of("ann", &KEY), Some(Role::Viewer));
    pool.accept(Command::User(UserCommand::RotateUser {
        name: "ann".into(),
        key_hash: OTHER,
        keeps_access: false,
    }));
    assert_eq!(pool.state.role_of("ann", &KEY), None);
    assert_eq!(pool.state.role_of("ann", &OTHER), Some(Role::Viewer));
    pool.accept(Command::User(UserCommand::DeleteUser { name: "ann".into() }));
    assert_eq!(pool.state.role_of("ann", &OTHER), None);
    assert_eq!(pool.reject(Command::User(UserCommand::DeleteUser { name: "ann".into() })), "USER_NOT_FOUND");
    pool.accept(create("ann", Role::Viewer, KEY));
    assert_eq!(pool.state.role_of("ann", &KEY), Some(Role::Viewer));
}

#[test]
fn a_deleted_user_takes_no_place_of_another_one() {
    let mut pool = Pool::new(1);
    for number in 0..USERS_MAX {
        pool.accept(create(&format!("u{number}"), Role::Viewer, KEY));
    }
    assert_eq!(pool.reject(create("ann", Role::Viewer, KEY)), "TOO_MANY_OBJECTS");
    pool.accept(Command::User(UserCommand::DeleteUser { name: "u7".into() }));
    assert_eq!(pool.state.role_of("u7", &KEY), None);
    pool.accept(create("ann", Role::Viewer, KEY));
    assert_eq!(pool.state.users.len(), USERS_MAX);
}

#[test]
fn the_founder_is_an_admin_until_another_takes_over() {
    let mut pool = Pool::new(1);
    assert_eq!(pool.state.role_of("admin", &KEY), Some(Role::Admin));
    assert_eq!(pool.reject(Command::User(UserCommand::DeleteUser { name: "admin".into() })), "LAST_ADMIN");
    let demote =
        Command::User(UserCommand::SetUserRole { name: "admin".into(), role: Role::Viewer, scope: None });
    assert_eq!(pool.reject(demote), "LAST_ADMIN");
    pool.accept(create("ann", Role::Admin, OTHER));
    pool.accept(Command::User(UserCommand::DeleteUser { name: "admin".into() }));
    assert_eq!(pool.state.role_of("admin", &KEY), None);
    assert_eq!(pool.reject(Command::User(UserCommand::DeleteUser { name: "ann".into() })), "LAST_ADMIN");
    let names: Vec<String> = pool.state.present_users().into_iter().map(|user| user.name).collect();
    assert_eq!(names, ["ann"]);
}

#[test]
fn every_change_of_a_user_is_recorded_and_no_report_of_a_host() {
    let mut pool = Pool::new(1);
    let host = pool.hosts()[0];
    let vm = pool.running_vm("web", host, HaPolicy::Restart);
    let from = pool.state.revision + 1;
    pool.accept(Command::Vm(VmCommand::stop(vm, StopMode::Clean)));
    pool.reject(Command::Vm(VmCommand::PauseVm { vm }));
    let (epoch, reason) = (pool.epoch(vm), crate::command::StopReason::Requested);
    let mut report = pool.entry(Command::Vm(VmCommand::VmStopped { vm, epoch, reason }));
    report.principal = host.to_string();
    pool.apply_entry(&report).unwrap();
    let mut delete = pool.entry(Command::Vm(VmCommand::DeleteVm { vm }));
    delete.request_id = Some("r1".into());
    pool.apply_entry(&delete).unwrap();
    pool.apply_entry(&delete).unwrap();
    let seen: Vec<_> = pool
        .state
        .audit
        .since(from)
        .map(|it| (it.principal.as_str(), it.action.as_str(), it.object.as_str(), it.request_id.as_str()))
        .collect();
    assert_eq!(
        seen,
        [("user-ann", "vm.stop", "vm web", ""), ("user-ann", "vm.delete", "vm web", "r1")],
        "one record for each change, also when it is asked for twice"
    );
    for _ in 0..=AUDIT_MAX {
        pool.state.apply(pool.state.revision + 1, &pool.entry(Command::Pool(PoolCommand::HaArm))).unwrap();
    }
    assert_eq!(pool.state.audit.len(), AUDIT_MAX);
}

#[test]
fn the_end_of_each_certificate_is_said_once() {
    let mut pool = Pool::new(1);
    let day_ms = 24 * 3_600_000;
    let end = |days: u64| 1_000_000 + days * day_ms;
    let shown = |ends_ms| UserCommand::UserCertificate { name: "admin".into(), ends_ms }.into();
    let warn = |user: Option<&str>, ends_ms| {
        Command::Govern(Govern::WarnOfExpiry { user: user.map(ToOwned::to_owned), ends_ms })
    };
    for days in [20, 30, 25] {
        pool.accept(shown(end(days)));
    }
    assert_eq!(pool.state.user("admin").unwrap().certificate_ends_ms, Some(end(30)), "the last one counts");
    let from = pool.state.revision + 1;
    for (user, ends_ms) in [
        (Some("admin"), end(30)),
        (Some("admin"), end(30)),
        (Some("admin"), end(20)),
        (None, end(9)),
        (None, end(9)),
    ] {
        pool.accept(warn(user, ends_ms));
    }
    pool.accept(shown(end(400)));
    pool.accept(warn(Some("admin"), end(400)));
    let told: Vec<&str> =
        pool.state.events.since(from).unwrap().map(|event| event.message.as_str()).collect();
    assert_eq!(told.len(), 3, "{told:?}");
    assert!(
        told[0].contains("expires in 30 days") && told[1].contains("authority expires in 9 days"),
        "{told:?}"
    );
    assert_eq!(pool.state.role_of("admin", &KEY), Some(Role::Admin), "the founder is still known by any key");
}

#[test]
fn an_administrator_that_root_makes_at_a_host_is_recorded() {
    let mut pool = Pool::new(1);
    let from = pool.state.revision + 1;
    let mut by_root = pool.entry(create("rescue", Role::Admin, KEY));
    by_root.principal = pool.hosts()[0].to_string();
    pool.apply_entry(&by_root).unwrap();
    let seen: Vec<_> =
        pool.state.audit.since(from).map(|it| (it.principal.clone(), it.action.clone())).collect();
    assert_eq!(seen, [("host-1".to_owned(), "user.create".to_owned())]);
}

#[test]
fn a_session_lasts_while_it_is_used_and_ends_with_its_password() {
    use crate::command::Secret;
    use crate::limits::{SESSION_IDLE_MS, SESSION_LIFE_MS, SESSIONS_PER_USER_MAX};
    use crate::outcome::Outcome;
    use types::TokenId;
    let mut pool = Pool::new(1);
    let password = |keep| {
        let hash = Some(Secret("$argon2id$".to_owned()));
        Command::User(UserCommand::SetPassword { name: "admin".into(), hash, keep })
    };
    let login = |step| Command::User(UserCommand::OpenSession { name: "admin".into(), nonce: [3; 32], step });
    let opened = |outcome| match outcome {
        Outcome::Token(id) => id,
        other => panic!("{other:?}"),
    };
    assert_eq!(pool.reject(login(None)), "NO_PASSWORD");
    pool.accept(password(None));
    let first = opened(pool.accept(login(None)));
    let expires = |pool: &Pool, id: TokenId| pool.state.access_tokens.get(&id).map(|it| it.expires_ms);
    let began_ms = pool.now_ms;
    assert_eq!(expires(&pool, first), Some(began_ms + SESSION_IDLE_MS));
    for _ in 0..20 {
        pool.now_ms += SESSION_IDLE_MS - 1;
        pool.accept(Command::User(UserCommand::UseSession { session: first }));
    }
    assert_eq!(expires(&pool, first), Some(began_ms + SESSION_LIFE_MS), "however much it is used");
    // Check that a new login removes the first session, which has expired, from the pool state.
    let second = opened(pool.accept(login(None)));
    assert_eq!(expires(&pool, first), None);
    let third = opened(pool.accept(login(None)));
    pool.accept(password(Some(third)));
    assert_eq!((expires(&pool, second), expires(&pool, third).is_some()), (None, true));
    for _ in 0..SESSIONS_PER_USER_MAX {
        pool.accept(login(None));
    }
    assert_eq!((pool.state.access_tokens.len(), expires(&pool, third)), (SESSIONS_PER_USER_MAX, None));
}

#[test]
fn a_code_of_the_second_factor_counts_once() {
    use crate::command::Secret;
    let mut pool = Pool::new(1);
    let name = || "admin".to_owned();
    let totp = |secret: Option<Vec<u8>>| {
        Command::User(UserCommand::SetTotp { name: name(), secret: secret.map(Secret), step: 100 })
    };
    assert_eq!(pool.reject(totp(Some(vec![1; 20]))), "NO_PASSWORD");
    let hash = Some(Secret("$argon2id$".to_owned()));
    pool.accept(Command::User(UserCommand::SetPassword { name: name(), hash, keep: None }));
    pool.accept(totp(Some(vec![1; 20])));
    let login = |step| Command::User(UserCommand::OpenSession { name: name(), nonce: [3; 32], step });
    for used in [None, Some(99), Some(100)] {
        assert_eq!(pool.reject(login(used)), "CODE_USED", "{used:?}");
    }
    pool.accept(login(Some(101)));
    assert_eq!(pool.reject(login(Some(101))), "CODE_USED");
    pool.accept(totp(None));
    pool.accept(login(None));
    assert!(!format!("{:?}", pool.state.users).contains("argon2id"), "secrets reach no log");
}

#[test]
fn the_audit_names_who_changes_a_login_in_a_guest() {
    let mut pool = Pool::new(3);
    let vm = pool.stopped_vm("web", HaPolicy::Restart);
    let change = || Command::Vm(VmCommand::ChangeVmLogin { vm });
    assert_eq!(pool.reject(change()), "VM_IS_STOPPED");
    pool.start(vm, None);
    pool.accept(change());
    let newest = pool.state.audit.since(0).last().expect("a user did it");
    assert_eq!(
        (newest.principal.as_str(), newest.action.as_str(), newest.object.as_str()),
        ("user-ann", "vm.login", "vm web")
    );
}
