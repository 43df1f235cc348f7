//! Helpers, and the behaviour that all stores share.

use backup_protocol::{Failure, Location, Owner, S3Credentials, SecretText};
use backup_store::{Sandbox, StoredFile, Target, TargetError, open};
use bytes::Bytes;
use std::io::ErrorKind;
use std::path::Path;
use std::process::Command;
use tests::s3::S3Server;

const LOCATION_VARIABLE: &str = "POOL_TEST_LOCATION";

pub fn folder(path: &Path) -> Location {
    Location::Folder { path: path.to_str().unwrap().to_owned() }
}

pub fn credentials(server: &S3Server) -> S3Credentials {
    S3Credentials {
        access_key_id: server.access_key_id().to_owned(),
        secret_access_key: SecretText(server.secret_access_key().to_owned()),
        region: server.region().to_owned(),
        ca_pem: String::new(),
    }
}

pub fn settings(location: &Location, pool: &str) -> backup_protocol::Target {
    let pool = Owner { id: format!("{pool}-id"), name: pool.to_owned() };
    backup_protocol::Target {
        location: location.clone(),
        key: SecretText("a".repeat(64)),
        id: None,
        pool,
        bytes_per_s_max: 0,
    }
}

pub fn target(location: &Location) -> Target {
    Target::new(open(location, Sandbox::None).unwrap(), &settings(location, "home"))
}

/// Asserts that the operator gets a failure with these words, and returns its text.
#[track_caller]
pub fn fails<T>(result: Result<T, impl Into<TargetError>>, words: &str) -> String {
    let Err(error) = result else { panic!("no failure with {words:?}") };
    let Failure { cause, remedy, .. } = error.into().into();
    let text = format!("{cause}; {remedy}");
    assert!(text.contains(words) && !text.contains("X-Amz-Signature"), "{text}");
    text
}

/// Runs the current test again in a process that it may confine, where [`enter`] yields the target.
pub fn run_confined(location: &Location, environment: &[(&str, &str)]) {
    let mut test = Command::new(std::env::current_exe().unwrap());
    test.args(["--exact", "--include-ignored", std::thread::current().name().unwrap()]);
    test.env_clear().envs(environment.iter().copied());
    let output = test.env(LOCATION_VARIABLE, serde_json::to_string(location).unwrap()).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains(" 1 passed"), "{text}");
}

/// Enters the sandbox if this process was started by [`run_confined`].
pub fn enter() -> Option<Target> {
    let location = serde_json::from_str(&std::env::var(LOCATION_VARIABLE).ok()?).unwrap();
    let store = open(&location, Sandbox::Enter).unwrap();
    assert!(!nix::unistd::geteuid().is_root() && !nix::unistd::getuid().is_root());
    Some(Target::new(store, &settings(&location, "home")))
}

/// Checks the contracts of `Target` and `Store` at an empty location.
pub fn conforms(location: &Location) {
    let home = target(location);
    fails(home.probe(), "has no target.json");
    let created = home.create().unwrap();
    assert_eq!(home.create().unwrap(), created);
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| assert_eq!(target(location).probe().unwrap(), created));
        }
    });
    stores_files(&home);

    let with = |settings| Target::new(home.store().clone(), &settings);
    let stranger =
        with(backup_protocol::Target { key: SecretText("b".repeat(64)), ..settings(location, "new") });
    fails(stranger.take_over(), "wrong key");
    fails(stranger.create(), "already a backup target");
    let new = with(backup_protocol::Target { id: Some(created.0.clone()), ..settings(location, "new") });
    assert_eq!(new.probe().unwrap(), created);
    fails(new.check_owned(), "another pool, \"home\"");
    assert_eq!(new.take_over().unwrap().0, created.0);
    fails(home.check_owned(), "another pool, \"new\"");
    fails(
        with(backup_protocol::Target { id: Some("0".into()), ..settings(location, "new") }).probe(),
        "different target",
    );

    let replace = |text: &'static str| home.store().write("target.json", text.into()).unwrap();
    home.store().remove("target.json").unwrap();
    fails(home.create(), "has backups, but no target.json");
    replace(r#"{"version":2}"#);
    fails(new.take_over(), "version 2");
    replace(r#"{"version":1,"id""#);
    fails(new.take_over(), r#"damaged; write {"version":1}"#);
    replace(r#"{"version":1}"#);
    new.check_readable().unwrap();
    fails(new.check_owned(), "take-over");
    assert_eq!(new.take_over().unwrap().0, created.0);
}

fn stores_files(target: &Target) {
    let (store, path) = (target.store(), "vms/a/data/0 +%ü&");
    let data = Bytes::from((0..=250).collect::<Vec<u8>>().repeat(5000));
    let size_bytes = data.len() as u64;
    store.write(path, "old".into()).unwrap();
    store.write(path, data.clone()).unwrap();
    store.write("vms/ab/empty", Bytes::new()).unwrap();
    assert_eq!(store.list("vms/a").unwrap(), [StoredFile { path: path.to_owned(), size_bytes }]);
    assert!(store.read(path, None).unwrap() == data);
    assert_eq!(store.read(path, Some(300..310)).unwrap(), data[300..310]);
    let kind = |path, range| store.read(path, range).unwrap_err().kind();
    assert_eq!(kind(path, Some(size_bytes - 1..size_bytes + 1)), ErrorKind::UnexpectedEof);
    assert_eq!(kind(path, Some(size_bytes..size_bytes + 1)), ErrorKind::UnexpectedEof);
    assert_eq!(kind("vms/ab/empty", Some(0..1)), ErrorKind::UnexpectedEof);
    assert_eq!(kind("vms/absent/file", None), ErrorKind::NotFound);
    assert_eq!(kind("vms/../target.json", None), ErrorKind::InvalidInput);
    store.remove(path).unwrap();
    store.remove(path).unwrap();
    assert_eq!(store.folders("vms").unwrap(), ["ab"]);

    store.write("probes/1000-abandoned", "x".into()).unwrap();
    target.probe().unwrap();
    assert_eq!(store.list("probes").unwrap(), []);
    assert_eq!(store.list("absent").unwrap(), []);
}
