//! Tests of the access table, for every call and every kind of caller.

use crate::access::{
    Access, AuthorizedCall, Caller, DATA_CALLS, PUBLIC, StreamCredential, UNIFORM, access_of, caller_of,
    granting, permits,
};
use pool_state::state::Role;
use pool_state::{
    Command, Entry, EntryForm, PoolState, Seed,
    command::{InitPool, PoolCommand, UserCommand},
};
use poold_core::identity::CertificateName;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use tonic::Code;

/// Returns the service and method name of every call.
fn calls() -> Vec<(String, String)> {
    let split = |path: String| {
        let (service, method) = path[1..].split_once('/').unwrap();
        (service.to_owned(), method.to_owned())
    };
    poold_core::calls::paths_of_hosts().into_iter().map(split).collect()
}

#[test]
fn every_call_is_in_the_table_and_nothing_else_is() {
    let all: BTreeSet<(String, String)> = calls().into_iter().collect();
    for (service, method) in &all {
        assert!(access_of(&format!("/{service}/{method}")).is_some(), "{service}/{method} is in no table");
    }
    for (service, methods) in PUBLIC {
        for (method, _) in *methods {
            assert!(all.contains(&((*service).to_owned(), (*method).to_owned())), "{service}/{method}");
        }
    }
    for path in granting::CALLS.iter().chain(DATA_CALLS) {
        assert!(access_of(path).is_some(), "{path}");
    }
    assert_eq!(access_of("/upload/disk-0001"), Some(Access::User(Role::Operator)));
    for path in
        ["/pool.v1.VmService/Fly", "/upload", "/pool.v2.VmService/List", "pool.v1.VmService/List", "/", ""]
    {
        assert_eq!(access_of(path), None, "{path}");
    }
}

#[test]
fn each_role_may_do_what_its_name_says_and_no_more() {
    use Caller::{Anonymous, Host, Invalid, User};
    for (service, method) in calls() {
        let access = access_of(&format!("/{service}/{method}")).unwrap();
        let may = |caller| permits(access, caller);
        let internal = UNIFORM.iter().any(|(name, _)| *name == service);
        // These methods allow anonymous callers: a joining host has no certificate yet, and a browser has no
        // credentials before login.
        let joins = !internal
            && ["PreflightJoin", "Join", "ReplaceKey", "Login", "Continue", "Provider", "Begin", "Finish"]
                .contains(&method.as_str());
        let name = format!("{service}/{method}");
        assert!(may(Host), "{name}");
        assert_eq!((may(Anonymous), may(Invalid)), (joins, joins), "{name}");
        if internal {
            assert!(Role::ALL.iter().all(|role| !may(User(*role))), "{name}");
            continue;
        }
        assert!(may(User(Role::Admin)), "{name}");
        let own = ["WhoAmI", "Renew", "SetPassword", "SetTotp", "Confirm"];
        let of_admins = service.ends_with("UserService") && !own.contains(&method.as_str());
        let of_members = ["CreateJoinToken", "ListJoinTokens", "RevokeJoinToken", "Rekey", "Leave", "Retire"];
        let of_disks = service.ends_with("DiskService") && !["List", "Show"].contains(&method.as_str());
        let of_backups = match service.trim_start_matches("pool.v1.") {
            "BackupTargetService" | "BackupPlanService" => !["List", "Check"].contains(&method.as_str()),
            "BackupService" => ["Pin", "Delete", "Prune"].contains(&method.as_str()),
            _ => false,
        };
        let admin = of_admins
            || of_backups
            || of_disks
            || service.ends_with("RegistryService")
            || (service.ends_with("NotificationService") && method != "List")
            || (service.ends_with("OidcService") && !joins)
            || of_members.contains(&method.as_str())
            || ["Backup", "Audit", "RotateCa", "FinishCa"].contains(&method.as_str())
            || [
                "pool.v1.PoolService/Set",
                "pool.v1.HostService/SetLink",
                "pool.v1.TemplateService/Fetch",
                "pool.v1.TemplateService/Update",
                "pool.v1.TemplateService/Set",
                "pool.v1.SupportService/Reports",
                "pool.v1.HostSystemService/Log",
                "pool.v1.CheckService/Run",
                "pool.v1.ClusterService/Create",
                "pool.v1.ClusterService/Delete",
            ]
            .contains(&name.as_str());
        assert_eq!(may(User(Role::Operator)), !admin, "{name}");
        let looks = [
            "List",
            "Show",
            "Watch",
            "Where",
            "Explain",
            "Stats",
            "Plan",
            "HaPlan",
            "BalancePlan",
            "PlanDrain",
            "PlanStop",
            "PlanCreate",
            "ListSnapshots",
            "ListRepositories",
            "ListTrash",
            "ShowSets",
            "ListUnprotected",
            "History",
        ];
        let own = own.contains(&method.as_str()) || service.ends_with("SessionService");
        let viewer =
            !admin && looks.contains(&method.as_str()) || service.ends_with("DryRunService") || own || joins;
        assert_eq!(may(User(Role::Viewer)), viewer, "{name}");
    }
}

#[test]
fn a_deleted_user_and_a_replaced_key_are_void_at_once() {
    let mut state = PoolState::default();
    let mut accept = |command| {
        let index = state.revision + 1;
        let principal = "user-admin".to_owned();
        let entry = Entry {
            form: EntryForm::Names,
            request_id: None,
            principal,
            time_ms: 1,
            seed: Seed([0; 32]),
            command,
        };
        state.apply(index, &entry).unwrap();
        std::sync::Arc::new(state.clone())
    };
    accept(Command::Pool(PoolCommand::InitPool(Box::new(InitPool {
        pool_id: "p".to_owned(),
        name: "p".to_owned(),
        timing: pool_state::Timing::default(),
        ca_cert_pem: "c".to_owned(),
        ca_key_pem: "k".to_owned(),
        feature_level: pool_state::features::NEWEST,
        first_host: pool_state::command::HostFacts {
            name: "h1".to_owned(),
            address: "10.0.0.1:1".to_owned(),
            public_key: vec![1],
            cpu_vendor: String::new(),
            vm_memory: proto::ByteCount(1),
            feature_level: pool_state::features::NEWEST,
        },
    }))));
    let ann = CertificateName::User("ann".to_owned());
    let name = || "ann".to_owned();
    let made = accept(Command::User(UserCommand::CreateUser {
        name: name(),
        role: Role::Operator,
        key_hash: [1; 32],
        scope: [].into(),
    }));
    assert_eq!(caller_of(&made, &ann, &[1; 32]), Caller::User(Role::Operator));
    assert_eq!(caller_of(&made, &ann, &[2; 32]), Caller::Invalid);
    // Simulate a long-running call by Ann, such as following a console; it must lose its authorization when she is
    // demoted.
    let admitted = StreamCredential::Certificate { name: ann.clone(), key_hash: [1; 32] };
    let mut reader = AuthorizedCall {
        scope: super::AdmittedScope::new(&made, "user-ann", "/pool.v1.ConsoleService/Follow"),
        credential: admitted,
        access: Access::User(Role::Operator),
        object: "user-ann".to_owned(),
    };
    assert!(reader.check(&made, 1).is_ok());
    let demoted =
        accept(Command::User(UserCommand::SetUserRole { name: name(), role: Role::Viewer, scope: None }));
    assert_eq!(reader.check(&demoted, 1).unwrap_err().code(), Code::PermissionDenied);
    let rotated = accept(Command::User(UserCommand::RotateUser {
        name: name(),
        key_hash: [2; 32],
        keeps_access: false,
    }));
    assert_eq!(caller_of(&rotated, &ann, &[1; 32]), Caller::Invalid);
    let deleted = accept(Command::User(UserCommand::DeleteUser { name: name() }));
    assert_eq!(caller_of(&deleted, &ann, &[2; 32]), Caller::Invalid);
    assert_eq!(reader.check(&deleted, 1).unwrap_err().code(), Code::Unauthenticated);
    assert!(!permits(Access::User(Role::Viewer), Caller::Invalid));
}

/// For each API call, the role that the web console shows as required on a disabled button must match the API's access
/// table.
#[test]
fn the_web_console_names_the_role_that_a_call_needs() {
    let mut folders = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join("../../web/src")];
    let mut compared = 0;
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
                continue;
            }
            let text = fs::read_to_string(&path).unwrap();
            // Search for both forms in which the web console names an API call and its role: in an action definition,
            // and as attributes of a button.
            for (call, role) in [("call: \"", "role: \""), ("call=\"", "needs=\"")] {
                for part in text.split(call).skip(1) {
                    let (call, rest) = part.split_once('"').unwrap();
                    let role = rest.split_once(role).and_then(|(_, rest)| rest.split('"').next());
                    let needed = access_of(&format!("/pool.v1.{call}"));
                    let named = Role::ALL.into_iter().find(|it| Some(it.as_str()) == role).map(Access::User);
                    assert!(needed.is_some() && needed == named, "{}: {call}", path.display());
                    compared += 1;
                }
            }
        }
    }
    assert!(compared > 40, "only {compared} calls were found");
}
