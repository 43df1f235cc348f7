//! Round-trip tests for the named encoding of every type in the pool state and in log entries.
//!
//! The decoder accepts only strings and integers as map keys. Any other key type would fail only when a host restarts
//! from its Raft snapshot or a pool is recovered from a backup. These tests therefore write and read each type with all
//! of its parts populated.

use crate::{
    Command, PoolState,
    command::{
        AlertCommand, BackupCommand, CloneSource, ClusterCommand, Creation, DiskCommand, Govern,
        GroupCommand, HostCommand, ImageCommand, MemoryStep, MetadataCommand, MigrationCommand, MoveTarget,
        NetworkCommand, NewGateway, NewRange, NewSubnet, PoolCommand, RemoveMode, RestartCause, ScrubEnd,
        ServiceEnd, StopReason, TemplateCommand, TransferEnd, UnclaimedCommand, UpdateStep, Updates,
        UserCommand, VmCommand, VolumeCommand,
    },
    form::named,
    outcome::Outcome,
    spec::NetworkConfig,
    state::{
        AfterProvisioning, AlertKind, BackupSource, BackupTask, BackupWork, ClonedDisk, Copies,
        CopyCondition, Desired, DiskCloning, DiskMaintenance, EventKind, Granted, GroupRule, GroupStrength,
        GuestFiles, HaPolicy, Holder, HostMaintenance, HostState, Ipv6Mode, JobOrigin, Labelled, MemoryStage,
        MigrationCause, MigrationOutcome, MigrationPhase, MigrationPolicy, NbdPolicy, NetworkFault,
        NetworkLink, Product, RewriteKind, Role, Schedule, SeedUse, ServiceWanted, SetMember,
        SnapshotPurpose, SnapshotState, StartCause, StopMode, TargetChoice, TaskKind, TaskState, TokenState,
        TransferPurpose, VmSnapshotState, VolumeWork,
    },
};
use crate::{
    command::{ContainerCommand, FirewallCommand, NewExit, NewPrefix, NotificationCommand, PrivateCommand},
    state::{
        AbortProof, ChannelTransport, ContainerHealth, ContainerPhase, Handover, Impairment, MailSecurity,
        ProcessFault, Unfenced, VolumeHandover, WebhookFormat,
    },
};
use serde::{Serialize, de::DeserializeOwned};
use serde_reflection::{ContainerFormat, Format, FormatHolder as _, Registry, Samples, Tracer, TracerConfig};
use std::{
    any::type_name,
    net::{IpAddr, SocketAddr},
};
use types::{CpuLevel, CpuProfile, ListenAddress, MemoryPages, backup, container, pc};

/// Collects the serialisation formats of a set of types, and any values that fail to round-trip.
pub struct Shapes {
    tracer: Tracer,
    misread: Vec<String>,
}

/// Adds several types to a `Shapes`. Every enum must be listed explicitly, even a nested one, because the serde tracer
/// sees only one variant at a time. The registry reports any enum that is missing.
macro_rules! add {
    ($shapes:expr, $($name:ty),* $(,)?) => {
        $($shapes.add::<$name>();)*
    };
}

impl Shapes {
    fn new() -> Self {
        Self { tracer: Tracer::new(TracerConfig::default().is_human_readable(false)), misread: Vec::new() }
    }

    /// Records the serde format of `T`, and checks that sample values survive encoding and decoding. The first sample
    /// of each type has every option, list and map populated.
    fn add<T: Serialize + DeserializeOwned + PartialEq>(&mut self) {
        let samples = Samples::new();
        loop {
            let traced = self.tracer.trace_type_once::<T>(&samples);
            let (format, value) = traced.unwrap_or_else(|error| panic!("{}: {error}", type_name::<T>()));
            let cause = misread(&value);
            self.misread.extend(cause.map(|cause| format!("{}: {cause}", type_name::<T>())));
            let Format::TypeName(name) = format else { return };
            if self.tracer.check_incomplete_enum(&name).is_none() {
                return;
            }
        }
    }

    /// Returns the serde formats of all types that were traced.
    pub fn registry(self) -> Registry {
        self.tracer.registry().unwrap_or_else(|error| panic!("{error}"))
    }

    /// Returns a description of each type that can be written but not read back.
    fn round_trip_failures(mut self) -> Vec<String> {
        let mut wrong = std::mem::take(&mut self.misread);
        let registry = self.registry();
        for (name, container) in &registry {
            let visited = container.visit(&mut |format| {
                wrong.extend(problem(format, &registry).map(|problem| format!("{name} has {problem}")));
                Ok(())
            });
            visited.expect("a registry has no unknown types");
        }
        wrong
    }
}

/// Encodes and decodes a value, and returns what went wrong, or `None` if it came back unchanged.
fn misread<T: Serialize + DeserializeOwned + PartialEq>(value: &T) -> Option<String> {
    let mut bytes = Vec::new();
    if let Err(error) = named::append(&mut bytes, value) {
        return Some(error.to_string());
    }
    match named::read::<T>(&bytes) {
        Ok(again) => (again != *value).then(|| "it is read as another value".to_owned()),
        Err(cause) => Some(cause),
    }
}

/// Checks whether values of this serde format can be serialised but not always deserialised, and if so describes why.
fn problem(format: &Format, registry: &Registry) -> Option<&'static str> {
    match format {
        Format::Map { key, .. } if !is_key(key, registry) => {
            Some("a map whose keys are neither text nor numbers: write it as a list of pairs")
        }
        Format::Option(inner) if matches!(**inner, Format::Option(_) | Format::Unit) => {
            Some("an option of an option, whose inner one is lost when it is empty")
        }
        Format::U128 | Format::I128 => Some("a number of 128 bits, for which MessagePack has no type"),
        _ => None,
    }
}

fn is_key(key: &Format, registry: &Registry) -> bool {
    match key {
        Format::Str
        | Format::U8
        | Format::U16
        | Format::U32
        | Format::U64
        | Format::I8
        | Format::I16
        | Format::I32
        | Format::I64 => true,
        Format::TypeName(name) => match registry.get(name) {
            Some(ContainerFormat::NewTypeStruct(inner)) => is_key(inner, registry),
            _ => false,
        },
        _ => false,
    }
}

/// Returns the serialisation shapes of the types that both the pool state and log entries use.
fn shared() -> Shapes {
    let mut shapes = Shapes::new();
    add!(shapes, types::traffic::Direction, types::nic::Exemption, types::firewall::Peer);
    add!(
        shapes,
        AlertKind,
        ChannelTransport,
        MailSecurity,
        WebhookFormat,
        ClonedDisk,
        CpuLevel,
        CpuProfile,
        Product,
        AfterProvisioning,
        Desired,
        DiskCloning,
        DiskMaintenance,
        EventKind,
        Granted,
        NbdPolicy,
        GroupRule,
        GroupStrength,
        GuestFiles,
        HaPolicy,
        Holder,
        HostMaintenance,
        HostState,
        Impairment,
        ProcessFault,
        Unfenced,
        ListenAddress,
        TransferPurpose,
        MigrationOutcome,
        MigrationPhase,
        MigrationPolicy,
        MigrationCause,
        NetworkLink,
        Outcome,
        Role,
        SeedUse,
        MemoryStage,
        ServiceWanted,
        SnapshotState,
        StartCause,
        StopMode,
        AbortProof,
        Handover,
        VolumeHandover,
        TargetChoice,
        TaskKind,
        TaskState,
        TokenState,
        VmSnapshotState,
        VolumeWork,
        RewriteKind,
        Copies,
        CopyCondition,
        SocketAddr,
        IpAddr,
        Ipv6Mode,
        NetworkFault,
        MemoryPages,
        pc::BootDevice,
        pc::DiskModel,
        pc::CpuModel,
        pc::DiskProfile,
        pc::DisplayProtocol,
        pc::Firmware,
        pc::GuestOs,
        pc::NicModel,
        BackupSource,
        SetMember,
        BackupTask,
        BackupWork,
        JobOrigin,
        Schedule,
        SnapshotPurpose,
        backup::BackupContent,
        backup::Location,
        ContainerHealth,
        ContainerPhase,
        container::ContainerKind,
        container::RestartPolicy,
    );
    shapes
}

/// Returns all traced types of the serialised pool state.
pub fn of_states() -> Shapes {
    let mut shapes = shared();
    add!(shapes, crate::state::Exit, crate::state::EventCause, PoolState);
    shapes
}

/// Returns the traced serde layouts of all types that occur in Raft log entries.
pub fn of_entries() -> Shapes {
    let mut shapes = shared();
    add!(
        shapes,
        FirewallCommand,
        NewExit,
        NewPrefix,
        PrivateCommand,
        Command,
        MetadataCommand,
        Creation,
        Labelled,
        BackupCommand,
        ContainerCommand,
        PoolCommand,
        HostCommand,
        ImageCommand,
        VolumeCommand,
        VmCommand,
        MigrationCommand,
        GroupCommand,
        NetworkCommand,
        UserCommand,
        Govern,
        ClusterCommand,
        DiskCommand,
        UnclaimedCommand,
        TemplateCommand,
        AlertCommand,
        NotificationCommand,
        UpdateStep,
        Updates,
        RemoveMode,
        StopReason,
        RestartCause,
        MemoryStep,
        CloneSource,
        NetworkConfig,
        TransferEnd,
        ServiceEnd,
        MoveTarget,
        ScrubEnd,
        NewSubnet,
        NewRange,
        NewGateway,
    );
    shapes
}

#[test]
fn whatever_is_written_of_states_and_entries_is_read_again() {
    for (what, shapes) in [("states", of_states()), ("entries", of_entries())] {
        let wrong = shapes.round_trip_failures();
        assert!(wrong.is_empty(), "{what}: {wrong:#?}");
    }
}

#[test]
fn types_that_are_written_and_not_read_are_found() {
    use serde::Deserialize;
    use std::collections::BTreeMap;

    fn wrong<T: Serialize + DeserializeOwned + PartialEq>() -> String {
        let mut shapes = Shapes::new();
        shapes.add::<T>();
        shapes.round_trip_failures().join("; ")
    }

    #[derive(PartialEq, Serialize, Deserialize)]
    struct Good {
        by_number: BTreeMap<types::HostId, Option<String>>,
    }
    #[derive(PartialEq, Serialize, Deserialize)]
    struct ByAddress {
        places: BTreeMap<types::MacAddress, u8>,
    }
    #[derive(PartialEq, Serialize, Deserialize)]
    struct Forgotten {
        #[serde(skip_serializing)]
        name: String,
    }
    #[derive(PartialEq, Serialize, Deserialize)]
    struct Nested {
        limit: Option<Option<u64>>,
    }
    assert_eq!(wrong::<Good>(), "");
    let by_address = wrong::<ByAddress>();
    assert!(by_address.contains("ByAddress has a map"), "{by_address}");
    assert!(wrong::<Forgotten>().contains("missing field"), "{}", wrong::<Forgotten>());
    assert!(wrong::<Nested>().contains("an option of an option"), "{}", wrong::<Nested>());
}
