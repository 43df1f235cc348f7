//! Tests that log entries and rejections keep the encoding of released versions. `form/promised/level-N.written` holds
//! an entry and its hash for each command of that level, and each rejection. These files never change.

use super::{Command, Entry, EntryForm, NAMED, named_bytes, positions::variant_of};
use crate::{
    Rejection,
    command::{
        AlertCommand, ClusterCommand, DiskCommand, Govern, GroupCommand, HostCommand, ImageCommand,
        MigrationCommand, NetworkCommand, PoolCommand, TemplateCommand, UnclaimedCommand, UserCommand,
        VmCommand, VolumeCommand,
    },
    fixture::Pool,
    rejection::{Field, ObjectKind},
    state::{HostState, MigrationPhase},
};
use serde::{Serialize, de::DeserializeOwned};
use serde_reflection::{Samples, Tracer, TracerConfig};
use std::collections::BTreeSet;
use types::{CpuProfile, VmId};

const LEVEL_4: &str = include_str!("../form/promised/level-4.written");
const LEVEL_5: &str = include_str!("../form/promised/level-5.written");
const LEVEL_6: &str = include_str!("../form/promised/level-6.written");
const LEVEL_7: &str = include_str!("../form/promised/level-7.written");

/// Parses each fixture line that starts with `kind` into a name, bytes, and the expected hash or reason code.
fn written(
    file: &'static str,
    kind: &'static str,
) -> impl Iterator<Item = (&'static str, Vec<u8>, &'static str)> {
    file.lines().map(|line| line.split(' ').collect::<Vec<_>>()).filter(move |line| line[0] == kind).map(
        |line| {
            let digits = |at: usize| u8::from_str_radix(&line[2][at..at + 2], 16).unwrap();
            (line[1], (0..line[2].len()).step_by(2).map(digits).collect(), line[3])
        },
    )
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn entries_of_level_4_are_read_and_written_as_hosts_of_that_level_do() {
    assert_eq!(written(LEVEL_4, "entry").count(), 107, "as many commands as there were");
    for (name, bytes, hash) in written(LEVEL_4, "entry") {
        let entry = Entry::decode(&bytes).unwrap_or_else(|error| panic!("{name}: {error}"));
        assert_eq!(entry.form, EntryForm::Positions);
        assert_eq!(hex(&entry.encode().unwrap()), hex(&bytes), "{name}");
        assert_eq!(hex(&entry.command_hash()), hash, "{name}: it is part of the state");
        let named = Entry { form: EntryForm::Names, ..entry.clone() };
        assert_eq!(Entry::decode(&named.encode().unwrap()), Ok(named.clone()), "{name}");
        for (one, other) in [(&entry, &named), (&named, &entry)] {
            assert!(one.repeats(&other.command_hash()), "{name}: a retry while the level rises");
        }
    }
}

#[test]
fn entries_of_levels_5_to_7_are_read_and_written_as_hosts_of_those_levels_do() {
    assert!(written(LEVEL_5, "entry").count() > written(LEVEL_4, "entry").count());
    assert!(written(LEVEL_6, "entry").count() > written(LEVEL_5, "entry").count());
    for (name, bytes, hash) in [LEVEL_5, LEVEL_6, LEVEL_7].into_iter().flat_map(|file| written(file, "entry"))
    {
        let entry = Entry::decode(&bytes).unwrap_or_else(|error| panic!("{name}: {error}"));
        assert_eq!(hex(&entry.encode().unwrap()), hex(&bytes), "{name}");
        assert_eq!(hex(&entry.command_hash()), hash, "{name}: it is part of the state");
    }
}

#[test]
fn refusals_are_sent_as_released_hosts_read_them() {
    for (name, bytes, reason) in
        [LEVEL_4, LEVEL_5, LEVEL_6, LEVEL_7].into_iter().flat_map(|file| written(file, "refusal"))
    {
        let refusal: Rejection =
            postcard::from_bytes(&bytes).unwrap_or_else(|error| panic!("{name}: {error}"));
        assert_eq!(postcard::to_vec(&refusal).unwrap(), bytes, "{name}");
        assert_eq!(refusal.reason_code(), reason, "{name}: programs rely on it");
    }
}

/// Checks that the enum values in `words` serialise as variant indices 0, 1, 2 and so on.
fn come_first<T: Serialize + std::fmt::Debug>(words: &[T]) {
    for (place, word) in (0_u8..).zip(words) {
        assert_eq!(postcard::to_vec(word).unwrap(), [place], "{word:?}");
    }
}

/// Pins the serialized positions of the enum values nested in rejections, because the recorded fixture has only one
/// value of each.
#[test]
fn words_of_refusals_stay_where_released_hosts_look_for_them() {
    come_first(&[
        Field::Vcpus,
        Field::Memory,
        Field::VolumeSize,
        Field::Cmdline,
        Field::Disks,
        Field::Replicas,
        Field::Operations,
        Field::Bandwidth,
        Field::Connections,
        Field::Address,
        Field::PublicKey,
        Field::Pem,
        Field::TokenTtl,
        Field::StartSequence,
        Field::ShortText,
        Field::Label,
        Field::Labels,
        Field::GroupVms,
        Field::GroupHosts,
        Field::CpuOvercommit,
        Field::ScrubInterval,
        Field::UnclaimedKeep,
        Field::Login,
        Field::TemplateSource,
        Field::SshKeys,
        Field::SeedText,
        Field::StopTimeout,
        Field::PasswordHash,
        Field::TotpSecret,
        Field::GroupDelay,
        Field::MemoryMax,
        Field::SilenceDuration,
        Field::BalanceInterval,
        Field::BalanceThreshold,
    ]);
    come_first(&[
        ObjectKind::Host,
        ObjectKind::Vm,
        ObjectKind::Volume,
        ObjectKind::Snapshot,
        ObjectKind::Image,
        ObjectKind::Task,
        ObjectKind::Migration,
        ObjectKind::Token,
        ObjectKind::Group,
        ObjectKind::User,
        ObjectKind::Pool,
        ObjectKind::Network,
        ObjectKind::Cluster,
        ObjectKind::Disk,
        ObjectKind::Template,
        ObjectKind::SshKey,
        ObjectKind::BackupTarget,
        ObjectKind::BackupPlan,
        ObjectKind::Repository,
        ObjectKind::Channel,
        ObjectKind::Silence,
        ObjectKind::Registry,
    ]);
    come_first(&[HostState::Joining, HostState::Up, HostState::Lost, HostState::Removed]);
    come_first(&[
        MigrationPhase::Queued,
        MigrationPhase::Intent,
        MigrationPhase::Prepared,
        MigrationPhase::Copying,
        MigrationPhase::Paused,
        MigrationPhase::Committed,
        MigrationPhase::Done,
        MigrationPhase::Aborted,
        MigrationPhase::Reclaimed,
    ]);
    come_first(&[CpuProfile::HostCommon, CpuProfile::Level2, CpuProfile::Level3, CpuProfile::Host]);
}

/// Returns one sample value of each variant of the command enum `T`.
fn samples<T: DeserializeOwned + Into<Command>>() -> impl Iterator<Item = Command> {
    let config = TracerConfig::default().is_human_readable(false);
    let traced =
        Tracer::new(config).trace_type::<T>(&Samples::new()).unwrap_or_else(|error| panic!("{error}"));
    traced.1.into_iter().map(Into::into)
}

/// Returns a command's stored variant name, such as `StopVm` for `Command::Vm(StopVm { .. })`.
fn name(command: &Command) -> String {
    let value = rmpv::decode::read_value(&mut named_bytes(command).unwrap().as_slice()).unwrap();
    let (_family, inner) = variant_of(&value).unwrap();
    variant_of(inner).unwrap().0.to_owned()
}

/// Returns one sample value of every Raft command.
fn all_commands() -> impl Iterator<Item = Command> {
    samples::<PoolCommand>()
        .chain(samples::<HostCommand>())
        .chain(samples::<ImageCommand>())
        .chain(samples::<VolumeCommand>())
        .chain(samples::<VmCommand>())
        .chain(samples::<MigrationCommand>())
        .chain(samples::<GroupCommand>())
        .chain(samples::<NetworkCommand>())
        .chain(samples::<UserCommand>())
        .chain(samples::<Govern>())
        .chain(samples::<ClusterCommand>())
        .chain(samples::<DiskCommand>())
        .chain(samples::<UnclaimedCommand>())
        .chain(samples::<TemplateCommand>())
        .chain(samples::<AlertCommand>())
        .chain(samples::<crate::command::ContainerCommand>())
        .chain(samples::<crate::command::BackupCommand>())
        .chain(samples::<crate::command::MetadataCommand>())
        .chain(samples::<crate::command::NotificationCommand>())
}

#[test]
fn a_command_that_the_previous_release_would_write_differently_needs_a_feature() {
    let known: BTreeSet<&str> = written(LEVEL_7, "entry").map(|(.., hash)| hash).collect();
    for command in all_commands() {
        let is_known = known.contains(hex(&command.hash()).as_str());
        assert_eq!(
            command.feature().is_none(),
            is_known,
            "{command:?}: name its feature in `Command::feature`"
        );
    }
}

#[test]
fn a_command_that_came_later_is_never_written_by_position() {
    let known: BTreeSet<&str> = written(LEVEL_4, "entry").map(|(name, ..)| name).collect();
    let mut seen = BTreeSet::new();
    for mut command in all_commands() {
        // The samples have scopes and options, which the positional form must refuse rather than drop.
        let sample = command.clone();
        match &mut command {
            Command::User(UserCommand::CreateUser { scope, .. })
            | Command::Govern(Govern::CreateAccessToken { scope, .. }) => scope.clear(),
            Command::User(UserCommand::SetUserRole { scope, .. }) => *scope = None,
            Command::Vm(VmCommand::StopVm { within_s, .. }) => *within_s = None,
            _ => {}
        }
        if sample != command {
            assert!(Entry { form: EntryForm::Positions, ..Pool::new(1).entry(sample) }.encode().is_err());
        }
        let name = name(&command);
        let is_old = known.contains(name.as_str());
        let entry = Entry { form: EntryForm::Positions, ..Pool::new(1).entry(command.clone()) };
        assert_eq!(entry.encode().is_ok(), is_old, "{name}");
        seen.insert(name);
    }
    assert!(known.iter().all(|name| seen.contains(*name)), "a command is gone that logs may have");
}

#[test]
fn an_entry_that_is_cut_off_or_says_more_than_is_known_is_an_error() {
    let vm = VmId(7);
    let entry = Entry { form: EntryForm::Names, ..Pool::new(1).entry(VmCommand::DeleteVm { vm }.into()) };
    let bytes = entry.encode().unwrap();
    assert_eq!(bytes[0], NAMED);
    for length in 0..bytes.len() {
        assert!(Entry::decode(&bytes[..length]).is_err(), "{length} of {} bytes", bytes.len());
    }
    let at = bytes.windows(2).position(|pair| pair == b"vm").unwrap();
    let mut other = bytes.clone();
    other[at..at + 2].copy_from_slice(b"wm");
    assert!(Entry::decode(&other).is_err());
    let later = [&[NAMED + 1], &bytes[1..]].concat();
    let told = std::error::Error::source(&Entry::decode(&later).unwrap_err()).map(ToString::to_string);
    assert!(told.is_some(), "{told:?}");
}
