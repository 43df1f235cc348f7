//! Data types of the simulated pool: hosts, disks, processes, connections and expected volume contents. The logic is in
//! [`crate::world`] and its sibling modules.

use pool_state::{
    PoolState, Timing,
    lease::HostLease,
    state::{TransferKey, VolumeWork},
    stored::Claims,
};
use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};
use std::sync::Arc;
use std::time::Duration;
use storage::owner::VolumeConfig;
use storage::replica::{Checkpoints, Engine, Promises, Watermark};
use storage::simulation::disk::SimDisk;
use storage::simulation::owner::{CommandId, Generation, Owner, Reply};
use storage::simulation::responses::ResponseKind;
use storage::simulation::work::Attached;
use types::{Epoch, HostId, SnapshotId, StoreId, VolumeId};

/// Number of blocks that the simulation uses in each volume, out of the 256 of a minimum-size volume.
pub const BLOCKS: u64 = 16;

/// The valid contents of a block: the last acknowledged write and any later unacknowledged writes. Empty means that any
/// content is valid.
pub type Block = Vec<u64>;

/// Expected contents of a volume and its snapshots.
#[derive(Debug, Clone)]
pub struct Guest {
    pub live: Vec<Block>,
    pub snapshots: BTreeMap<SnapshotId, Vec<Block>>,
}

impl Guest {
    pub fn blank() -> Self {
        Self { live: vec![vec![0]; BLOCKS as usize], snapshots: BTreeMap::new() }
    }

    /// Makes the checker accept any disk content, because the volume was recovered from replicas that may lack the
    /// latest writes and snapshots.
    pub fn allow_stale(&mut self) {
        self.live.iter_mut().for_each(Vec::clear);
        self.snapshots.clear();
    }

    /// Returns whether the simulation expects the volume and all its snapshots to contain only zeros.
    pub fn is_blank(&self) -> bool {
        self.live.iter().chain(self.snapshots.values().flatten()).flatten().all(|content| *content == 0)
    }
}

/// The way in which a simulated daemon terminates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// The daemon shuts down cleanly and closes its stores.
    Clean,
    /// The daemon is killed, so its stores must replay their logs at the next start.
    Killed,
}

/// A removable physical disk, with the data and metadata that travel with it.
#[derive(Clone)]
pub struct Drive {
    pub disk: SimDisk,
    /// Id of the block store's log on this disk.
    pub log: u64,
    pub claims: Claims,
    /// The store that the disk was formatted for; `None` for the first disk of a host, which has no label.
    pub label: Option<StoreId>,
    /// Number of times the store on this disk has been opened.
    pub openings: u64,
}

impl Drive {
    /// Creates an empty simulated disk. Every other disk gets ample free space, to save time: garbage collection
    /// dominates long runs and needn't be exercised on all replicas.
    pub fn blank(log: u64, label: Option<StoreId>) -> Self {
        let disk = SimDisk::with_deferred_reads(log);
        let disk = if log.is_multiple_of(2) { disk } else { disk.roomy() };
        Self { disk, log, claims: Claims::default(), label, openings: 0 }
    }
}

/// A store's simulated drive bay: the installed disk and the store opened on it.
pub struct Slot {
    pub drive: Drive,
    /// The open store; `None` if the daemon is down or the disk is unusable.
    pub engine: Option<Engine<Waiter>>,
    pub has_failed: bool,
}

/// A simulated host.
pub struct Host {
    pub boot: u64,
    /// Time at which the daemon stopped; `None` while it runs.
    pub down_since: Option<Duration>,
    /// The lease that limits how long the host's VMs may run.
    pub lease: HostLease,
    pub slots: BTreeMap<StoreId, Slot>,
    /// Open count of each block store on this host by log id, as recorded in the host's data directory.
    pub openings: BTreeMap<u64, u64>,
    /// Pool state revision and simulated time at which the host last checked its stores against the pool state.
    pub last_poll: (u64, Duration),
    /// Transfer keys of the volume imports that this host's daemon has begun since it last started.
    pub imports: BTreeSet<TransferKey>,
}

impl Host {
    pub fn new(id: HostId) -> Self {
        let slot = Slot { drive: Drive::blank(id.0, None), engine: None, has_failed: false };
        let slots = BTreeMap::from([(StoreId::from(id), slot)]);
        let (openings, looked) = (BTreeMap::new(), (0, Duration::ZERO));
        let lease = HostLease::new(&Timing::default());
        Self {
            boot: 1,
            down_since: Some(Duration::ZERO),
            lease,
            slots,
            openings,
            last_poll: looked,
            imports: BTreeSet::new(),
        }
    }
}

/// Disks and backups that simulated operators have set aside, and per-volume facts for the invariant checks.
#[derive(Default)]
pub struct Stash {
    /// Disks that have been unplugged from their hosts, by the store that they belong to.
    pub drives: BTreeMap<StoreId, Drive>,
    /// Set-aside disks that don't belong to any host's slot, such as ones that served as temporary replacements.
    pub aside: Vec<Drive>,
    /// Outdated copies of hosts' disks, by store.
    pub copies: BTreeMap<StoreId, Drive>,
    /// A backup of the pool's state.
    pub backup: Option<PoolState>,
    /// Volumes that are missing from a recovered state; their data must not be freed.
    pub unknown: Vec<VolumeId>,
    /// Volumes that an operator recovered from a chosen replica, each with the log id of that replica's disk.
    pub chosen: Vec<(VolumeId, u64)>,
    /// For each volume that is a full clone, the source content that is copied into it.
    pub sources: BTreeMap<VolumeId, Vec<u64>>,
    /// Volumes that had a replica on a disk at the time that the simulation corrupted that disk at random.
    pub exposed: BTreeSet<VolumeId>,
    /// Linked clones and their origins.
    pub linked: BTreeSet<VolumeId>,
}

impl Stash {
    /// Keeps a disk that was unplugged from `store`. The first such disk is remembered as the store's original; later
    /// ones were temporary replacements and are set aside.
    pub fn keep(&mut self, store: StoreId, drive: Drive) {
        match self.drives.entry(store) {
            Entry::Vacant(place) => _ = place.insert(drive),
            Entry::Occupied(_) => self.aside.push(drive),
        }
    }

    /// Stores a removed disk that the simulation will never plug in again.
    pub fn put_aside(&mut self, drive: Drive) {
        self.aside.push(drive);
    }

    /// Returns whether any permanently unplugged disk holds data of the volume.
    pub fn hold(&self, volume: VolumeId) -> bool {
        self.aside.iter().any(|drive| {
            let disk = drive.disk.fork();
            let (promises, checkpoints) = (Promises::new(disk.clone()), Checkpoints::new(disk.clone()));
            Engine::<()>::open(Arc::new(disk), promises, checkpoints)
                .is_ok_and(|engine| engine.reader().volumes().contains(&volume))
        })
    }
}

/// The process that owns a volume.
pub struct Process {
    pub host: HostId,
    pub epoch: Epoch,
    pub owner: Owner,
    pub born: Duration,
    /// Stores to which the owner wants to be connected.
    pub routes: BTreeSet<StoreId>,
    pub replies: BTreeMap<CommandId, Reply>,
    pub opening: CommandId,
    pub work: Option<(CommandId, VolumeWork)>,
    pub config: VolumeConfig,
    /// Number of full-clone commands that this simulated process has received, and the id of the last one.
    pub copied: (usize, Option<CommandId>),
}

/// A revert of a VM to a snapshot, whose outcome the simulation has not yet observed on every disk.
pub struct PendingRevert {
    /// Maps each disk that has not been read since the revert to (its contents before the revert, its contents in the
    /// snapshot).
    pub disks: BTreeMap<VolumeId, (Vec<Block>, Vec<Block>)>,
    /// A disk that has been read since the VM revert, and whether it had the snapshot's contents. All other disks must
    /// match.
    pub seen: Option<(VolumeId, bool)>,
}

/// Identifies the connection that awaits a store operation's completion, and the kind of response that it expects.
#[derive(Debug, Clone, Copy)]
pub struct Waiter {
    pub conn: Generation,
    pub what: ResponseKind,
}

/// An owner's connection to a replica server.
pub struct Conn {
    pub volume: VolumeId,
    pub store: StoreId,
    pub attachment: Option<Attached>,
    pub mark: Watermark,
}

/// The state from which a pool is recovered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// The newest pool state, rather than a backup.
    Newest,
    /// Recover from a backup of the pool state. The host that runs the recovery may also still have the newest state.
    Backup,
}
