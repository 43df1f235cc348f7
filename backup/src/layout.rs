//! A backup as a restic snapshot. This is a stored format, so fields are never renamed or removed.
//!
//! ```text
//!  snapshot file            the summary, so that listing backups needs no index
//!    vm.json                the manifest
//!    disk-0/00000/00000017  a piece, in chunks; each group of pieces has a folder
//! ```

use crate::error::{Error, Result, unless_damaged};
use crate::format::{BlobKind, Id, Node, SnapshotFile};
use crate::parallel::{READERS, read_ahead};
use crate::repository::{FileKind, Index, Repository};
use backup_protocol::{BackupId, Description, Listed, Part, Pieces};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// 1: the first layout.
pub const FORMAT: u32 = 1;
pub const MANIFEST_FILE: &str = "vm.json";
pub const CHUNK_BYTES: usize = 1 << 20;
/// Pieces in a folder. A backup stores the tree of each folder again in which a piece has changed.
pub const GROUP_PIECES: u32 = 256;

#[derive(Serialize, Deserialize)]
pub struct Summary {
    pub format: u32,
    pub description: Description,
    pub read_bytes: u64,
    pub added_bytes: u64,
}

#[derive(Serialize, Deserialize)]
pub struct Manifest {
    pub format: u32,
    pub description: Description,
    pub settings: serde_json::Value,
    /// The number of pieces in each part's folder.
    pub pieces: BTreeMap<String, usize>,
}

#[derive(Clone, PartialEq, Eq)]
pub struct Piece {
    pub size_bytes: u64,
    pub chunks: Vec<Id>,
}

/// The pieces of a part, by number.
pub type PieceMap = BTreeMap<u32, Piece>;

/// The root folder of a backup.
pub struct Root {
    pub manifest: Manifest,
    nodes: Vec<Node>,
}

impl Summary {
    pub fn of(snapshot: &SnapshotFile) -> Option<Self> {
        Self::deserialize(&snapshot.poold).ok()
    }

    pub fn into_listed(self, id: BackupId) -> Listed {
        let Self { description, read_bytes, added_bytes, .. } = self;
        Listed { id, description, read_bytes, added_bytes, pinned: false }
    }
}

impl Piece {
    pub fn is_in(&self, index: &Index) -> bool {
        self.chunks.iter().all(|id| index.has((BlobKind::Data, *id)))
    }

    pub fn read(&self, repository: &Repository, index: &Index) -> Result<Vec<u8>> {
        let mut data = Vec::with_capacity(self.chunks.len() * CHUNK_BYTES);
        for id in &self.chunks {
            data.extend_from_slice(&index.read(repository, (BlobKind::Data, *id))?);
        }
        if data.len() as u64 == self.size_bytes {
            Ok(data)
        } else {
            Err(Error::damaged("a file of the backup"))
        }
    }
}

impl From<Node> for Piece {
    fn from(node: Node) -> Self {
        Self { size_bytes: node.size, chunks: node.content.unwrap_or_default() }
    }
}

pub fn contains(pieces: &Pieces, number: u32) -> bool {
    pieces.get(pieces.partition_point(|range| range.end <= number)).is_some_and(|range| range.start <= number)
}

pub fn piece_bytes(part: &Part, number: u32) -> u64 {
    let range = part.piece(number);
    range.end - range.start
}

/// Returns the ID of a backup's root tree.
pub fn find_tree(repository: &Repository, backup: BackupId) -> Result<Id> {
    let id = repository.ids(FileKind::Snapshot)?.into_iter().find(|id| id.backup() == backup);
    let snapshot = repository.read_document(FileKind::Snapshot, id.ok_or(Error::NoBackup(backup))?)?;
    match Summary::of(&snapshot) {
        Some(Summary { format: FORMAT, .. }) => Ok(snapshot.tree),
        // `restic copy` and `restic tag` drop the summary.
        None if snapshot.poold.is_null() => Ok(snapshot.tree),
        _ => Err(Error::UnknownFormat(backup)),
    }
}

impl Root {
    /// Opens a backup for reading, with an index of all packs that might hold its blobs.
    pub fn open(repository: &Repository, backup: BackupId) -> Result<(Self, Index)> {
        let tree = find_tree(repository, backup)?;
        let index = Index::load(repository, &repository.inventory()?)?;
        let root = Self::read(repository, &index, tree)?;
        if root.manifest.format == FORMAT { Ok((root, index)) } else { Err(Error::UnknownFormat(backup)) }
    }

    pub fn read(repository: &Repository, index: &Index, tree: Id) -> Result<Self> {
        let damaged = || Error::damaged(format!("the backup's {MANIFEST_FILE}"));
        let mut nodes = index.read_tree(repository, tree)?.nodes;
        let position = nodes.iter().position(|node| node.name == MANIFEST_FILE).ok_or_else(damaged)?;
        let json = Piece::from(nodes.remove(position)).read(repository, index)?;
        Ok(Self { manifest: serde_json::from_slice(&json).map_err(|_| damaged())?, nodes })
    }

    pub fn part(&self, folder: &str) -> Result<&Part> {
        let part = self.manifest.description.parts.iter().find(|part| part.folder == folder);
        part.ok_or_else(|| Error::NoPart { folder: folder.into() })
    }

    /// Reads the list of a part's pieces, and checks their number and sizes against the manifest.
    pub fn pieces(&self, repository: &Repository, index: &Index, folder: &str) -> Result<PieceMap> {
        let (pieces, lost) = self.remaining_pieces(repository, index, folder)?;
        if lost.is_empty() { Ok(pieces) } else { Err(Error::damaged(format!("a piece of {folder}"))) }
    }

    /// Like [`Self::pieces`], but returns the groups whose list is damaged instead of failing.
    pub fn remaining_pieces(
        &self,
        repository: &Repository,
        index: &Index,
        folder: &str,
    ) -> Result<(PieceMap, Vec<u32>)> {
        let part = self.part(folder)?;
        let damaged = || Error::damaged(format!("a piece of {folder}"));
        let read = |node: &Node| index.read_tree(repository, node.subtree.ok_or_else(damaged)?);
        let groups = read(self.nodes.iter().find(|node| node.name == folder).ok_or_else(damaged)?)?;
        let (mut pieces, mut lost) = (PieceMap::new(), Vec::new());
        let read = |node: &Node| unless_damaged(read(node));
        read_ahead(READERS, &groups.nodes, read, |folder, group| {
            let Some(group) = group else {
                lost.push(folder.name.parse().map_err(|_| damaged())?);
                return Ok(());
            };
            for node in group.nodes {
                let number = node.name.parse().map_err(|_| damaged())?;
                let (piece, bytes) = (Piece::from(node), piece_bytes(part, number));
                if piece.size_bytes != bytes || piece.chunks.len() != (bytes as usize).div_ceil(CHUNK_BYTES) {
                    return Err(damaged());
                }
                pieces.insert(number, piece);
            }
            Ok(())
        })?;
        let is_explained = !lost.is_empty() || self.manifest.pieces.get(folder) == Some(&pieces.len());
        if is_explained { Ok((pieces, lost)) } else { Err(damaged()) }
    }

    /// Like [`Self::pieces`], but also checks that the index has every chunk.
    pub fn complete_pieces(&self, repository: &Repository, index: &Index, folder: &str) -> Result<PieceMap> {
        let pieces = self.pieces(repository, index, folder)?;
        match pieces.iter().find(|(_, piece)| !piece.is_in(index)) {
            Some((number, _)) => Err(Error::damaged(format!("piece {number} of {folder}"))),
            None => Ok(pieces),
        }
    }
}
