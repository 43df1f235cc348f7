//! Tests of format compatibility with other versions. `promised/level-N.state` is a state as a pool at level N writes
//! it, and `promised/level-N.json` lists the names and types of everything in states and entries. Neither file ever
//! changes. A level adds its own two files when it is released; if they are missing, these tests write them to the
//! temporary directory.

use super::*;
use crate::{
    Command, Entry, PoolState,
    command::{ClusterCommand, Govern, HostCommand, PoolCommand, UserCommand, VmCommand, VolumeCommand},
    features::NEWEST,
    fixture::Pool,
    state::{FIRST_HOST, HaPolicy, Role, StopMode},
};
use serde::{Deserialize, Serialize};
use serde_reflection::{ContainerFormat, Named, Registry, VariantFormat};
use std::collections::BTreeMap;
use types::HostId;

const WRITER: &str = "0.1.0";

/// The feature level of the first release.
const FIRST: u32 = 4;

/// The newest feature level of a tagged release. Higher levels may still change.
const RELEASED: u32 = 7;

/// Reads a file from `promised/`. If it is missing, writes `now` to the temporary directory for a developer to add, and
/// panics.
fn kept(name: &str, now: &[u8]) -> Vec<u8> {
    let promised = std::fs::read(format!("{}/src/form/promised/{name}", env!("CARGO_MANIFEST_DIR")));
    promised.unwrap_or_else(|_| {
        let path = std::env::temp_dir().join(name);
        std::fs::write(&path, now).expect("it can be written");
        panic!("{name} is missing in poold/state/src/form/promised: what it is now is in {}", path.display())
    })
}

/// Returns a pool state at `level` with objects of most kinds.
fn sample(level: u32) -> PoolState {
    let mut pool = Pool::at_level(3, level);
    pool.running_vm("web", FIRST_HOST, HaPolicy::Restart);
    let vm = pool.running_vm("batch", FIRST_HOST, HaPolicy::None);
    pool.accept(Command::Vm(VmCommand::stop(vm, StopMode::Clean)));
    pool.accept(Command::Host(HostCommand::CordonHost { host: FIRST_HOST }));
    let ttl_ms = 1_000;
    pool.accept(Command::Pool(PoolCommand::CreateToken { secret_hash: [5; 32], ttl_ms }));
    pool.accept(Command::User(UserCommand::CreateUser {
        name: "ann".into(),
        role: Role::Viewer,
        key_hash: [6; 32],
        scope: Default::default(),
    }));
    let (user, role) = ("ann".to_owned(), Role::Viewer);
    pool.accept(Command::Govern(Govern::CreateAccessToken {
        user,
        role,
        secret_hash: [7; 32],
        ttl_ms,
        restricted: false,
        scope: Default::default(),
    }));
    let volume = pool.volume("data");
    pool.accept(VolumeCommand::TakeSnapshot { volume, name: "monday".into() }.into());
    let cpu_profile = types::CpuProfile::default();
    pool.accept(ClusterCommand::CreateCluster { name: "new".into(), cpu_profile }.into());
    let request_id = Some("r-1".to_owned());
    let refused =
        Entry { request_id, ..pool.entry(Command::Host(HostCommand::CordonHost { host: HostId(9_999) })) };
    pool.apply_entry(&refused).expect_err("there is no such host");
    pool.state
}

#[test]
fn every_level_is_read_and_written_as_was_promised() {
    for level in FIRST..=RELEASED {
        let now = write(&sample(level), level, WRITER).unwrap();
        let promised = kept(&format!("level-{level}.state"), &now);
        let state: PoolState = read(&promised, NEWEST).unwrap();
        assert_eq!(state.settings.feature_level, level);
        assert_eq!((state.vms.len(), state.hosts.len()), (2, 3));
        // Writing the state back must reproduce the recorded bytes, so that an old daemon receives exactly what it
        // would have written itself.
        assert_eq!(write(&state, level, WRITER).unwrap(), promised, "level {level}");
    }
}

#[test]
fn what_a_pool_has_at_a_level_is_all_in_what_is_written_at_that_level() {
    for level in FIRST..=NEWEST {
        let state = sample(level);
        let bytes = write(&state, level, WRITER).unwrap();
        assert!(read::<PoolState>(&bytes, level).unwrap() == state, "level {level}");
    }
}

/// The pool state as a future version might define it, with an additional field.
#[derive(Serialize, Deserialize)]
struct NextState {
    #[serde(flatten)]
    now: PoolState,
    #[serde(default, skip_serializing_if = "is_default")]
    colours: BTreeMap<u64, String>,
}

#[test]
fn this_version_and_the_next_one_read_each_other_at_this_level_and_not_at_the_next() {
    let colours = BTreeMap::from([(7, "red".to_owned())]);
    let now = sample(NEWEST);
    let next = NextState { now: now.clone(), colours: BTreeMap::new() };
    let from_next = write(&next, NEWEST, "0.2.0").unwrap();
    assert!(read::<PoolState>(&from_next, NEWEST).unwrap() == now);
    let from_now = write(&now, NEWEST, WRITER).unwrap();
    let read_by_next: NextState = read(&from_now, NEWEST + 1).unwrap();
    assert!(read_by_next.now == now && read_by_next.colours.is_empty());

    let next = NextState { now, colours };
    let risen = write(&next, NEWEST + 1, "0.2.0").unwrap();
    assert_eq!(read::<NextState>(&risen, NEWEST + 1).unwrap().colours, next.colours);
    let refused = read::<PoolState>(&risen, NEWEST).unwrap_err();
    assert!(matches!(refused, FormError::TooNew { .. }), "{refused}");
    let (told, above) = (refused.to_string(), format!("feature level {}", NEWEST + 1));
    for word in [above.as_str(), "0.2.0", "install a newer poold"] {
        assert!(told.contains(word), "{word}: {told}");
    }
    // Simulate a faulty release that writes an unknown field without raising the feature level.
    let refused = read::<PoolState>(&write(&next, NEWEST, "0.2.0").unwrap(), NEWEST).unwrap_err();
    assert!(refused.is_too_new() && refused.to_string().contains("unknown field colours"), "{refused}");
}

#[test]
fn what_is_no_state_or_was_damaged_is_told_from_what_is_too_new() {
    let bytes = write(&sample(NEWEST), NEWEST, WRITER).unwrap();
    let failure = |bytes: &[u8]| read::<PoolState>(bytes, NEWEST).unwrap_err();
    for at in (0..bytes.len()).filter(|at| *at < 64 || at % 97 == 0) {
        let mut turned = bytes.clone();
        turned[at] ^= 0x10;
        let expected = match failure(&turned) {
            FormError::NotAState => at < MAGIC.len(),
            FormError::UnknownFrame { .. } => at == MAGIC.len(),
            FormError::Damaged { .. } => at > MAGIC.len(),
            _ => false,
        };
        assert!(expected, "byte {at}");
    }
    for length in 0..64 {
        assert!(!failure(&bytes[..length]).is_too_new(), "{length} bytes");
    }
}

/// The frozen type descriptions of the pool state and of log entries at one feature level.
#[derive(Serialize, Deserialize)]
struct Promise {
    state: Registry,
    entry: Registry,
}

/// Returns whether every released field and variant still exists with its name and type. Additions are allowed.
fn keeps_names(promised: &ContainerFormat, now: &ContainerFormat) -> bool {
    match (promised, now) {
        (ContainerFormat::Struct(promised), ContainerFormat::Struct(now)) => {
            promised.iter().all(|field| now.contains(field))
        }
        (ContainerFormat::Enum(promised), ContainerFormat::Enum(now)) => {
            promised.values().all(|variant| now.values().any(|it| keeps_variant(variant, it)))
        }
        _ => promised == now,
    }
}

/// Returns whether an enum variant still has its released format, apart from appended fields. `entry/tests.rs` checks
/// that those are not serialized when they have their default value.
fn keeps_variant(promised: &Named<VariantFormat>, now: &Named<VariantFormat>) -> bool {
    promised.name == now.name
        && match (&promised.value, &now.value) {
            (VariantFormat::Struct(promised), VariantFormat::Struct(now)) => now.starts_with(promised),
            (promised, now) => promised == now,
        }
}

#[test]
fn no_name_that_was_promised_has_changed() {
    let (state, entry) = (shapes::of_states().registry(), shapes::of_entries().registry());
    let now = Promise { state, entry };
    let text = serde_json::to_string_pretty(&now).unwrap();
    // Treat `StoreId` as `HostId` in the comparison. Feature level 4 identifies replicas by `HostId` and later levels
    // by `StoreId`, but both are integers, and a host's first store has the host's ID.
    let parse =
        |text: &str| serde_json::from_str::<Promise>(&text.replace("\"StoreId\"", "\"HostId\"")).unwrap();
    let now = parse(&text);
    for level in FIRST..=RELEASED {
        let promised = kept(&format!("level-{level}.json"), text.as_bytes());
        let promised = parse(str::from_utf8(&promised).unwrap());
        for (name, format) in &promised.state {
            let kept = now.state.get(name).is_some_and(|now| keeps_names(format, now));
            assert!(kept, "{name} in states was promised otherwise: add a field with a default, change none");
        }
        // Skip the feature levels that encode log entries by position; `entry/tests.rs` covers those.
        for (name, format) in promised.entry.iter().filter(|_| level > FIRST) {
            let kept = now.entry.get(name).is_some_and(|now| keeps_names(format, now));
            assert!(
                kept,
                "{name} in entries was promised otherwise: add a field with a default, change none"
            );
        }
    }
}
