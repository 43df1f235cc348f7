//! Commands for hosts: membership, maintenance and status reports.

use crate::state::LinkFault;
use crate::{
    form::is_default,
    state::{
        CertificateFingerprint, Copies, HostAddresses, Impairment, QemuSupport, StoreSpace, StuckProcess,
    },
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::{collections::BTreeSet, net::IpAddr};
use types::{ByteCount, HostCpu, HostId, Incarnation};
use types::{Epoch, VmId};

/// A command that changes a host, or by which a host reports on itself.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum HostCommand {
    /// Redeems a join token and adds the host to the pool. Idempotent for the same key. Returns `Outcome::Host`.
    JoinHost(JoinHost),
    /// Reports that a host has come up (`Joining → Up`) or that its address, store or memory has changed.
    UpdateHost(UpdateHost),
    /// Marks a host as down. Proposed by the leader.
    HostLost { host: HostId },
    /// Marks a host that was down as up, because it renews its lease again.
    HostReturned { host: HostId },
    /// Removes a host from the pool immediately.
    RemoveHost {
        host: HostId,
        /// Whether the removal may abandon the VMs placed on the host, which is allowed only if the host is down.
        mode: RemoveMode,
    },
    /// Relocates a host's VMs and replicas and then removes the host from the pool. Returns `Outcome::Task`.
    RetireHost {
        host: HostId,
        /// Whether the host's removal may leave volumes with fewer replicas.
        copies: Copies,
    },
    /// Reports the space usage of a host's block store.
    SetHostStore {
        host: HostId,
        /// Capacity and usage of the store's disk.
        store: StoreSpace,
    },
    /// Reports the CPU capabilities that a host can offer to guests.
    SetHostCpu {
        host: HostId,
        /// The host's CPU features and TSC properties.
        cpu: HostCpu,
    },
    /// Reports how much memory a host's kernel keeps in huge pages.
    SetHostHugeMemory {
        host: HostId,
        /// Total size of the host's huge pages, used or free.
        memory: ByteCount,
    },
    /// Reports the number of a host's logical CPUs.
    SetHostCpus { host: HostId, cpus: u32 },
    /// Sets or removes labels of a host. A host also reports why it can't run VMs by sending
    /// [`Host::PROBLEM_LABEL`](crate::state::Host::PROBLEM_LABEL) as the only label.
    SetHostLabels {
        host: HostId,
        /// New values by label name; `None` removes the label.
        labels: BTreeMap<String, Option<String>>,
    },
    /// Cordons a host, so that no more VMs are placed on it.
    CordonHost { host: HostId },
    /// Uncordons a host, so that VMs can be placed on it again.
    UncordonHost { host: HostId },
    /// Drains a host by migrating all its VMs to other hosts. Returns `Outcome::Task`.
    DrainHost { host: HostId },
    /// Takes a host out of maintenance and migrates its drained VMs back. Returns `Outcome::Task`.
    RestoreHost { host: HostId },
    /// Records an operator's confirmation that a host that is down is powered off.
    ConfirmDead { host: HostId },
    /// Records that a host has stopped renewing its lease, so that a new leader knows since when. The host gets no new
    /// lease until `HostResponded` clears the record.
    HostSilent {
        host: HostId,
        /// Time since the host was last granted a lease.
        silent_ms: u64,
    },
    /// Clears the `HostSilent` record of a host that has responded again.
    #[serde(rename = "HostHeard")]
    HostResponded { host: HostId },
    /// Reports that a host's daemon has started.
    CountStart {
        host: HostId,
        /// Number of times the host's daemon has started, including this start.
        start: u64,
        /// A random number that the daemon picks at startup; 0 if not reported. It tells apart two daemons that run
        /// from copies of one data directory and so report the same start counter.
        #[serde(default, skip_serializing_if = "is_default")]
        attempt: u64,
    },
    /// Reports a host's dedicated addresses for storage and migration traffic, if any.
    SetHostAddresses {
        host: HostId,
        /// The host's storage and migration addresses.
        addresses: HostAddresses,
    },
    /// Makes a joining host a witness, which only votes in Raft.
    SetWitness { host: HostId },
    /// Reports a host's support for q35 VMs.
    SetHostQemu { host: HostId, qemu: QemuSupport },
    /// Reports that a fault of a host has begun or ended.
    SetImpairment { host: HostId, impairment: Impairment, is_present: bool },
    /// Begins to turn the fencing of a host's guests off or on, depending on whether the pool would recover them.
    UpdateFencing { host: HostId },
    /// Reports that all of a host's VM processes depend on its lease again, as ordered by the entry at `since`.
    FencingRestored { host: HostId, since: u64 },
    /// Lets the leader grant leases to the processes of these VMs, each with its epoch.
    BeginGuestLeases { vms: BTreeMap<VmId, Epoch> },
    /// Reports that guest leases have expired, each with the index of the entry that began it. Proposed by the leader.
    EndGuestLeases { vms: BTreeMap<VmId, u64> },
    /// Stops renewing the guest leases on an unmanaged host, so that its VMs restart elsewhere.
    RecoverGuests { host: HostId },
    /// Sets the addresses of hosts on a link. `None` takes a host off it.
    SetLink { name: String, addresses: BTreeMap<HostId, Option<IpAddr>> },
    /// Reports which peers a host does not reach on which link.
    SetLinkFaults { host: HostId, faults: BTreeSet<LinkFault> },
    /// Reports all VM processes with which a host can't go on.
    SetStuckProcesses { host: HostId, processes: Vec<StuckProcess> },
}

/// The properties that a host reports when it joins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostFacts {
    pub name: String,
    /// The host's address as `IP:PORT`.
    pub address: String,
    /// The host's public key, as a DER-encoded SubjectPublicKeyInfo.
    pub public_key: Vec<u8>,
    /// CPU vendor and feature summary.
    pub cpu_vendor: String,
    /// Host memory available to VMs.
    pub vm_memory: ByteCount,
    /// The highest feature level that the host's daemon supports.
    pub feature_level: u32,
}

/// Parameters of [`HostCommand::JoinHost`], which adds a host to the pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinHost {
    /// BLAKE3 hash of the join token's secret.
    pub secret_hash: [u8; 32],
    pub facts: HostFacts,
}

/// Arguments of [`HostCommand::UpdateHost`]: a host's current address, memory and block store identity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateHost {
    pub host: HostId,
    /// Incarnation of the host's block store, which rises each time the store is opened.
    pub incarnation: Incarnation,
    /// Certificate fingerprint of the host's block store server.
    pub replica_fingerprint: CertificateFingerprint,
    /// Boot ID of the host's kernel.
    pub boot_id: String,
    /// The host's address as `IP:PORT`.
    pub address: String,
    /// Host memory available to VMs. A value below what the host's VMs already reserve is raised to that amount.
    pub vm_memory: ByteCount,
}

/// Whether a host removal may abandon the host's VMs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RemoveMode {
    /// The removal is rejected if the host still has VMs.
    Drained,
    /// The operator confirms that the host is dead, so it is removed despite its VMs. They are marked as failed and can
    /// be started elsewhere.
    ConfirmDead,
}
