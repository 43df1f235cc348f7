//! The replicated state of the pool. Each file holds one kind of object as plain data.
//!
//! - [`table`], [`event`], [`request`]: collections that are cheap to clone.
//! - [`view`]: values derived from the data, such as a VM's state and the reserved memory.
//! - [`resolve`]: resolves the names and ids that operators type to objects.

pub mod admin;
pub mod backup;
mod container;
pub mod damage;
pub mod event;
pub mod host;
mod index;
mod keys;
#[cfg(test)]
mod kinds;
mod metadata;
pub mod migration;
pub mod network;
pub mod placement;
pub mod private_network;
pub mod request;
mod rule_set;
pub mod table;
pub mod task;
pub mod template;
pub mod vm;
pub mod volume;

pub use crate::common::phases::{HostState, MigrationDirection, MigrationPhase};
pub use crate::spec::content_hash::{ContentHash, ParseContentHashError};
pub use admin::alert::{Alert, AlertKind};
pub use admin::audit::{AuditLog, AuditRecord};
pub use admin::grant::{Grant, Granted};
pub use admin::nbd_policy::NbdPolicy;
pub use admin::notification::{
    AlertSilence, Channel, ChannelSettings, ChannelTransport, Delivery, Mail, MailSecurity, Webhook,
    WebhookFormat,
};
pub use admin::oidc::{OIDC_USER_PREFIX, OidcMapping, OidcSettings};
pub use admin::shutdown::Shutdown;
pub use admin::user::{AccessToken, Confirmation, FOUNDER, Login, NO_KEY, OidcIdentity, Role, Totp, User};
pub use backup::job::{
    BackupJob, BackupWork, Capture, JobAttempt, JobFailure, JobOrigin, Replacement, RestoreOptions,
    VolumeIdentity,
};
pub use backup::plan::{BackupPlan, FormerMember, PlanCopy, Retention, Schedule, Selection};
pub use backup::repository::{BackedUpDisk, BackupBase, BackupRepository, BackupSource, RepositoryKey};
pub use backup::target::{BackupTarget, ORIGINAL_POOL, TargetClaim};
pub use container::{
    ContainerHealth, ContainerPhase, ContainerRecord, ContainerSecret, ContainerStatus, ContainerUndo,
    ContainerUpdate, GuestAge, GuestPackage, SnapshotContainer,
};
pub use damage::Damage;
pub(crate) use event::host_down_text;
pub use event::{Event, EventCause, EventKind, EventLog};
pub use host::disk::{DiskProblem, HostDisk, Store};
pub use host::health::{GuestLease, Impairment, ProcessFault, StuckProcess, Unfenced};
pub use host::link::{HostLinks, Link, LinkFault};
pub use host::qemu::{LibtpmsRelease, QemuSupport};
pub use host::record::{
    DiskMaintenance, FIRST_HOST, Host, HostAddresses, HostMaintenance, Silence, StartCountedBy, StoreSpace,
    Token, TokenState, ZONE_LABEL,
};
pub use index::Index;
pub(crate) use keys::Key;
pub use metadata::{Labelled, Metadata, SetMember};
pub use migration::handover::{AbortProof, Handover, VolumeHandover};
pub use migration::record::{
    HandedVolume, Migration, MigrationCause, MigrationOptions, MigrationOutcome, MigrationPolicy,
    TargetChoice, TargetEndpoint,
};
pub use migration::statistics::{BlackoutParts, MigrationRecord, PageCounts, RoundRecord};
pub use network::{
    HostAddress, HostNetwork, HostRoute, Ipv6Mode, Neighbour, Network, NetworkAddressing, NetworkFault,
    NetworkLink, Unready,
};
pub use placement::affinity::{Group, GroupRule, GroupStrength};
pub use placement::balancing::Balancing;
pub use placement::cluster::{Cluster, DEFAULT_CLUSTER};
pub use private_network::{Exit, PrivateNetwork, Router, Tunnel};
pub use request::{Answer, RequestTable};
pub use rule_set::RuleSet;
pub use table::Table;
pub use task::{BackupTask, Copies, RewriteKind, Task, TaskKind, TaskState};
pub use template::image::{FirmwareSupport, Image};
pub use template::record::{
    AfterProvisioning, DiskProvisioning, NewTemplate, NewVm, Product, Provisioning, Template, TemplateCopy,
    TemplateSource, TemplateVersion, template_volume_name,
};
pub use template::registry::Registry;
pub use types::{AttachmentSecret, CertificateFingerprint};
pub use vm::clone::{ClonedDisk, DiskCloning, VmCloning};
pub use vm::import::VmImport;
pub use vm::record::{Desired, Intent, SeedUse, StartCause, StopMode, Vm, VmState};
pub use vm::snapshot::{GuestFiles, VmRevert, VmRun, VmSnapshot, VmSnapshotDisk, VmSnapshotState};
pub use vm::stored_memory::{MemoryStage, Processor, SnapshotMemory, StoredDisk, StoredMemory};
pub use volume::damage_record::{BlockRange, DamageFindings, DamageRecord};
pub use volume::inventory::{CopyCondition, InventoryReplica, InventoryStore, ReplicaInventory};
pub use volume::lost_found::{UnclaimedCopy, UnclaimedData};
pub(crate) use volume::record::is_same_log;
pub use volume::record::{EpochStart, Holder, IsrMember, ReplicaMove, Volume, VolumeLimits, VolumeOwner};
pub use volume::scrub::{Scrub, ScrubCounts, ScrubCursor, ScrubRecord};
pub use volume::service::{
    NbdExport, ServiceWanted, TransferKey, TransferPurpose, TransferSession, VolumeService,
};
pub use volume::snapshot::{Position, Rewriting, Snapshot, SnapshotPurpose, SnapshotState, VolumeWork};

pub use crate::spec::{DiskSpec, GuestSeed, HaPolicy, NicSpec, SeedText, VmSpec};

use crate::form::is_default;
use crate::timing::Timing;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use types::{
    BackupPlanId, BackupTargetId, ClusterId, CpuProfile, GroupId, HostId, ImageId, MigrationId, NetworkId,
    SnapshotId, StoreId, TaskId, TemplateId, TokenId, VmId, VmSnapshotId, VolumeId,
};

/// The replicated state that all hosts of a pool agree on. Cloning it only increments a few reference counts.
///
/// Fields are public for reading; only [`apply`](PoolState::apply) may change a replicated state.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct PoolState {
    /// The pool's identity and settings.
    pub settings: Settings,
    /// Log index of the last applied entry, including rejected entries.
    pub revision: u64,
    /// All hosts, including removed hosts.
    pub hosts: Table<HostId, Host>,
    /// Additional disks of hosts; each host's first disk is described by its [`Host`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub disks: Table<StoreId, HostDisk>,
    /// Hosts that have stopped renewing their leases. They are replicated so that a newly elected leader knows of them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub silences: Table<HostId, Silence>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub impairments: BTreeSet<(HostId, Impairment)>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub unfenced: Table<HostId, Unfenced>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub stuck_processes: Table<HostId, Vec<StuckProcess>>,
    /// Tokens that authorise a host to join the pool or to replace its key.
    pub tokens: Table<TokenId, Token>,
    pub vms: Table<VmId, Vm>,
    pub volumes: Table<VolumeId, Volume>,
    /// Lost-found data: replicas in block stores that no volume claims, by their former volume id.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unclaimed: Table<VolumeId, UnclaimedData>,
    /// The replica inventory that is in progress after a recovery.
    #[serde(rename = "survey", default, skip_serializing_if = "is_default")]
    pub inventory: ReplicaInventory,
    /// Snapshots of volumes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub snapshots: Table<SnapshotId, Snapshot>,
    /// Snapshots of VMs.
    #[serde(default, skip_serializing_if = "is_default")]
    pub vm_snapshots: Table<VmSnapshotId, VmSnapshot>,
    /// VM clones in progress, by task.
    #[serde(default, skip_serializing_if = "is_default")]
    pub clonings: Table<TaskId, VmCloning>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub templates: Table<TemplateId, Template>,
    /// Template disk volumes, each with its template's name. Includes those of deleted templates that are still
    /// awaiting deletion.
    #[serde(default, skip_serializing_if = "is_default")]
    pub template_disks: Table<VolumeId, String>,
    /// Provisioning in progress, keyed by task: new templates, and new VMs created from a template.
    #[serde(rename = "makings", default, skip_serializing_if = "is_default")]
    pub provisionings: Table<TaskId, Provisioning>,
    /// Cloud-init texts and the files of containers, deduplicated by content hash.
    #[serde(default, skip_serializing_if = "is_default", with = "table::pairs")]
    pub seed_texts: Table<ContentHash, SeedText>,
    pub images: Table<ImageId, Image>,
    /// The guest files that containers get at their next boot.
    #[serde(default, skip_serializing_if = "is_default")]
    pub guest: Option<GuestPackage>,
    /// Secrets for containers, by name.
    #[serde(default, skip_serializing_if = "is_default")]
    pub secrets: Table<String, ContainerSecret>,
    /// The hosts whose memory is nearly used up. Containers can use more than they reserve.
    #[serde(default, skip_serializing_if = "is_default")]
    pub low_memory_hosts: BTreeSet<HostId>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub backup_targets: Table<BackupTargetId, BackupTarget>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub backup_plans: Table<BackupPlanId, BackupPlan>,
    #[serde(default, skip_serializing_if = "is_default", with = "table::pairs")]
    pub backup_repositories: Table<RepositoryKey, BackupRepository>,
    /// The repositories of each source that has any.
    #[serde(default, skip_serializing_if = "is_default", with = "table::pairs")]
    pub backup_sources: Table<BackupSource, Vec<RepositoryKey>>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub backup_jobs: Table<TaskId, BackupJob>,
    /// The VMs of test restores and unfinished restores, each with its job. They are deleted when the job gives them up.
    #[serde(default, skip_serializing_if = "is_default")]
    pub temporary_vms: Table<VmId, TaskId>,
    /// Running tasks and the most recently finished ones.
    pub tasks: Table<TaskId, Task>,
    /// Running migrations and the most recently finished ones.
    pub migrations: Table<MigrationId, Migration>,
    /// Clusters other than the default cluster.
    #[serde(default, skip_serializing_if = "is_default")]
    pub clusters: Table<ClusterId, Cluster>,
    /// Affinity, anti-affinity and start order groups.
    pub groups: Table<GroupId, Group>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub balancing: Balancing,
    pub networks: Table<NetworkId, Network>,
    /// Users by name. Below feature level 5, this includes deleted users.
    pub users: Table<String, User>,
    /// Access tokens of users.
    pub access_tokens: Table<TokenId, AccessToken>,
    /// Records of access that was granted using an access token and can outlive that token, keyed by the log index of
    /// the granting entry.
    #[serde(default, skip_serializing_if = "is_default")]
    pub grants: Table<u64, Grant>,
    /// Audit log of recent changes by users.
    pub audit: AuditLog,
    /// Log of recent events.
    pub events: EventLog,
    /// Current alerts, as recorded by the leader.
    #[serde(default, skip_serializing_if = "is_default")]
    pub alerts: Table<String, Alert>,
    /// Container registries by host.
    #[serde(default, skip_serializing_if = "is_default")]
    pub registries: Table<String, Registry>,
    /// Notification channels by name.
    #[serde(default, skip_serializing_if = "is_default")]
    pub channels: Table<String, Channel>,
    /// Silences by the log index that created them. Expired ones stay until the next is created.
    #[serde(default, skip_serializing_if = "is_default")]
    pub alert_silences: Table<u64, AlertSilence>,
    /// Results of recent requests, which make retries idempotent.
    pub requests: RequestTable,
    /// Secondary indexes for the planner, derived from the other fields and not stored.
    #[serde(skip)]
    pub index: Index,
    /// Unix time at which a volume was last purged from the trash.
    #[serde(default, skip_serializing_if = "crate::form::is_default")]
    pub trash_purged_ms: u64,
    /// The objects of each named set of `apply` files. An ID stays until the next change of any set.
    #[serde(default, skip_serializing_if = "crate::form::is_default")]
    pub apply_sets: Table<String, BTreeSet<SetMember>>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub pending_recovery_time: Option<crate::timing::PendingRecoveryTime>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub guest_leases: Table<VmId, GuestLease>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub links: Table<HostId, HostLinks>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub shutdown: Option<Shutdown>,
    /// The further settings and the router of each network whose link is [`NetworkLink::Private`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub private_networks: Table<NetworkId, PrivateNetwork>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub tunnels: Table<HostId, Tunnel>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub rule_sets: Table<String, RuleSet>,
    /// VM processes of older releases, which can't enforce NIC options or a firewall, by their process epoch.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unfiltered_processes: Table<VmId, types::Epoch>,
}

crate::declare_thread_safe!(PoolState);

/// Identity and settings of the pool.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Settings {
    /// Random id of the pool; empty until the pool is initialised.
    pub pool_id: String,
    /// Name of the pool.
    pub name: String,
    /// Lease and failure detection timings.
    pub timing: Timing,
    /// Certificate of the pool's current signing CA.
    pub ca_cert_pem: String,
    /// Private key of the pool's CA.
    pub ca_key_pem: String,
    /// The previous CA, while a CA rotation is in progress.
    pub old_ca: Option<OldCa>,
    /// The pool's feature level, which all daemons support.
    pub feature_level: u32,
    /// Whether a recovery hold is in effect; it lasts until an operator lifts it or the hosts return.
    pub ha_braked: bool,
    /// Whether an operator has disabled automatic recovery.
    pub ha_disarmed: bool,
    /// Default number of replicas of a new volume, if the pool has enough hosts.
    pub replicas_default: u32,
    /// CPU overcommit ratio, in vCPUs per logical CPU.
    pub cpu_overcommit: u32,
    /// Default CPU profile for VMs that have none of their own.
    pub cpu_profile: CpuProfile,
    /// Interval between periodic scrubs of a volume; 0 disables them.
    pub scrub_interval_ms: u64,
    /// Rate in bytes per second at which a periodic scrub reads each replica.
    pub scrub_bytes_per_s: u64,
    /// Rate limit for the resyncs to each disk; 0 for none.
    #[serde(default, skip_serializing_if = "is_default")]
    pub resync_bytes_per_s: u64,
    /// Retention of lost-found data; 0 keeps it forever, and `None` selects the default.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unclaimed_keep_ms: Option<u64>,
    /// Expiry time of the signing CA's certificate; set once the pool has warned about that expiry.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ca_end_warned_ms: Option<u64>,
    /// Whether the pool was created before VMs had a PCI bus, so that its disks, kernels and scripts may expect
    /// virtio-mmio.
    #[serde(default, skip_serializing_if = "is_default")]
    pub predates_pci: bool,
    /// The OpenID provider; `None` if that login is disabled.
    #[serde(default, skip_serializing_if = "is_default")]
    pub oidc: Option<Box<OidcSettings>>,
    /// The ports and directories at which operators may serve volumes over NBD.
    #[serde(default, skip_serializing_if = "is_default")]
    pub nbd_policy: NbdPolicy,
    /// The label keys that any [scope](crate::scope) has used. They stay, so that deleting a user shares no template.
    #[serde(default, skip_serializing_if = "is_default")]
    pub access_keys: BTreeSet<String>,
    /// The access keys that only tokens have used, with their values. Other values of them leave a template shared.
    #[serde(default, skip_serializing_if = "crate::form::is_default")]
    pub token_labels: std::collections::BTreeMap<String, BTreeSet<String>>,
}

/// A CA that is still trusted but no longer signs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OldCa {
    /// The old CA's certificate.
    pub cert_pem: String,
    /// The current CA's certificate, cross-signed by the old CA for clients that trust only the old one.
    pub cross_pem: String,
}

impl std::fmt::Debug for Settings {
    /// Formats the settings without the CA's private key, so that the key can't end up in a log.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Settings")
            .field("pool_id", &self.pool_id)
            .field("name", &self.name)
            .field("timing", &self.timing)
            .field("feature_level", &self.feature_level)
            .field("ha_braked", &self.ha_braked)
            .finish_non_exhaustive()
    }
}

impl Settings {
    /// Returns the certificates of all trusted CAs, starting with the signing CA.
    #[must_use]
    pub fn trusted_pem(&self) -> String {
        let old = self.old_ca.as_ref().map_or("", |old| old.cert_pem.as_str());
        format!("{}\n{old}", self.ca_cert_pem.trim_end())
    }

    /// Returns the hash that identifies the current CA in hosts' reports.
    #[must_use]
    pub fn ca_hash(&self) -> [u8; 32] {
        *blake3::hash(self.ca_cert_pem.as_bytes()).as_bytes()
    }

    /// Returns whether the pool has been initialised.
    #[must_use]
    pub fn is_initialised(&self) -> bool {
        !self.pool_id.is_empty()
    }
}
