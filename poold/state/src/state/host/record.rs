//! Hosts and the tokens with which they join.

use super::qemu::QemuSupport;
use crate::common::phases::HostState;
use crate::form::is_default;
use crate::limits::STORE_REPLICAS_PERCENT_MAX;
use crate::state::network::HostNetwork;
use serde::{Deserialize, Serialize};
use std::{cmp::Ordering, collections::BTreeMap};
use types::{ByteCount, CertificateFingerprint, ClusterId, HostCpu, HostId, Incarnation, TaskId, TokenId};

/// Id of the first host, which is needed before a log exists to assign one. Log entry 1 creates no other object.
pub const FIRST_HOST: HostId = HostId(1);

/// A member of the pool, or the tombstone of a removed host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    /// Log index of the entry by which the host joined; also its Raft node id.
    pub id: HostId,
    /// Name, unique among hosts that are not removed.
    pub name: String,
    /// The host's `IP:PORT`: TCP for gRPC, UDP for the block store.
    pub address: String,
    /// Amount of the host's memory that VMs may use.
    pub vm_memory: ByteCount,
    /// The host's public key, as a DER SubjectPublicKeyInfo.
    pub public_key: Vec<u8>,
    /// CPU vendor and feature summary; VMs migrate only between hosts with equal values.
    pub cpu_vendor: String,
    /// Highest feature level that the host's daemon supports.
    pub feature_level: u32,
    /// Version of the host's daemon; empty until reported.
    pub version: String,
    /// blake3 hash of the PEM certificate of the CA that signed the host's certificate; `None` until reported.
    pub shows_ca: Option<[u8; 32]>,
    /// Incarnation of the host's first block store; `None` until reported.
    pub incarnation: Option<Incarnation>,
    /// Fingerprint of the certificate that the host's block store server presents.
    pub replica_fingerprint: Option<CertificateFingerprint>,
    /// Boot id of the host's kernel.
    pub boot_id: String,
    /// The host's membership and liveness.
    pub state: HostState,
    /// Unix time at which the host joined.
    pub joined_ms: u64,
    /// Unix time at which the host was declared down; `None` unless it is down.
    pub lost_ms: Option<u64>,
    /// The host's maintenance state.
    pub duty: HostMaintenance,
    /// Operator labels such as `zone=a`, and system labels, which start with `@` and can't be set by operators.
    pub labels: BTreeMap<String, String>,
    /// Number of logical CPUs; 0 until reported.
    pub cpus: u32,
    /// The CPU features that the host can offer to guests; unknown until reported.
    pub cpu: HostCpu,
    /// The host's cluster; `None` for the default cluster.
    #[serde(default, skip_serializing_if = "is_default")]
    pub cluster: Option<ClusterId>,
    /// Capacity and used space of the disk that holds the host's first block store; `None` until the host reports them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub store: Option<StoreSpace>,
    /// Memory that the host's kernel reserves as huge pages.
    #[serde(default, skip_serializing_if = "is_default")]
    pub huge_memory: ByteCount,
    /// Administrative state of the host's first disk.
    #[serde(default, skip_serializing_if = "is_default")]
    pub disk_duty: DiskMaintenance,
    /// Number of daemon starts with the host's data directory; 0 if unknown. A directory that records fewer starts is
    /// an outdated copy.
    #[serde(default, skip_serializing_if = "is_default")]
    pub starts: u64,
    /// Random ID of the daemon start attempt that last incremented `starts`; 0 if unknown.
    #[serde(default, skip_serializing_if = "is_default")]
    pub start_attempt: u64,
    /// The host's own addresses and routes, and its readiness for the pool's networks. Empty at older feature levels.
    #[serde(default, skip_serializing_if = "is_default")]
    pub network: HostNetwork,
    /// The host's separate addresses for storage and migration traffic.
    #[serde(default, skip_serializing_if = "is_default")]
    pub addresses: HostAddresses,
    /// The host's support for q35 VMs.
    #[serde(default, skip_serializing_if = "is_default")]
    pub qemu: QemuSupport,
}

/// A host's addresses on dedicated storage and migration networks.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct HostAddresses {
    /// UDP `IP:PORT` of the host's block stores; if empty, the host's main address is used.
    pub storage: String,
    /// IP address for live migration; if empty, the IP of the host's main address is used.
    pub migration: String,
    /// First and last UDP port for incoming migrations; `None` allows any free port.
    pub migration_ports: Option<(u16, u16)>,
}

/// Which daemon process had the host's latest start recorded in the pool state, from the viewpoint of the running one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartCountedBy {
    /// The host's latest recorded start is that of the running daemon itself.
    Here,
    /// An earlier daemon process on this host counted the latest start; the running daemon's own start is not counted
    /// yet.
    Before,
    /// The host's latest start was recorded by a daemon that runs on another copy of this data directory.
    Elsewhere,
}

/// The leader's record that a host has stopped renewing its lease. No leader has granted the host a lease since.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Silence {
    /// Index of the Raft entry in which the leader recorded the host's missed lease renewals.
    pub noted_at: u64,
    /// Milliseconds since the host's last lease renewal, at the time when the leader proposed this record.
    pub silent_ms: u64,
}

/// Disk usage of a block store, as last reported by its host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreSpace {
    /// Used space on the store's disk, including files that don't belong to the pool.
    pub used: ByteCount,
    /// Total size of the disk that holds the store.
    pub capacity: ByteCount,
}

impl StoreSpace {
    /// Returns the used space in percent.
    #[must_use]
    pub fn percent(&self) -> u64 {
        self.used.0.saturating_mul(100) / self.capacity.0.max(1)
    }

    /// Returns whether the disk is empty enough for another replica.
    #[must_use]
    pub fn has_space(&self) -> bool {
        self.percent() < STORE_REPLICAS_PERCENT_MAX
    }
}

/// The label that names a host's zone, which is its failure domain.
pub const ZONE_LABEL: &str = "zone";

/// A host's maintenance state, set by operators through cordon, drain and restore.
///
/// ```text
///            cordon                 drain               the last VM has gone
///  Active ─────────▶ Cordoned ────────────▶ Draining ─────────────────────▶ Maintenance
///    ▲                   │ uncordon             │ cancelled                        │ restore
///    └───────────────────┴──────────────────────┴──────────────────────────────────┘
/// ```
/// A failed drain ends in `Cordoned`. In every state the host votes and keeps its replicas, unless it is being removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename = "HostDuty")]
pub enum HostMaintenance {
    /// The host accepts VMs and replicas.
    #[default]
    Active,
    /// The host keeps its current VMs, but no new VMs are placed on it.
    Cordoned,
    /// The host's VMs are being migrated away.
    Draining {
        /// The task that drains or removes the host.
        task: TaskId,
    },
    /// The host is fully drained: it runs no VMs, and accepts no new VMs or replicas.
    Maintenance,
}

impl HostMaintenance {
    /// Returns the name shown to operators.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Cordoned => "cordoned",
            Self::Draining { .. } => "draining",
            Self::Maintenance => "maintenance",
        }
    }

    /// Returns the words that follow "host NAME is" in a message.
    pub(crate) fn description(self) -> &'static str {
        match self {
            Self::Active => "in service",
            Self::Maintenance => "in maintenance",
            Self::Cordoned | Self::Draining { .. } => self.as_str(),
        }
    }
}

/// A disk's administrative state.
///
/// ```text
///  Active ── remove ─▶ Leaving ── last replica moved ────▶ additional disk: removed; the host's first disk: Unused
///    ▲                    │ cancelled                                                                         │ use
///    └────────────────────┴───────────────────────────────────────────────────────────────────────────────────┘
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename = "DiskDuty")]
pub enum DiskMaintenance {
    /// The disk accepts replicas.
    #[default]
    Active,
    /// The disk's replicas are being relocated.
    Leaving {
        /// The task that removes the disk.
        task: TaskId,
    },
    /// The disk is out of service: it holds no replicas and accepts no new ones.
    Unused,
}

impl Host {
    /// The label in which a host reports why it can't run VMs. Operators can't set it, because it is not a valid label
    /// name.
    pub const PROBLEM_LABEL: &str = "@problem";

    /// The label that marks a witness: a member that contributes no disk or memory and only votes, to make a quorum
    /// possible.
    pub const WITNESS_LABEL: &str = "@witness";

    /// Returns whether the host only votes, and never gets VMs, replicas or images.
    #[must_use]
    pub fn is_witness(&self) -> bool {
        self.labels.contains_key(Self::WITNESS_LABEL)
    }

    /// Compares a daemon's start count and attempt ID with the latest start that the pool has recorded for its host.
    #[must_use]
    pub fn counted(&self, start: u64, attempt: u64) -> StartCountedBy {
        match self.starts.cmp(&start) {
            Ordering::Less => StartCountedBy::Before,
            Ordering::Greater => StartCountedBy::Elsewhere,
            // Treat a recorded start attempt of 0 as a match: older versions did not report attempts.
            Ordering::Equal if [0, attempt].contains(&self.start_attempt) => StartCountedBy::Here,
            Ordering::Equal => StartCountedBy::Elsewhere,
        }
    }

    /// Returns the address of the host's block stores.
    #[must_use]
    pub fn storage_address(&self) -> &str {
        if self.addresses.storage.is_empty() { &self.address } else { &self.addresses.storage }
    }

    /// Returns whether the host is up, so that VMs may run on it.
    #[must_use]
    pub fn is_up(&self) -> bool {
        self.state == HostState::Up
    }

    /// Returns whether the host accepts new VMs.
    #[must_use]
    pub fn takes_vms(&self) -> bool {
        self.is_up() && self.duty == HostMaintenance::Active && self.problem().is_none()
    }

    /// Returns the reason why the host can't run VMs, if it has one.
    #[must_use]
    pub fn problem(&self) -> Option<&str> {
        if self.is_witness() {
            return Some("it is a witness, which only votes");
        }
        self.labels.get(Self::PROBLEM_LABEL).map(String::as_str)
    }

    /// Returns the labels that operators set on the host.
    pub fn operator_labels(&self) -> impl Iterator<Item = (&String, &String)> {
        self.labels.iter().filter(|(label, _)| !label.starts_with('@'))
    }

    /// Returns whether the host's disks may get new replicas.
    #[must_use]
    pub fn keeps_replicas(&self) -> bool {
        self.is_up()
            && !self.is_witness()
            && matches!(self.duty, HostMaintenance::Active | HostMaintenance::Cordoned)
    }

    /// Returns the host's zone. All hosts without a zone label share the empty zone.
    #[must_use]
    pub fn zone(&self) -> &str {
        self.labels.get(ZONE_LABEL).map_or("", String::as_str)
    }

    /// Returns the state shown to operators. For a host that is up, a maintenance state takes precedence.
    #[must_use]
    pub fn state_word(&self) -> &'static str {
        match (self.state, self.duty) {
            (HostState::Up, HostMaintenance::Active) => self.state.as_str(),
            (HostState::Up, duty) => duty.as_str(),
            (state, _) => state.as_str(),
        }
    }

    /// Returns whether the host has not been removed from the pool.
    #[must_use]
    pub fn is_member(&self) -> bool {
        self.state != HostState::Removed
    }
}

/// A single-use token that lets a host join the pool or replace its key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// Log index of the entry that created the token.
    pub id: TokenId,
    /// blake3 hash of the token's secret; the secret itself is never stored.
    pub secret_hash: [u8; 32],
    /// Unix time after which an unused token is no longer valid.
    pub expires_ms: u64,
    /// Whether the token is unused, used or revoked.
    pub state: TokenState,
    /// The existing host whose key may be replaced with this join token; `None` if the token admits a new host.
    #[serde(default, skip_serializing_if = "is_default")]
    pub rekeys: Option<HostId>,
    /// Unix time of the token's creation; 0 if unknown.
    #[serde(default, skip_serializing_if = "is_default")]
    pub created_ms: u64,
}

/// The state of a join token. It starts as `Unused` and then becomes either `Used` or `Revoked`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TokenState {
    /// The token is unused; it admits the first host that presents its secret.
    Unused,
    /// A host has redeemed the join token. It stays valid for that host only, so that an interrupted join can be
    /// retried.
    Used {
        /// The host that the token admitted.
        host: HostId,
    },
    /// An operator revoked the token.
    Revoked,
}

impl Token {
    /// Returns the token's state at the given time, as shown to operators.
    #[must_use]
    pub fn state_at(&self, now_ms: u64) -> &'static str {
        match self.state {
            TokenState::Used { .. } => "used",
            TokenState::Revoked => "revoked",
            TokenState::Unused if now_ms >= self.expires_ms => "expired",
            TokenState::Unused => "unused",
        }
    }
}
