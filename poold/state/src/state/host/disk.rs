//! Disks of hosts, and the block store on each of them.
//!
//! ```text
//!  host h1 ─┬─ first store: in its data directory, with the host's number        facts: `Host`
//!           ├─ disk-45: /mnt/ssd2                                                facts: `HostDisk`
//!           └─ disk-51: /mnt/ssd3
//! ```
//! Replicas are identified by their store. A host's first store has the host's id, so replica lists from single-disk
//! hosts keep their meaning. [`Store`] is a common view of first and additional disks.

use crate::form::is_default;
use crate::state::{DiskMaintenance, Host, HostState, PoolState, StoreSpace};
use serde::{Deserialize, Serialize};
use types::{CertificateFingerprint, HostId, Incarnation, StoreId};

/// An additional disk of a host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostDisk {
    /// Log index of the entry that added the disk.
    pub id: StoreId,
    /// The host in which the disk is installed.
    pub host: HostId,
    /// Directory of the disk's block store on the host.
    pub path: String,
    /// Incarnation of the disk's store; `None` until the store first reports, and again after a pool recovery.
    pub incarnation: Option<Incarnation>,
    /// Fingerprint of the certificate that the disk's store presents.
    pub replica_fingerprint: Option<CertificateFingerprint>,
    /// Disk usage; `None` until the store has reported it.
    pub space: Option<StoreSpace>,
    /// The disk's administrative state.
    #[serde(default, skip_serializing_if = "is_default")]
    pub duty: DiskMaintenance,
    /// The fault that currently makes the disk unusable, if any.
    #[serde(default, skip_serializing_if = "is_default")]
    pub problem: Option<DiskProblem>,
    /// Unix time at which the disk was added.
    pub added_ms: u64,
}

/// A fault that makes a disk unusable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskProblem {
    /// Description of the fault, as reported by the disk's host.
    pub text: String,
    /// Unix time at which the fault began.
    pub since_ms: u64,
}

/// A reference to a block store in the pool state, on either a host's first disk or an additional one.
#[derive(Debug, Clone, Copy)]
pub struct Store<'a> {
    pub host: &'a Host,
    /// The additional disk that holds the store; `None` for the host's first store.
    pub disk: Option<&'a HostDisk>,
}

impl<'a> Store<'a> {
    #[must_use]
    pub fn id(&self) -> StoreId {
        self.disk.map_or(self.host.id.into(), |disk| disk.id)
    }

    /// Returns the store's incarnation, if it has reported one since the pool was created or recovered.
    #[must_use]
    pub fn incarnation(&self) -> Option<&'a Incarnation> {
        self.disk.map_or(self.host.incarnation.as_ref(), |disk| disk.incarnation.as_ref())
    }

    /// Returns the fingerprint of the store's certificate.
    #[must_use]
    pub fn fingerprint(&self) -> Option<CertificateFingerprint> {
        self.disk.map_or(self.host.replica_fingerprint, |disk| disk.replica_fingerprint)
    }

    /// Returns the usage of the store's disk, if known.
    #[must_use]
    pub fn space(&self) -> Option<StoreSpace> {
        self.disk.map_or(self.host.store, |disk| disk.space)
    }

    /// Returns the Unix time at which the store was added, or 0 if unknown. For a host's first store, this is when the
    /// host joined.
    #[must_use]
    pub fn created_ms(&self) -> u64 {
        self.disk.map_or(self.host.joined_ms, |disk| disk.added_ms)
    }

    /// Returns the administrative state of the store's disk.
    #[must_use]
    pub fn duty(&self) -> DiskMaintenance {
        self.disk.map_or(self.host.disk_duty, |disk| disk.duty)
    }

    /// Returns the disk fault that makes the store unusable even if its host is up.
    #[must_use]
    pub fn problem(&self) -> Option<&'a DiskProblem> {
        self.disk.and_then(|disk| disk.problem.as_ref())
    }

    /// Returns whether the store's host is up and its disk works.
    #[must_use]
    pub fn is_up(&self) -> bool {
        self.host.is_up() && self.problem().is_none()
    }

    /// Returns whether the store is eligible for new replicas, ignoring free space.
    #[must_use]
    pub fn may_have_replicas(&self) -> bool {
        let is_served = self.is_up() && self.incarnation().is_some();
        is_served && self.host.keeps_replicas() && self.duty() == DiskMaintenance::Active
    }

    /// Returns whether the store has space for another replica. A store of unknown usage is assumed to.
    #[must_use]
    pub fn has_space(&self) -> bool {
        self.space().is_none_or(|space| space.has_space())
    }

    /// Returns whether the store is eligible for new replicas and has space for one.
    #[must_use]
    pub fn takes_replicas(&self) -> bool {
        self.may_have_replicas() && self.has_space()
    }

    /// Returns the store's display name: `HOST`, or `HOST:PATH` for an additional disk.
    #[must_use]
    pub fn name(&self) -> String {
        match self.disk {
            Some(disk) => format!("{}:{}", self.host.name, disk.path),
            None => self.host.name.clone(),
        }
    }

    /// Returns the store's state as shown to operators.
    #[must_use]
    pub fn state_word(&self) -> &'static str {
        match (self.host.state, self.duty()) {
            (HostState::Removed, _) => "removed",
            (HostState::Lost, _) => "lost",
            _ if self.problem().is_some() => "failed",
            (_, DiskMaintenance::Leaving { .. }) => "leaving",
            (_, DiskMaintenance::Unused) => "unused",
            _ if self.incarnation().is_none() => "starting",
            (HostState::Joining | HostState::Up, DiskMaintenance::Active) => "up",
        }
    }
}

impl PoolState {
    /// Returns a store by id, or `None` if its host or disk is no longer known.
    #[must_use]
    pub fn store(&self, id: StoreId) -> Option<Store<'_>> {
        match self.disks.get(&id) {
            Some(disk) => Some(Store { host: self.hosts.get(&disk.host)?, disk: Some(disk) }),
            None => Some(Store { host: self.hosts.get(&HostId(id.0))?, disk: None }),
        }
    }

    /// Returns the id of a store's host.
    #[must_use]
    pub fn host_of_store(&self, id: StoreId) -> HostId {
        self.disks.get(&id).map_or(HostId(id.0), |disk| disk.host)
    }

    /// Returns a host's stores, starting with its first store.
    pub fn stores_of(&self, host: HostId) -> impl Iterator<Item = Store<'_>> {
        let first = self.hosts.get(&host).map(|host| Store { host, disk: None });
        let owner = self.hosts.get(&host);
        let further = self.disks.values().filter(move |disk| disk.host == host);
        first
            .into_iter()
            .chain(further.filter_map(move |disk| Some(Store { host: owner?, disk: Some(disk) })))
    }

    /// Returns the stores of all member hosts.
    pub fn stores(&self) -> impl Iterator<Item = Store<'_>> {
        let first = self.members().map(|host| Store { host, disk: None });
        let further = self.disks.values().filter_map(|disk| {
            let host = self.hosts.get(&disk.host).filter(|host| host.is_member())?;
            Some(Store { host, disk: Some(disk) })
        });
        first.chain(further)
    }

    /// Returns a store's display name.
    #[must_use]
    pub fn store_name(&self, id: StoreId) -> String {
        self.store(id).map_or_else(|| self.host_name(self.host_of_store(id)), |store| store.name())
    }

    /// Returns the store on `host` that has a replica of the volume. During a relocation between the host's disks,
    /// returns the store that stays.
    #[must_use]
    pub fn replica_at(&self, volume: &crate::state::Volume, host: HostId) -> Option<StoreId> {
        let there = || volume.replicas.iter().copied().filter(|store| self.host_of_store(*store) == host);
        there()
            .find(|store| self.store_removal_policy(*store).is_none() && !volume.is_moving_to(*store))
            .or_else(|| there().next())
    }
}
