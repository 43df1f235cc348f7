//! The stable reason code, class, object and remedy of each rejection.

use super::{Field, ObjectKind, Rejection};
use crate::common::phases::HostState;
use crate::plural::counted;
use types::units::name;

/// The category of a rejection, which determines its gRPC status code and exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RejectionClass {
    /// An object that the request names does not exist.
    NotFound,
    /// The request is valid, but the pool's current state does not allow it.
    Precondition,
    /// The request itself is invalid.
    Invalid,
    /// The requester is not authorised.
    Denied,
    /// The request conflicts with a concurrent change, or is a stale duplicate.
    Conflict,
}

impl Rejection {
    /// Returns the stable upper-case reason code.
    #[must_use]
    pub fn reason_code(&self) -> &'static str {
        match self {
            Self::Volume(inner) => inner.reason_code(),
            Self::Govern(inner) => inner.reason_code(),
            Self::Cluster(inner) => inner.reason_code(),
            Self::Memory(inner) => inner.reason_code(),
            Self::Pc(inner) => inner.reason_code(),
            Self::Backup(inner) => inner.reason_code(),
            Self::Metadata(inner) => inner.reason_code(),
            Self::Container(inner) => inner.reason_code(),
            Self::Vm(inner) => inner.reason_code(),
            Self::Disk(inner) => inner.reason_code(),
            Self::Copy(inner) => inner.reason_code(),
            Self::Template(inner) => inner.reason_code(),
            Self::Placement(inner) => inner.reason_code(),
            Self::PoolNotInitialised => "POOL_NOT_INITIALISED",
            Self::PoolAlreadyInitialised => "POOL_ALREADY_INITIALISED",
            Self::BadTiming(_) => "BAD_TIMING",
            Self::RequestIdReused { .. } => "REQUEST_ID_REUSED",
            Self::NotFound { kind, .. } => not_found_code(*kind),
            Self::Ambiguous { .. } => "AMBIGUOUS_REFERENCE",
            Self::BadName { .. } => "BAD_NAME",
            Self::NameTaken { .. } => "NAME_TAKEN",
            Self::AddressTaken { .. } => "ADDRESS_TAKEN",
            Self::OutOfRange { .. } => "OUT_OF_RANGE",
            Self::NotAligned { .. } => "NOT_ALIGNED",
            Self::TooMany { .. } => "TOO_MANY_OBJECTS",
            Self::TokenUnknown => "TOKEN_UNKNOWN",
            Self::TokenExpired => "TOKEN_EXPIRED",
            Self::TokenUsed { .. } => "TOKEN_USED",
            Self::TokenRevoked => "TOKEN_REVOKED",
            Self::FeatureLevelTooLow { .. } => "FEATURE_LEVEL_TOO_LOW",
            Self::HostRemoved { .. } => "HOST_REMOVED",
            Self::HostNotUp { .. } => "HOST_NOT_UP",
            Self::HostNotLost { .. } => "HOST_NOT_LOST",
            Self::HostHasVms { .. } => "HOST_HAS_VMS",
            Self::LastInSyncReplica { .. } => "LAST_IN_SYNC_REPLICA",
            Self::LastImageHolder { .. } => "LAST_IMAGE_HOLDER",
            Self::LastHost { .. } => "LAST_HOST",
            Self::ImageInUse { .. } => "IMAGE_IN_USE",
            Self::ImageWithoutHolder { .. } => "IMAGE_WITHOUT_HOLDER",
            Self::NotEnoughHosts { .. } => "NOT_ENOUGH_HOSTS",
            Self::VolumeInUse { .. } => "VOLUME_IN_USE",
            Self::DuplicateDisk { .. } => "DUPLICATE_DISK",
            Self::Network(rejection) => rejection.reason_code(),
            _ => self.runtime_reason_code(),
        }
    }

    /// Returns the reason codes of rejections concerning in-sync sets, running VMs and tasks.
    fn runtime_reason_code(&self) -> &'static str {
        match self {
            Self::StaleVolume { .. } => "STALE_VOLUME",
            Self::StartAlreadyRecorded { .. } => "START_ALREADY_RECORDED",
            Self::IsrWouldBeEmpty { .. } => "ISR_WOULD_BE_EMPTY",
            Self::NotInIsr { .. } => "NOT_IN_ISR",
            Self::NotAReplica { .. } => "NOT_A_REPLICA",
            Self::StaleIncarnation { .. } => "STALE_INCARNATION",
            Self::VmAlreadyPlaced { .. } => "VM_ALREADY_PLACED",
            Self::VmNotStopped { .. } => "VM_NOT_STOPPED",
            Self::VmIsStopped { .. } => "VM_IS_STOPPED",
            Self::VmIsStopping { .. } => "VM_IS_STOPPING",
            Self::VmNotRunning { .. } => "VM_NOT_RUNNING",
            Self::VmNotPaused { .. } => "VM_NOT_PAUSED",
            Self::VmIsMigrating { .. } => "VM_IS_MIGRATING",
            Self::VmWithoutKernel { .. } => "VM_WITHOUT_KERNEL",
            Self::StaleEpoch { .. } => "STALE_EPOCH",
            Self::MayStillRun { .. } => "MAY_STILL_RUN",
            Self::NotHighlyAvailable { .. } => "NOT_HIGHLY_AVAILABLE",
            Self::RecoveryOnHold => "HA_BRAKED",
            Self::NotEnoughMemory { .. } => "NOT_ENOUGH_MEMORY",
            Self::NoHostFits { .. } => "NO_HOST_FITS",
            Self::TargetIsSource { .. } => "TARGET_IS_SOURCE",
            Self::CpuMismatch { .. } => "CPU_MISMATCH",
            Self::CpuLacks { .. } => "CPU_LACKS_FEATURES",
            Self::TscMismatch { .. } => "TSC_MISMATCH",
            Self::MachineMismatch { .. } => "MACHINE_MISMATCH",
            Self::WrongPhase { .. } => "WRONG_PHASE",
            Self::MigrationEnded { .. } => "MIGRATION_ENDED",
            Self::AlreadyCommitted { .. } => "ALREADY_COMMITTED",
            Self::LastSequenceMismatch { .. } => "LAST_SEQUENCE_MISMATCH",
            Self::TaskEnded { .. } => "TASK_ENDED",
            Self::TaskNotCancellable { .. } => "TASK_NOT_CANCELLABLE",
            Self::TaskNotExpired { .. } => "TASK_NOT_EXPIRED",
            Self::Disarmed => "HA_DISARMED",
            Self::HostOutOfService { .. } => "HOST_OUT_OF_SERVICE",
            Self::GroupForbids { .. } => "GROUP_FORBIDS",
            Self::HostMigrationLimit { .. } => "TOO_MANY_MOVES",
            Self::PoolMigrationLimit { .. } => "POOL_TOO_MANY_MOVES",
            Self::MigrationQueueFull { .. } => "MIGRATION_QUEUE_FULL",
            Self::MayHaveArrived { .. } => "MAY_HAVE_ARRIVED",
            Self::MigrationNotNeeded { .. } => "MOVE_NOT_WANTED",
            Self::TaskNotFinished { .. } => "TASK_NOT_FINISHED",
            Self::LastAdmin { .. } => "LAST_ADMIN",
            _ => "REJECTED",
        }
    }

    /// Returns the rejection's broad category, such as `NotFound` or `Invalid`.
    #[must_use]
    pub fn class(&self) -> RejectionClass {
        match self {
            Self::Govern(inner) => inner.class(),
            Self::Cluster(inner) => inner.class(),
            Self::Memory(inner) => inner.class(),
            Self::Pc(inner) => inner.class(),
            Self::Backup(inner) => inner.class(),
            Self::Metadata(inner) => inner.class(),
            Self::Container(inner) => inner.class(),
            Self::Vm(inner) => inner.class(),
            Self::Disk(inner) => inner.class(),
            Self::Copy(inner) => inner.class(),
            Self::Template(inner) => inner.class(),
            Self::Placement(inner) => inner.class(),
            Self::NotFound { .. } => RejectionClass::NotFound,
            Self::Network(rejection) => rejection.class(),
            Self::BadTiming(_)
            | Self::Ambiguous { .. }
            | Self::BadName { .. }
            | Self::OutOfRange { .. }
            | Self::NotAligned { .. }
            | Self::DuplicateDisk { .. }
            | Self::LastSequenceMismatch { .. } => RejectionClass::Invalid,
            Self::TokenUnknown
            | Self::TokenExpired
            | Self::TokenUsed { .. }
            | Self::TokenRevoked
            | Self::HostRemoved { .. } => RejectionClass::Denied,
            Self::RequestIdReused { .. }
            | Self::NameTaken { .. }
            | Self::AddressTaken { .. }
            | Self::StaleVolume { .. }
            | Self::StartAlreadyRecorded { .. }
            | Self::StaleIncarnation { .. }
            | Self::StaleEpoch { .. } => RejectionClass::Conflict,
            _ => RejectionClass::Precondition,
        }
    }

    /// Returns the object that the rejection concerns, such as `vm web1`; empty if it concerns the whole pool.
    #[must_use]
    pub fn object(&self) -> String {
        match self {
            Self::Volume(inner) => inner.object(),
            Self::Govern(inner) => inner.object(),
            Self::Cluster(inner) => inner.object(),
            Self::Memory(inner) => inner.object(),
            Self::Pc(inner) => inner.object(),
            Self::Backup(inner) => inner.object(),
            Self::Metadata(inner) => inner.object(),
            Self::Container(inner) => inner.object(),
            Self::Vm(inner) => inner.object(),
            Self::Disk(inner) => inner.object(),
            Self::Copy(inner) => inner.object(),
            Self::Template(inner) => inner.object(),
            Self::Placement(inner) => inner.object(),
            Self::NotFound { kind, text } | Self::Ambiguous { kind, text, .. } => format!("{kind} {text}"),
            Self::NameTaken { kind, name } => format!("{kind} {name}"),
            Self::Network(rejection) => rejection.object(),
            Self::RequestIdReused { request_id } => format!("request {request_id}"),
            Self::AddressTaken { host, .. }
            | Self::TokenUsed { host }
            | Self::HostRemoved { host }
            | Self::HostNotUp { host, .. }
            | Self::HostNotLost { host, .. }
            | Self::HostHasVms { host, .. }
            | Self::LastInSyncReplica { host, .. }
            | Self::LastImageHolder { host, .. }
            | Self::LastHost { host }
            | Self::StaleIncarnation { host }
            | Self::HostOutOfService { host, .. }
            | Self::HostMigrationLimit { host, .. }
            | Self::NotEnoughMemory { host, .. } => format!("host {host}"),
            Self::LastAdmin { user } => format!("user {user}"),
            Self::CpuMismatch { target, .. }
            | Self::TscMismatch { target, .. }
            | Self::MachineMismatch { target, .. } => format!("host {target}"),
            Self::CpuLacks { host, .. } => format!("host {host}"),
            Self::ImageInUse { image, .. } | Self::ImageWithoutHolder { image } => format!("image {image}"),
            Self::VolumeInUse { volume, .. }
            | Self::DuplicateDisk { volume }
            | Self::StaleVolume { volume, .. }
            | Self::StartAlreadyRecorded { volume, .. }
            | Self::IsrWouldBeEmpty { volume }
            | Self::NotInIsr { volume, .. }
            | Self::NotAReplica { volume, .. } => format!("volume {volume}"),
            Self::VmAlreadyPlaced { vm }
            | Self::VmNotStopped { vm }
            | Self::VmIsStopped { vm }
            | Self::VmIsStopping { vm }
            | Self::VmNotRunning { vm }
            | Self::VmNotPaused { vm }
            | Self::VmIsMigrating { vm, .. }
            | Self::VmWithoutKernel { vm }
            | Self::StaleEpoch { vm, .. }
            | Self::MayStillRun { vm, .. }
            | Self::NotHighlyAvailable { vm }
            | Self::NoHostFits { vm, .. }
            | Self::GroupForbids { vm, .. }
            | Self::MigrationNotNeeded { vm }
            | Self::MayHaveArrived { vm, .. }
            | Self::TargetIsSource { vm, .. } => format!("vm {vm}"),
            Self::WrongPhase { migration, .. }
            | Self::MigrationEnded { migration }
            | Self::AlreadyCommitted { migration }
            | Self::LastSequenceMismatch { migration, .. } => format!("migration {migration}"),
            Self::TaskEnded { task }
            | Self::TaskNotCancellable { task }
            | Self::TaskNotFinished { task }
            | Self::TaskNotExpired { task } => {
                format!("task {task}")
            }
            Self::PoolNotInitialised
            | Self::PoolAlreadyInitialised
            | Self::BadTiming(_)
            | Self::BadName { .. }
            | Self::OutOfRange { .. }
            | Self::NotAligned { .. }
            | Self::TooMany { .. }
            | Self::TokenUnknown
            | Self::TokenExpired
            | Self::TokenRevoked
            | Self::FeatureLevelTooLow { .. }
            | Self::NotEnoughHosts { .. }
            | Self::Disarmed
            | Self::PoolMigrationLimit { .. }
            | Self::MigrationQueueFull { .. }
            | Self::RecoveryOnHold => String::new(),
        }
    }

    /// Returns what the operator can do about the rejection, as one sentence or a command.
    #[must_use]
    pub fn remedy(&self) -> String {
        match self {
            Self::Volume(inner) => inner.remedy(),
            Self::Govern(inner) => inner.remedy(),
            Self::Cluster(inner) => inner.remedy(),
            Self::Memory(inner) => inner.remedy(),
            Self::Pc(inner) => inner.remedy(),
            Self::Backup(inner) => inner.remedy(),
            Self::Metadata(inner) => inner.remedy(),
            Self::Container(inner) => inner.remedy(),
            Self::Vm(inner) => inner.remedy(),
            Self::Disk(inner) => inner.remedy(),
            Self::Copy(inner) => inner.remedy(),
            Self::Template(inner) => inner.remedy(),
            Self::Placement(inner) => inner.remedy(),
            Self::PoolNotInitialised => "create the pool with `poold init`".into(),
            Self::PoolAlreadyInitialised => "to add this host to a pool, use `poold join`".into(),
            Self::BadTiming(_) => "choose timings that are consistent with each other".into(),
            Self::RequestIdReused { .. } => "use a new request id for a new change".into(),
            Self::NotFound { kind, .. } => list_remedy(*kind),
            Self::Ambiguous { .. } => "use the full name or the ID".into(),
            Self::BadName { name } => name_remedy(name),
            Self::NameTaken { kind: ObjectKind::Host, name } => {
                format!(
                    "choose another name; if that host no longer exists, remove it with `poolctl host forget {name}`"
                )
            }
            Self::NameTaken { kind: ObjectKind::Volume, name } => format!(
                "choose another name, or free this one with `poolctl volume set {name} --name NEW` or `poolctl volume delete {name}`"
            ),
            Self::NameTaken { .. } => "choose another name".into(),
            Self::AddressTaken { host, .. } => {
                format!(
                    "choose another address; if that host no longer exists, remove it with `poolctl host forget {host}`"
                )
            }
            Self::OutOfRange { field, value, min, max } => range_remedy(*field, *value, (*min, *max)),
            Self::NotAligned { value, .. } if *value < types::limits::BLOCK_BYTES as u64 => {
                format!("add a unit, for example {value}GiB: a number alone means bytes")
            }
            Self::NotAligned { .. } => "choose a multiple of 4 KiB".into(),
            Self::TooMany { .. } => "delete objects that are no longer needed".into(),
            Self::TokenUnknown | Self::TokenExpired | Self::TokenUsed { .. } | Self::TokenRevoked => {
                "create a new token with `poolctl host token create`".into()
            }
            Self::FeatureLevelTooLow { .. } => "install the version of poold that the other hosts run".into(),
            Self::HostRemoved { .. } => "delete its data directory and join it again as a new host".into(),
            Self::HostNotUp { host, state: HostState::Lost } => {
                format!(
                    "choose another host, or start it again; if it no longer exists, remove it with `poolctl host forget {host}`"
                )
            }
            Self::HostNotUp { host, .. } => format!("see `poolctl host show {host}`, or choose another host"),
            Self::HostNotLost { host, .. } => format!("see `poolctl host show {host}`"),
            Self::HostHasVms { host, .. } => {
                format!("migrate them first: `poolctl host drain {host}`")
            }
            Self::LastInSyncReplica { volume, .. } => {
                format!(
                    "wait until another replica is in sync (`poolctl volume show {volume}`), or delete the volume"
                )
            }
            Self::LastImageHolder { image, .. } => {
                format!(
                    "wait until another host has copied the image, or delete it: `poolctl image delete {image}`"
                )
            }
            Self::LastHost { .. } => {
                "to delete the pool, stop poold on the host and delete its data directory".into()
            }
            Self::ImageInUse { vm, .. } => format!("delete the VM first: `poolctl vm delete {vm}`"),
            Self::ImageWithoutHolder { .. } => "import the image again".into(),
            Self::NotEnoughHosts { up, .. } => {
                format!("choose at most {}, or add hosts", counted(*up, "replica"))
            }
            Self::VolumeInUse { vm, volume } => {
                format!("remove it from that VM first: `poolctl vm set {vm} --remove-disk {volume}`")
            }
            Self::DuplicateDisk { .. } => "name each volume once, and none that the VM has already".into(),
            Self::Network(rejection) => rejection.remedy(),
            _ => self.runtime_remedy(),
        }
    }

    /// Returns the remedies for rejections concerning in-sync sets, running VMs and tasks.
    fn runtime_remedy(&self) -> String {
        match self {
            Self::VmAlreadyPlaced { vm } => format!("see `poolctl vm show {vm}`"),
            Self::VmNotStopped { vm } => {
                format!("stop it first: `poolctl vm stop {vm}`")
            }
            Self::VmIsStopped { vm } => format!("start it with `poolctl vm start {vm}`"),
            Self::VmIsStopping { vm } => {
                format!("wait until it has stopped, or power it off with `poolctl vm stop {vm} --force`")
            }
            Self::VmNotRunning { vm } => format!("see `poolctl vm show {vm}`"),
            Self::VmNotPaused { vm } => format!("see `poolctl vm show {vm}`"),
            Self::VmIsMigrating { migration, .. } => {
                format!("wait for the migration, or cancel it with `poolctl migration cancel {migration}`")
            }
            Self::VmWithoutKernel { .. } => "create the VM with --disk or --kernel".into(),
            Self::MayStillRun { host, .. } => {
                format!("make sure that host {host} is off, then run `poolctl host confirm-dead {host}`")
            }
            Self::NotHighlyAvailable { vm } => format!("start it with `poolctl vm start {vm}`"),
            Self::RecoveryOnHold => "check the hosts, then run `poolctl ha resume`".into(),
            Self::Disarmed => "enable it with `poolctl ha arm`".into(),
            Self::HostOutOfService { host, .. } => {
                format!("choose another host, or return this one to service: `poolctl host restore {host}`")
            }
            Self::GroupForbids { group, .. } => {
                format!("choose another host, or change the group (`poolctl group show {group}`)")
            }
            Self::HostMigrationLimit { .. }
            | Self::PoolMigrationLimit { .. }
            | Self::MigrationQueueFull { .. } => {
                "wait until a migration has ended: `poolctl migration list`".into()
            }
            Self::LastAdmin { .. } => {
                "make another user an admin first: `poolctl user role NAME admin`".into()
            }
            Self::NotEnoughMemory { .. } | Self::NoHostFits { .. } => {
                "stop or migrate other VMs, or add a host; `poolctl host list -o wide` shows free memory"
                    .into()
            }
            Self::TargetIsSource { .. } => "choose another host, or let the pool choose".into(),
            Self::CpuMismatch { .. } => "choose a host with the same CPU".into(),
            Self::CpuLacks { vm, .. } => format!(
                "choose another host, or run `poolctl pool set cpu-profile=host-common` and then `poolctl vm reboot {vm}`"
            ),
            Self::TscMismatch { .. } => "choose a host whose TSC has the same rate or can be scaled".into(),
            Self::MachineMismatch { .. } => "upgrade poold on the older of the two hosts".into(),
            Self::WrongPhase { migration, .. }
            | Self::MigrationEnded { migration }
            | Self::LastSequenceMismatch { migration, .. } => {
                format!("see `poolctl migration show {migration}`")
            }
            Self::AlreadyCommitted { .. } => {
                "wait until the migration is done, then migrate the VM back".into()
            }
            Self::TaskEnded { task } | Self::TaskNotExpired { task } => {
                format!("see `poolctl task show {task}`")
            }
            Self::TaskNotCancellable { .. } => "wait until the VM has stopped, then start it again".into(),
            _ => "the state has changed meanwhile; check it and try again".into(),
        }
    }
}

fn not_found_code(kind: ObjectKind) -> &'static str {
    match kind {
        ObjectKind::Host => "HOST_NOT_FOUND",
        ObjectKind::Vm => "VM_NOT_FOUND",
        ObjectKind::Volume => "VOLUME_NOT_FOUND",
        ObjectKind::Snapshot => "SNAPSHOT_NOT_FOUND",
        ObjectKind::Image => "IMAGE_NOT_FOUND",
        ObjectKind::Task => "TASK_NOT_FOUND",
        ObjectKind::Migration => "MIGRATION_NOT_FOUND",
        ObjectKind::Token => "TOKEN_NOT_FOUND",
        ObjectKind::Group => "GROUP_NOT_FOUND",
        ObjectKind::Network => "NETWORK_NOT_FOUND",
        ObjectKind::Cluster => "CLUSTER_NOT_FOUND",
        ObjectKind::Registry => "REGISTRY_NOT_FOUND",
        ObjectKind::Firewall => "FIREWALL_NOT_FOUND",
        ObjectKind::Channel => "CHANNEL_NOT_FOUND",
        ObjectKind::Silence => "SILENCE_NOT_FOUND",
        ObjectKind::Disk => "DISK_NOT_FOUND",
        ObjectKind::SshKey => "SSH_KEY_NOT_FOUND",
        ObjectKind::Template => "TEMPLATE_NOT_FOUND",
        ObjectKind::BackupTarget => "BACKUP_TARGET_NOT_FOUND",
        ObjectKind::BackupPlan => "BACKUP_PLAN_NOT_FOUND",
        ObjectKind::Repository => "BACKUP_NOT_FOUND",
        ObjectKind::User => "USER_NOT_FOUND",
        ObjectKind::Pool => "POOL_NOT_FOUND",
    }
}

fn name_remedy(text: &str) -> String {
    let cause = name::check(text).err().map(|error| format!("{error}; ")).unwrap_or_default();
    let example = name::suggest_valid(text).map(|name| format!("; for example `{name}`")).unwrap_or_default();
    format!("{cause}{}{example}", name::RULE)
}

/// Sizes below this many bytes were probably meant as MiB or GiB (such as 512 or 4096) and written without a unit.
const UNITLESS_END: u64 = 64 << 10;

fn range_remedy(field: Field, value: u64, (min, max): (u64, u64)) -> String {
    let range = format!("choose a value from {} to {}", field.show(min), field.show(max));
    if field.is_bytes() && value < min.min(UNITLESS_END) {
        format!("{range}; add a unit, for example {value}MiB: a number alone means bytes")
    } else if field == Field::Disks && max < crate::limits::VM_DISKS_MAX as u64 {
        let most = crate::limits::VM_DISKS_MAX;
        format!("{range}; up to {most} disks need `--bus pci`")
    } else {
        range
    }
}

fn list_remedy(kind: ObjectKind) -> String {
    match kind {
        ObjectKind::Token => "see `poolctl host token list`".into(),
        ObjectKind::Channel => "see `poolctl notification list`".into(),
        ObjectKind::Silence => "see `poolctl alert silences`".into(),
        ObjectKind::Repository => "see `poolctl backup list`".into(),
        ObjectKind::Network => "see `poolctl net list`".into(),
        _ => format!("see `poolctl {kind} list`"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_names_the_one_of_both_sizes_of_memory_that_is_wrong() {
        let (memory, memory_max) = (types::ByteCount(1 << 30), Some(types::ByteCount(1 << 29)));
        let spec = crate::spec::VmSpec { vcpus: 1, memory, memory_max, ..Default::default() };
        let refused = spec.check(0).unwrap_err().to_string();
        assert!(refused.starts_with("memory-max 512 MiB is out of range"), "{refused}");
    }

    #[test]
    fn a_disk_of_another_vm_is_had_without_deleting_that_vm() {
        let remedy = Rejection::VolumeInUse { volume: "data".into(), vm: "web".into() }.remedy();
        assert!(remedy.ends_with("`poolctl vm set web --remove-disk data`"), "{remedy}");
    }

    #[test]
    fn a_size_without_a_unit_is_told_the_unit_and_one_with_a_unit_is_not() {
        let remedy = |value| {
            Rejection::OutOfRange { field: Field::Memory, value, min: 16 << 20, max: 1 << 40 }.remedy()
        };
        let range = "choose a value from 16 MiB to 1 TiB";
        assert_eq!(
            remedy(2048),
            format!("{range}; add a unit, for example 2048MiB: a number alone means bytes")
        );
        // No unit is suggested for sizes that were evidently typed with one: `1.500MiB` (the point meant as a thousands
        // separator) and `64KiB`.
        assert_eq!([remedy(1_572_864), remedy(64 << 10)], [range, range]);
    }
}
