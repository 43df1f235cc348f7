//! Explains what blocks the work of a volume's owner, such as a resync, snapshot, copy or scrub.
//!
//! Some obstacles can be derived from the pool state. Others are known only to the owner; they change too quickly to be
//! replicated, so callers pass them in.

use crate::{
    limits::SERVICES_PER_HOST_MAX,
    state::{PoolState, Volume},
};
use std::collections::BTreeMap;
use types::{StoreId, VolumeId};

/// Usage in percent at which a store stops accepting resync data.
const RESYNC_PERCENT_MAX: u64 = 90;

/// For each volume whose owner answered: the owner's report on what blocks its writes or resyncs.
pub type OwnerReports = BTreeMap<VolumeId, OwnerReport>;

/// A volume owner's report of what currently blocks its writes and resyncs.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OwnerReport {
    /// Whether writes are blocked because a replica's disk is full.
    pub lacks_space: bool,
    /// The replicas whose resync is stalled, with the cause.
    pub stalled: BTreeMap<StoreId, Stall>,
}

/// The cause of a stalled resync.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stall {
    /// The volume's owner has no connection to the replica that is being resynced.
    Unreachable,
    /// The replica being resynced refuses to let the volume's owner attach.
    Refused,
    /// The target replica's disk is full.
    NoSpace,
    /// No in-sync replica can be read as the source of the resync.
    NoSource,
    /// The resync of a linked clone waits until the clone's origin is on the target store.
    AwaitsOrigin,
    /// The replica being resynced could not keep up with the volume's live writes.
    TooSlow,
    /// A resync step failed on the target replica, or a newer release reported a cause that this one doesn't know.
    Failed,
}

impl Stall {
    /// Returns the cause of the stalled resync as a clause for a message whose subject is the replica, e.g. "its disk
    /// is full".
    #[must_use]
    pub fn cause(self) -> &'static str {
        match self {
            Self::Unreachable => "its block store can't be reached from the volume's owner",
            Self::Refused => "its block store refuses the volume's owner",
            Self::NoSpace => "its disk is full",
            Self::NoSource => "no in-sync replica can be read",
            Self::AwaitsOrigin => "it waits until the origin of this linked clone is on the same disk",
            Self::TooSlow => "its disk or network can't keep up with the writes",
            Self::Failed => "its block store fails to write",
        }
    }

    /// Returns the operator's remedy for a stalled resync to `disk` of `host`, or `None` if waiting is enough.
    pub(super) fn remedy(self, host: &str, disk: &str) -> Option<String> {
        Some(match self {
            Self::Unreachable => format!("check the network to host {host}: `poolctl host check {host}`"),
            Self::NoSpace => format!("free space on {disk}, or add a disk with `poolctl disk add`"),
            Self::NoSource => "check the hosts and disks of the in-sync replicas".to_owned(),
            Self::TooSlow => format!(
                "check {disk} and its network, move the replica with `poolctl volume move`, or limit the writes"
            ),
            Self::Refused | Self::Failed => format!("check `poolctl disk list` and the log of host {host}"),
            Self::AwaitsOrigin => return None,
        })
    }
}

impl PoolState {
    /// Returns the reason why a replica's resync is stalled, if it is. If the volume's owner has sent no status report,
    /// only a full disk can be detected.
    #[must_use]
    pub fn stall_of(&self, volume: &Volume, store: StoreId, reports: &OwnerReports) -> Option<Stall> {
        if !self.is_behind(volume, store) {
            return None;
        }
        match reports.get(&volume.id) {
            Some(report) => report.stalled.get(&store).copied(),
            None => (self.store(store)?.space()?.percent() >= RESYNC_PERCENT_MAX).then_some(Stall::NoSpace),
        }
    }

    /// Returns whether an in-sync replica delays the volume's writes, and is needed for its write minimum.
    #[must_use]
    pub fn is_slow_member(&self, volume: &Volume, store: StoreId, reports: &OwnerReports) -> bool {
        let stall = reports.get(&volume.id).and_then(|report| report.stalled.get(&store));
        stall == Some(&Stall::TooSlow) && volume.isr_member(store).is_some()
    }

    /// Describes the first stalled resync of a volume in one sentence.
    pub(crate) fn stalled_resync(&self, volume: &Volume, reports: &OwnerReports) -> Option<String> {
        volume.replicas.iter().find_map(|store| {
            let cause = self.stall_of(volume, *store, reports)?.cause();
            let (name, store) = (&volume.name, self.store_name(*store));
            Some(format!("the replica of volume {name} on {store} can't be brought up to date: {cause}"))
        })
    }

    /// Returns the reason why a volume has no working owner, if it has none.
    pub(super) fn owner_obstacle(&self, volume: &Volume) -> Option<String> {
        let name = &volume.name;
        if let Some(problem) = self.why_unavailable(volume) {
            return Some(format!("volume {name} can't be opened: {problem}"));
        }
        let owner = volume.owner?;
        let host = self.hosts.get(&owner.host)?;
        if !host.is_up() {
            return Some(format!(
                "host {}, which has volume {name} open, is {}",
                host.name,
                host.state_word()
            ));
        }
        if let Some(vm) = owner.vm().and_then(|vm| self.vms.get(&vm)) {
            let problem = vm.problem.as_ref().filter(|_| !vm.is_reported_running())?;
            return Some(format!("vm {}, which uses volume {name}, does not start: {problem}", vm.name));
        }
        let service = volume.service.as_ref().filter(|service| !service.serves_at(volume.epoch))?;
        Some(format!("host {} can't open volume {name}: {}", host.name, service.problem.as_ref()?))
    }

    /// Returns an obstacle if a volume waits for an owner because all its hosts are at their limit of concurrent volume
    /// jobs.
    pub(super) fn concurrency_obstacle(&self, volume: &Volume) -> Option<String> {
        if volume.owner.is_some() || !self.has_work(volume) {
            return None;
        }
        let hosts = self.hosts_to_open_at(volume);
        let host = self.host_name(*hosts.first()?);
        hosts.iter().all(|host| self.background_services_on(*host) >= SERVICES_PER_HOST_MAX).then(|| {
            let name = &volume.name;
            format!("volume {name} waits while host {host} works on {SERVICES_PER_HOST_MAX} other volumes")
        })
    }

    /// Returns the reason why writes to an open volume are blocked, if they are.
    pub(super) fn write_obstacle(&self, volume: &Volume, reports: &OwnerReports) -> Option<String> {
        let name = &volume.name;
        if reports.get(&volume.id).is_some_and(|report| report.lacks_space) {
            return Some(format!("writes to volume {name} wait: the disk of a replica is full"));
        }
        let (in_sync, needed) = (self.serving_members(volume).count(), volume.min_isr());
        (in_sync < needed).then(|| {
            let cause = self.stalled_resync(volume, reports).or_else(|| self.absent_replica(volume));
            let cause = cause.map(|cause| format!("; {cause}")).unwrap_or_default();
            format!(
                "writes to volume {name} wait: {in_sync} of {needed} required replicas are in sync{cause}"
            )
        })
    }

    /// Describes the first replica of a volume whose host or disk is down, in one sentence.
    pub(super) fn absent_replica(&self, volume: &Volume) -> Option<String> {
        let mut stores = volume.replicas.iter().filter_map(|store| self.store(*store));
        let store = stores.find(|store| !store.is_up() || store.incarnation().is_none())?;
        let (name, disk, word) = (&volume.name, store.name(), store.state_word());
        Some(format!("the replica of volume {name} on {disk} is missing: its disk is {word}"))
    }
}
