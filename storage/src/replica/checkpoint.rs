//! Checkpoints: the store's state at one position of its log, saved in a small file. Replay starts at that position.
//!
//! ```text
//!  checkpoint, checkpoint.copy:  version │ blake3 of the rest │ end of the log, volumes, layers with their roots, live counts
//! ```
//! The map pages reachable from the roots are durable in the log before that position. Both files are identical, unless
//! a crash came between the two writes; the second is then one checkpoint older, and no segment has been removed since.
//! Segments are removed only when both files are durable.

use super::catalog::Catalog;
use super::files::SmallFiles;
use super::layers::{Layer, Layers};
use super::recent::{RecentWrite, WritePayload};
use super::state::Replica;
use super::volume::{Snapshot, Volume};
use crate::log::{Location, LogEnd, SegmentId};
use crate::map::{BlockAddress, Maps, TreeId, VoidLeaves, WriteRange};
use crate::safety::Rule;
use crate::types::{Bookmark, Tail, VolumeOp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use types::{BlockIndex, Sequence, SnapshotId, VolumeId};

const NAMES: [&str; 2] = ["checkpoint", "checkpoint.copy"];

/// Format version of a checkpoint. Version 2 added each layer's count of data blocks, and version 3 the [`Extension`].
const VERSION: u32 = 3;
const VERSION_BELOW_LEVEL_7: u32 = 2;

const HASH_BYTES: usize = 32;
const HEADER_BYTES: usize = 4 + HASH_BYTES;

/// The reason why a store's checkpoint can't be loaded.
#[derive(Debug, thiserror::Error)]
pub enum CheckpointError {
    /// A checkpoint file can't be read.
    #[error("{name} can't be read: {source}")]
    Io {
        name: &'static str,
        #[source]
        source: io::Error,
    },
    /// Both copies of the store's checkpoint are corrupt.
    #[error(
        "both copies of the checkpoint are damaged: the store's content is unknown; remove the store's directory, so that \
         its replicas are resynced from other hosts"
    )]
    Damaged,
}

/// The two checkpoint files of a store.
pub struct Checkpoints {
    files: Box<dyn SmallFiles>,
}

/// A copy of the catalog, which is encoded without its lock.
#[derive(Serialize, Deserialize)]
pub struct DiskCheckpoint {
    segment: Option<u64>,
    offset: u64,
    lsn: u64,
    previous: [u8; 32],
    next_segment: u64,
    last_tree: u64,
    layers: Vec<DiskLayer>,
    volumes: Vec<DiskVolume>,
    #[serde(skip)]
    extension: Option<Extension>,
    /// Follows the extension, if there is one.
    #[serde(skip)]
    live: Vec<(u64, u64)>,
}

#[derive(Serialize, Deserialize, Default)]
struct Extension {
    /// The page numbers of each layer's journal.
    journals: Vec<(TreeId, Range<u64>)>,
    resyncs: Vec<(VolumeId, Bookmark)>,
    voids: BTreeMap<TreeId, VoidLeaves>,
    /// One for each layer, in the same order.
    ranges: Vec<Option<WriteRange>>,
}

#[derive(Serialize, Deserialize)]
struct DiskLayer {
    tree: u64,
    volume: u64,
    parent: Option<u64>,
    begun: u64,
    reset_at: u64,
    /// Location (segment and block) and checksum of the root page of the layer's block map.
    root: Option<(u64, u16, u64)>,
    /// Number of data blocks in the layer.
    held: u64,
}

#[derive(Serialize, Deserialize)]
struct DiskVolume {
    volume: u64,
    tail: Tail,
    incomplete_after: Option<Tail>,
    top: u64,
    snapshots: Vec<(u64, Tail, u64)>,
    cloned_at: Option<Tail>,
    recent: Vec<DiskWrite>,
}

#[derive(Serialize, Deserialize)]
struct DiskWrite {
    tail: Tail,
    first: u64,
    count: u32,
    segment: u64,
    what: DiskWhat,
}

#[derive(Serialize, Deserialize)]
enum DiskWhat {
    Data { segment: u64, offset: u32, checksums: Vec<u64> },
    Zeros,
    Op(VolumeOp),
}

/// A decoded checkpoint.
pub struct LoadedCheckpoint {
    /// The log position at which replay starts.
    pub end: LogEnd,
    /// Number of the next segment to be created, at the time of the checkpoint.
    pub next_segment: u64,
    /// The store's catalog as of the log position `end`.
    pub catalog: Catalog,
    /// The journals that have to be read into the catalog.
    pub journals: Vec<(TreeId, Range<u64>)>,
}

impl Checkpoints {
    /// Creates a checkpoint store that keeps its files in `files`.
    pub fn new(files: impl SmallFiles) -> Self {
        Self { files: Box::new(files) }
    }

    /// Loads the latest checkpoint, or returns `None` if none was ever written.
    ///
    /// # Errors
    /// Fails if a checkpoint exists but is unreadable or corrupt.
    pub fn load(&self, pages_max: usize) -> Result<Option<LoadedCheckpoint>, CheckpointError> {
        let mut is_damaged = false;
        for name in NAMES {
            match self.files.read(name) {
                Ok(bytes) => match decode(&bytes) {
                    Some(checkpoint) => return Ok(Some(checkpoint.into_loaded(pages_max))),
                    None => {
                        tracing::error!(name, "a copy of the checkpoint is damaged");
                        is_damaged = true;
                    }
                },
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(source) => return Err(CheckpointError::Io { name, source }),
            }
        }
        if is_damaged { Err(CheckpointError::Damaged) } else { Ok(None) }
    }

    /// Durably writes both copies of a checkpoint.
    ///
    /// # Errors
    /// Fails on an I/O error; the previous checkpoint then remains valid.
    pub fn save(&self, checkpoint: &DiskCheckpoint) -> io::Result<()> {
        let bytes = encode(checkpoint);
        NAMES.iter().try_for_each(|name| self.files.replace(name, "checkpoint.tmp", &bytes))
    }
}

fn encode(checkpoint: &DiskCheckpoint) -> Vec<u8> {
    let (version, body) = match &checkpoint.extension {
        Some(extension) => (VERSION, postcard::to_vec(&(checkpoint, extension, &checkpoint.live))),
        None => (VERSION_BELOW_LEVEL_7, postcard::to_vec(&(checkpoint, &checkpoint.live))),
    };
    let body = body.expect("plain data can be written");
    let mut bytes = Vec::with_capacity(HEADER_BYTES + body.len());
    bytes.extend_from_slice(&version.to_le_bytes());
    bytes.extend_from_slice(blake3::hash(&body).as_bytes());
    bytes.extend_from_slice(&body);
    bytes
}

fn decode(bytes: &[u8]) -> Option<DiskCheckpoint> {
    let body =
        bytes.get(HEADER_BYTES..).filter(|body| bytes[4..HEADER_BYTES] == *blake3::hash(body).as_bytes())?;
    let (checkpoint, rest) = postcard::take_from_bytes(body).ok()?;
    let (extension, rest) = match u32::from_le_bytes(*bytes.first_chunk()?) {
        VERSION => postcard::take_from_bytes(rest).map(|(extension, rest)| (Some(extension), rest)).ok()?,
        VERSION_BELOW_LEVEL_7 => (None, rest),
        _ => return None,
    };
    // The hash does not cover the version, so a wrong one has to show in the length.
    let (live, []) = postcard::take_from_bytes(rest).ok()? else { return None };
    Some(DiskCheckpoint { extension, live, ..checkpoint })
}

impl DiskCheckpoint {
    /// Copies a catalog that reflects all records of the log up to `end`.
    pub fn of(end: LogEnd, next_segment: u64, catalog: &Catalog) -> Self {
        let roots = catalog.maps.roots();
        let layer = |(tree, layer): (TreeId, Layer)| DiskLayer {
            tree: tree.0,
            volume: layer.volume.0,
            parent: layer.parent.map(|parent| parent.0),
            begun: layer.begun.0,
            reset_at: layer.reset_at.0,
            root: roots
                .get(&tree)
                .copied()
                .flatten()
                .map(|(place, seal)| (place.segment.0, place.block, seal)),
            held: catalog.maps.held(tree),
        };
        Self {
            segment: end.segment.map(|segment| segment.0),
            offset: end.offset,
            lsn: end.lsn,
            previous: end.previous,
            next_segment,
            last_tree: catalog.layers.last_named(),
            layers: catalog.layers.iter().map(layer).collect(),
            volumes: catalog.volumes.iter().map(|(id, volume)| DiskVolume::of(*id, volume)).collect(),
            extension: catalog.is_upgraded.then(|| Extension {
                ranges: catalog.layers.iter().map(|(tree, _)| catalog.maps.held.of(tree).1).collect(),
                journals: catalog.maps.journal_pages().collect(),
                voids: catalog.maps.voids.clone(),
                resyncs: catalog
                    .volumes
                    .iter()
                    .filter_map(|(id, it)| Some((*id, it.replica.progress?)))
                    .collect(),
            }),
            live: catalog.maps.live_after_restart().map(|(segment, count)| (segment.0, count)).collect(),
        }
    }

    fn into_loaded(self, pages_max: usize) -> LoadedCheckpoint {
        let root = |(segment, block, seal): (u64, u16, u64)| {
            (BlockAddress { segment: SegmentId(segment), block }, seal)
        };
        let roots = self.layers.iter().map(|layer| (TreeId(layer.tree), layer.root.map(root)));
        let roots = roots.filter(|(_, root)| root.is_some()).collect();
        let held: Vec<_> = self.layers.iter().map(|layer| (TreeId(layer.tree), layer.held)).collect();
        let live = self.live.iter().map(|(segment, count)| (SegmentId(*segment), *count)).collect();
        let layers = self.layers.into_iter().map(|layer| {
            let parent = layer.parent.map(TreeId);
            let (volume, begun, reset_at) =
                (VolumeId(layer.volume), Sequence(layer.begun), Sequence(layer.reset_at));
            (TreeId(layer.tree), Layer { volume, parent, begun, reset_at })
        });
        let mut catalog = Catalog {
            layers: Layers::new(layers, self.last_tree),
            maps: Maps::new(roots, live, pages_max),
            // Flag the layers as changed, so that any background work on them that the shutdown interrupted starts
            // again.
            is_restructured: true,
            ..Catalog::default()
        };
        for volume in self.volumes {
            let id = VolumeId(volume.volume);
            let volume = volume.into_volume(&mut catalog);
            catalog.volumes.insert(id, volume);
        }
        let end = LogEnd {
            segment: self.segment.map(SegmentId),
            offset: self.offset,
            lsn: self.lsn,
            previous: self.previous,
        };
        if self.extension.is_some() {
            catalog.upgrade();
        }
        let Extension { journals, resyncs, voids, ranges } = self
            .extension
            .unwrap_or_else(|| Extension { voids: unlisted_voids(&catalog), ..Extension::default() });
        if Rule::VoidsStayIndexed.holds() {
            catalog.maps.voids = voids;
        }
        let ranges = ranges.into_iter().chain(std::iter::repeat(Some(WriteRange::UNKNOWN)));
        for ((tree, blocks), range) in held.into_iter().zip(ranges) {
            catalog.maps.held.count(tree, 0, blocks);
            catalog.maps.held.widen(tree, range);
        }
        for (id, progress) in resyncs {
            catalog.volume(id).replica.progress = Some(progress);
        }
        LoadedCheckpoint { end, next_segment: self.next_segment, catalog, journals }
    }
}

/// Returns bounds on the void blocks for a checkpoint that lists none. Only an incomplete replica has any.
fn unlisted_voids(catalog: &Catalog) -> BTreeMap<TreeId, VoidLeaves> {
    let mut voids = BTreeMap::new();
    for (id, volume) in catalog.volumes.iter().filter(|(_, volume)| volume.replica.is_incomplete()) {
        let cut = volume.replica.tail().sequence;
        let is_whole = |tree| volume.snapshots.values().any(|it| it.tree == tree && it.tail.sequence <= cut);
        let open = catalog
            .layers
            .chain(volume.top)
            .take_while(|(tree, layer)| layer.volume == *id && !is_whole(*tree));
        voids.extend(open.map(|(tree, _)| (tree, VoidLeaves::After(cut))));
    }
    voids
}

impl DiskVolume {
    fn of(id: VolumeId, volume: &Volume) -> Self {
        let snapshot = |(id, snapshot): (&SnapshotId, &Snapshot)| (id.0, snapshot.tail, snapshot.tree.0);
        Self {
            volume: id.0,
            tail: volume.replica.last_write(),
            incomplete_after: volume.replica.is_incomplete().then(|| volume.replica.tail()),
            top: volume.top.0,
            snapshots: volume.snapshots.iter().map(snapshot).collect(),
            cloned_at: volume.cloned_at,
            recent: volume.recent.iter().map(DiskWrite::of).collect(),
        }
    }

    fn into_volume(self, catalog: &mut Catalog) -> Volume {
        let mut volume = Volume::new(TreeId(self.top));
        volume.replica = Replica::restored(self.tail, self.incomplete_after);
        volume.cloned_at = self.cloned_at;
        let snapshot =
            |(id, tail, tree): (u64, Tail, u64)| (SnapshotId(id), Snapshot { tail, tree: TreeId(tree) });
        volume.snapshots = self.snapshots.into_iter().map(snapshot).collect();
        for write in self.recent {
            volume.recent.push(write.into_write(), &mut catalog.recent_segments);
        }
        volume
    }
}

impl DiskWrite {
    fn of(write: &RecentWrite) -> Self {
        let what = match &write.payload {
            WritePayload::Data { location, checksums } => DiskWhat::Data {
                segment: location.segment.0,
                offset: location.offset,
                checksums: checksums.clone(),
            },
            WritePayload::Zeros => DiskWhat::Zeros,
            WritePayload::Op(op) => DiskWhat::Op(*op),
        };
        let (tail, first, count) = (write.tail, write.first.0, write.count);
        Self { tail, first, count, segment: write.segment.0, what }
    }

    fn into_write(self) -> RecentWrite {
        let what = match self.what {
            DiskWhat::Data { segment, offset, checksums } => {
                WritePayload::Data { location: Location { segment: SegmentId(segment), offset }, checksums }
            }
            DiskWhat::Zeros => WritePayload::Zeros,
            DiskWhat::Op(op) => WritePayload::Op(op),
        };
        let (tail, first, count) = (self.tail, BlockIndex(self.first), self.count);
        RecentWrite { tail, first, count, payload: what, segment: SegmentId(self.segment) }
    }
}
