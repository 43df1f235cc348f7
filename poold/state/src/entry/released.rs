//! Translation of commands to and from the encoding of feature level 4 (release 0.1).
//!
//! The encoding is described by a frozen file (`form/promised/level-4.json`). This module maps the differences from the
//! current types: level 4 had most commands at the top level instead of in families, and a new VM's settings next to
//! its name instead of in `spec`.

use super::{
    named_bytes,
    positions::{ContainerFormat, Format, PositionalReader, PositionalValue, Registry, variant_of},
};
use crate::{command::Command, form::named};
use rmpv::Value;
use serde::{
    Deserialize, Serialize, Serializer,
    de::{DeserializeSeed, Deserializer, Error as _},
};
use std::sync::LazyLock;

/// The commands that were top-level `Command` variants at feature level 4, grouped by their current command family.
const MOVED: [(&str, &[&str]); 9] = [
    (
        "Pool",
        &[
            "InitPool",
            "CreateToken",
            "RevokeToken",
            "SetBrake",
            "HaResume",
            "HaDisarm",
            "HaArm",
            "StartBalance",
            "CancelTask",
            "ExpireTask",
            "FinishTask",
        ],
    ),
    (
        "Host",
        &[
            "JoinHost",
            "UpdateHost",
            "HostLost",
            "HostReturned",
            "RemoveHost",
            "RetireHost",
            "SetHostStore",
            "SetHostCpu",
            "SetHostHugeMemory",
            "SetHostCpus",
            "SetHostLabels",
            "CordonHost",
            "UncordonHost",
            "DrainHost",
            "RestoreHost",
            "ConfirmDead",
        ],
    ),
    ("Image", &["CreateImage", "AddImageHolder", "DeleteImage"]),
    ("Volume", &["CreateVolume", "DeleteVolume", "RecordVolumeStart", "RemoveFromIsr", "AddToIsr"]),
    (
        "Vm",
        &[
            "CreateVm",
            "CloneVm",
            "StepVmClone",
            "DeleteVm",
            "StartVm",
            "StopVm",
            "RebootVm",
            "PauseVm",
            "ResumeVm",
            "VmRunning",
            "VmStopped",
            "VmFailed",
            "RestartVm",
            "RecoverVm",
        ],
    ),
    (
        "Migration",
        &[
            "StartMigration",
            "MigrationSourceReady",
            "MigrationPrepared",
            "MigrationCopying",
            "MigrationPaused",
            "MigrationCommit",
            "MigrationReclaim",
            "MigrationAbort",
            "MigrationDone",
            "BeginMigration",
            "CancelMigration",
            "MoveVm",
        ],
    ),
    ("Group", &["CreateGroup", "ChangeGroup", "DeleteGroup"]),
    ("Network", &["CreateNetwork", "DeleteNetwork"]),
    ("User", &["CreateUser", "SetUserRole", "RotateUser", "DeleteUser"]),
];

/// Name of the only command whose payload layout has changed since feature level 4.
const CREATE_VM: &str = "CreateVm";

/// Converts a `CreateVm` payload to the level 4 layout: all settings, including defaults, next to the name, and NICs as
/// plain network IDs.
fn without_spec(create: &Value) -> Option<Value> {
    let [name, (_, spec)] = create.as_map()?.as_slice() else { return None };
    let network = |nic: &Value| nic.as_map()?.first().map(|(_, network)| network.clone());
    let mut fields = vec![name.clone()];
    for (key, value) in spec.as_map()? {
        fields.push(match key.as_str()? {
            "nics" => {
                ("nets".into(), Value::Array(value.as_array()?.iter().map(network).collect::<Option<_>>()?))
            }
            _ => (key.clone(), value.clone()),
        });
    }
    for (key, default) in [("cluster", Value::Nil), ("pages", "Small".into())] {
        if !fields.iter().any(|(name, _)| name.as_str() == Some(key)) {
            fields.push((key.into(), default));
        }
    }
    Some(Value::Map(fields))
}

/// Converts a level 4 `CreateVm` payload to the current layout.
fn with_spec(create: &Value) -> Option<Value> {
    let [name, settings @ ..] = create.as_map()?.as_slice() else { return None };
    let nic = |network: &Value| Value::Map(vec![("network".into(), network.clone())]);
    let mut spec = Vec::new();
    for (key, value) in settings {
        spec.push(match key.as_str()? {
            "nets" => ("nics".into(), Value::Array(value.as_array()?.iter().map(nic).collect())),
            _ => (key.clone(), value.clone()),
        });
    }
    Some(Value::Map(vec![name.clone(), ("spec".into(), Value::Map(spec))]))
}

/// The schema of Raft log entries at feature level 4.
static LEVEL_4: LazyLock<CommandSchema> = LazyLock::new(|| {
    #[derive(Deserialize)]
    struct Promise {
        entry: Registry,
    }
    let text = include_str!("../form/promised/level-4.json");
    let promise: Promise = serde_json::from_str(text).expect("a test reads this file, too");
    CommandSchema { registry: promise.entry, command: Format::TypeName("Command".to_owned()) }
});

struct CommandSchema {
    registry: Registry,
    command: Format,
}

impl CommandSchema {
    /// Returns whether the named command was a direct variant of `Command` at feature level 4.
    fn was_top_level(&self, name: &str) -> bool {
        match self.registry.get("Command") {
            Some(ContainerFormat::Enum(variants)) => variants.values().any(|variant| variant.name == name),
            _ => false,
        }
    }
}

/// A command in the layout of feature level 4, ready to be serialised for hosts at that level.
pub struct Level4Command(Value);

impl Level4Command {
    /// # Errors
    /// Fails if the command can't be converted to the level 4 layout. Commands and fields added after level 4 fail
    /// during serialisation.
    pub fn of(command: &Command) -> Result<Self, String> {
        let bytes = named_bytes(command)?;
        let value = rmpv::decode::read_value(&mut bytes.as_slice()).map_err(|error| error.to_string())?;
        // A serialised command is the map `{family: variant}`, where `variant` is either a name or `{name: content}`.
        let Value::Map(family) = &value else { return Err("a command without a family".to_owned()) };
        let [(_, inner)] = family.as_slice() else { return Err("a command without a family".to_owned()) };
        let (name, content) = variant_of(inner).ok_or("a family without a command")?;
        let moved = match name {
            CREATE_VM => {
                let content = without_spec(content).ok_or("a new VM without settings")?;
                Some(Value::Map(vec![(name.into(), content)]))
            }
            name => LEVEL_4.was_top_level(name).then(|| inner.clone()),
        };
        Ok(Self(moved.unwrap_or(value)))
    }
}

impl Serialize for Level4Command {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let CommandSchema { registry, command: format } = &*LEVEL_4;
        PositionalValue { registry, format, value: &self.0 }.serialize(serializer)
    }
}

/// Deserialises a command that was written in the layout of feature level 4.
pub struct CommandReader;

impl<'de> DeserializeSeed<'de> for CommandReader {
    type Value = Command;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Command, D::Error> {
        let CommandSchema { registry, command: format } = &*LEVEL_4;
        let value = PositionalReader { registry, format }.deserialize(deserializer)?;
        let (name, content) =
            variant_of(&value).ok_or_else(|| D::Error::custom("a command without a name"))?;
        let family = MOVED.iter().find(|(_, commands)| commands.contains(&name));
        let command = match name {
            CREATE_VM => {
                let content =
                    with_spec(content).ok_or_else(|| D::Error::custom("a new VM without settings"))?;
                Value::Map(vec![(name.into(), content)])
            }
            _ => value.clone(),
        };
        let value = match family {
            Some((family, _)) => Value::Map(vec![(Value::from(*family), command)]),
            None => command,
        };
        let mut bytes = Vec::new();
        rmpv::encode::write_value(&mut bytes, &value).map_err(D::Error::custom)?;
        named::read(&bytes).map_err(D::Error::custom)
    }
}
