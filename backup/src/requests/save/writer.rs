//! Turns pieces and folders into blobs, and packs those that the repository lacks.

use super::plan::numbers;
use crate::error::{Error, Result, unless_damaged};
use crate::format::{BlobKind, Id, Node, Tree, to_json};
use crate::layout::{CHUNK_BYTES, GROUP_PIECES, MANIFEST_FILE, Manifest, Piece, PieceMap};
use crate::parallel::{self, READERS, lock, read_ahead};
use crate::repository::{Index, Packer, Repository};
use backup_protocol::{Event, Part, Pieces};
use std::sync::Mutex;

/// Number of ranges in one `Wanted`, which keeps the message at about 2 MiB.
const WANTED_RANGES_MAX: usize = 1 << 16;

pub struct Writer<'a> {
    repository: &'a Repository,
    reusable: Index,
    packer: Packer<'a>,
}

impl<'a> Writer<'a> {
    pub fn new(repository: &'a Repository, reusable: Index) -> Self {
        Self { repository, reusable, packer: Packer::new(repository) }
    }

    /// Requests and stores pieces of the part at `position` in the description.
    pub fn fetch(&self, position: usize, part: &Part, wanted: &Pieces) -> Result<PieceMap> {
        let daemon = &self.repository.daemon;
        let pieces = Mutex::new(PieceMap::new());
        for batch in wanted.chunks(WANTED_RANGES_MAX).map(<[_]>::to_vec) {
            daemon
                .send(&Event::Wanted { part: position, pieces: batch.clone() }, &[])
                .map_err(Error::Daemon)?;
            parallel::for_each(
                numbers(&batch).map(|number| (number, daemon.piece(part, number))),
                |(number, data)| {
                    let data = data?;
                    let chunks =
                        data.chunks(CHUNK_BYTES).map(|chunk| self.chunk(chunk)).collect::<Result<_>>()?;
                    lock(&pieces).insert(number, Piece { size_bytes: data.len() as u64, chunks });
                    daemon.advance(data.len() as u64)
                },
            )?;
        }
        Ok(std::mem::take(&mut lock(&pieces)))
    }

    pub fn part_tree(&self, pieces: PieceMap) -> Result<Id> {
        let pieces = Vec::from_iter(pieces);
        let groups: Vec<_> = pieces.chunk_by(|a, b| a.0 / GROUP_PIECES == b.0 / GROUP_PIECES).collect();
        let file = |(number, piece): &(u32, Piece)| {
            Node::file(format!("{number:08}"), piece.size_bytes, piece.chunks.clone())
        };
        let store = |group: &&[(u32, Piece)]| self.tree(group.iter().map(file).collect());
        let mut folders = Vec::new();
        read_ahead(READERS, &groups, store, |group, tree| {
            folders.push(Node::folder(format!("{:05}", group[0].0 / GROUP_PIECES), tree));
            Ok(())
        })?;
        self.tree(folders)
    }

    pub fn root_tree(&self, mut nodes: Vec<Node>, manifest: &Manifest) -> Result<Id> {
        let json = to_json(manifest);
        let chunks = json.chunks(CHUNK_BYTES).map(|chunk| self.metadata(BlobKind::Data, chunk));
        nodes.push(Node::file(MANIFEST_FILE.into(), json.len() as u64, chunks.collect::<Result<_>>()?));
        self.tree(nodes)
    }

    /// Returns the size of the new packs.
    pub fn finish(self) -> Result<u64> {
        self.packer.finish()
    }

    fn chunk(&self, data: &[u8]) -> Result<Id> {
        let handle = (BlobKind::Data, Id::of(data));
        if !self.reusable.has(handle) {
            self.packer.add(handle, data)?;
        }
        Ok(handle.1)
    }

    fn tree(&self, mut nodes: Vec<Node>) -> Result<Id> {
        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        self.metadata(BlobKind::Tree, &to_json(&Tree { nodes }))
    }

    /// Stores a blob unless it can be read. A corrupt copy would otherwise fail the guard in every later run.
    fn metadata(&self, kind: BlobKind, data: &[u8]) -> Result<Id> {
        let handle = (kind, Id::of(data));
        if unless_damaged(self.reusable.read(self.repository, handle))?.is_none() {
            self.packer.add(handle, data)?;
        }
        Ok(handle.1)
    }
}
