//! The index in memory, which finds blobs in packs. It takes 64 bytes for each blob.

use super::Repository;
use super::inventory::{FileKind, Inventory};
use crate::error::{Error, Result, unless_damaged};
use crate::format::{Blob, BlobKind, Handle, Id, IndexFile, IndexedPack, Tree, pack};
use crate::parallel::{READERS, WORKERS, read_ahead};
use bytes::Buf as _;
use std::collections::BTreeMap;

/// Limit on the header size that a pack's trailer, which is not authenticated, may claim.
const HEADER_BYTES_MAX: u64 = 16 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    /// The pack is listed with the right size, and it is in an index file or has been read completely.
    Sound,
    /// The index files and the listing disagree about the pack.
    Doubtful,
    /// The pack is missing or corrupt. Only its intact blobs are still known.
    Damaged,
}

pub struct Pack {
    pub id: Id,
    pub blobs: Vec<Blob>,
    pub condition: Condition,
    /// Whether an index file names the pack.
    pub indexed: bool,
    pub listed_bytes: Option<u64>,
}

impl Pack {
    pub fn is_sound(&self) -> bool {
        self.condition == Condition::Sound
    }

    pub fn name(&self) -> String {
        FileKind::Pack.name(self.id)
    }
}

#[derive(Default)]
pub struct Index {
    packs: Vec<Pack>,
    /// Ordered by prefix.
    entries: Vec<Entry>,
    /// The index files that were listed, including the damaged ones.
    pub files: Vec<Id>,
    pub damaged_files: usize,
}

struct Entry {
    prefix: u64,
    pack: u32,
    blob: u32,
}

impl Index {
    /// Reads the intact index files, and the headers of the packs that they lack.
    pub fn load(repository: &Repository, inventory: &Inventory) -> Result<Self> {
        let mut index = Self { files: inventory.ids(FileKind::Index), ..Self::default() };
        let listed = |id| inventory.size(&FileKind::Pack.name(id));
        let mut packs = BTreeMap::new();
        let read = |id: &Id| unless_damaged(repository.read_document::<IndexFile>(FileKind::Index, *id));
        read_ahead(WORKERS, &index.files, read, |_, file| {
            index.damaged_files += usize::from(file.is_none());
            for IndexedPack { id, mut blobs } in file.into_iter().flat_map(|file| file.packs) {
                blobs.shrink_to_fit();
                let listed_bytes = listed(id);
                let condition = if listed_bytes == Some(pack::size(&blobs)) {
                    Condition::Sound
                } else {
                    Condition::Doubtful
                };
                packs.insert(id, Pack { id, blobs, condition, indexed: true, listed_bytes });
            }
            Ok(())
        })?;
        let mut others = inventory.ids(FileKind::Pack);
        others.retain(|id| !packs.contains_key(id));
        let read = |id: &Id| unless_damaged(read_header(repository, *id, listed(*id).unwrap_or(0)));
        read_ahead(READERS, &others, read, |&id, blobs| {
            let (blobs, condition) = (blobs.unwrap_or_default(), Condition::Doubtful);
            packs.insert(id, Pack { id, blobs, condition, indexed: false, listed_bytes: listed(id) });
            Ok(())
        })?;
        index.edit(|all| all.extend(packs.into_values()));
        Ok(index)
    }

    pub fn packs(&self) -> &[Pack] {
        &self.packs
    }

    /// Changes the packs in memory.
    pub fn edit<T>(&mut self, change: impl FnOnce(&mut Vec<Pack>) -> T) -> T {
        let result = change(&mut self.packs);
        self.entries.clear();
        for (pack, Pack { blobs, .. }) in (0..).zip(&self.packs) {
            self.entries.extend((0..).zip(blobs).map(|(blob, Blob { id, .. })| Entry {
                prefix: id.prefix(),
                pack,
                blob,
            }));
        }
        self.entries
            .sort_unstable_by_key(|entry| (entry.prefix, !self.packs[entry.pack as usize].is_sound()));
        result
    }

    /// Keeps only the packs that a new backup may refer to: restic finds them, and no prune is about to remove them.
    pub fn into_reusable(mut self, repository: &Repository) -> Result<Self> {
        let marks = repository.marks()?;
        self.edit(|packs| {
            packs.retain(|pack| pack.is_sound() && pack.indexed && !marks.contains_key(&pack.id))
        });
        Ok(self)
    }

    /// Returns all copies of a blob, those in sound packs first.
    pub fn find(&self, handle: Handle) -> impl Iterator<Item = (&Pack, &Blob)> {
        let prefix = handle.1.prefix();
        let first = self.entries.partition_point(|entry| entry.prefix < prefix);
        self.entries[first..].iter().take_while(move |entry| entry.prefix == prefix).filter_map(
            move |entry| {
                let pack = &self.packs[entry.pack as usize];
                let blob = &pack.blobs[entry.blob as usize];
                (blob.handle() == handle).then_some((pack, blob))
            },
        )
    }

    pub fn has(&self, handle: Handle) -> bool {
        self.find(handle).next().is_some()
    }

    /// Reads the first intact copy of a blob. The blob counts as damaged only if all copies are.
    pub fn read(&self, repository: &Repository, handle: Handle) -> Result<Vec<u8>> {
        let mut failure = None;
        for (pack, blob) in self.find(handle) {
            let open = |sealed: bytes::Bytes| pack::open_blob(&repository.key, blob, &sealed);
            match repository.read(&pack.name(), Some(blob.range()), open) {
                Ok(plain) => return Ok(plain),
                Err(Error::Damaged { .. }) if failure.is_some() => {}
                Err(error) => failure = Some(error),
            }
        }
        Err(failure.unwrap_or_else(|| Error::damaged(format!("blob {} of {}", handle.1, repository.path))))
    }

    pub fn read_tree(&self, repository: &Repository, id: Id) -> Result<Tree> {
        let json = self.read(repository, (BlobKind::Tree, id))?;
        serde_json::from_slice(&json).map_err(|_| Error::damaged(format!("tree {id} of {}", repository.path)))
    }
}

fn read_header(repository: &Repository, id: Id, pack_bytes: u64) -> Result<Vec<Blob>> {
    let name = FileKind::Pack.name(id);
    let end = pack_bytes.saturating_sub(pack::TRAILER_BYTES);
    let start = repository.read(&name, Some(end..end + pack::TRAILER_BYTES), |mut trailer| {
        let length = u64::from(trailer.try_get_u32_le().ok()?);
        end.checked_sub(length).filter(|_| (1..=HEADER_BYTES_MAX).contains(&length))
    })?;
    repository.read(&name, Some(start..end), |sealed| pack::open_header(&repository.key, &sealed))
}
