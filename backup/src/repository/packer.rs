//! Collects blobs from several threads into packs, and writes these and their index files.

use super::{Repository, index::Pack, inventory::FileKind};
use crate::error::{Error, Result};
use crate::format::{Blob, Handle, IndexFile, IndexedPack, pack};
use crate::parallel::lock;
use bytes::Bytes;
use std::collections::HashSet;
use std::mem::{swap, take};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

/// A pack is written when it has this size.
const PACK_BYTES: usize = 16 << 20;
/// Room for the last blob and the header.
const PACK_SLACK_BYTES: usize = 2 << 20;
/// Number of blobs after which an index file is written, and at most in one pack. The next attempt must download the
/// packs that are in no index file before it can use them.
const INDEX_BLOBS: usize = 2048;
/// Number of packs that are written at the same time.
const UPLOADS: usize = 2;

pub struct Packer<'a> {
    repository: &'a Repository,
    seen: Mutex<HashSet<Handle>>,
    /// One for each kind of blob.
    open: [Mutex<OpenPack>; 2],
    /// These swap their buffers with the open packs in turn.
    uploads: [Mutex<OpenPack>; UPLOADS],
    uploads_started: AtomicUsize,
    unindexed: Mutex<Vec<IndexedPack>>,
    added_bytes: AtomicU64,
}

#[derive(Default)]
struct OpenPack {
    data: Vec<u8>,
    blobs: Vec<Blob>,
}

impl<'a> Packer<'a> {
    pub fn new(repository: &'a Repository) -> Self {
        Self {
            repository,
            seen: Mutex::default(),
            open: Default::default(),
            uploads: Default::default(),
            uploads_started: AtomicUsize::new(0),
            unindexed: Mutex::default(),
            added_bytes: AtomicU64::new(0),
        }
    }

    /// Adds a blob, unless it has been added before.
    pub fn add(&self, handle: Handle, plain: &[u8]) -> Result<()> {
        if !lock(&self.seen).insert(handle) {
            return Ok(());
        }
        let (blob, sealed) = pack::seal_blob(&self.repository.key, handle, plain);
        self.append(blob, &sealed)
    }

    /// Adds blobs of another pack, after checking each.
    pub fn copy(&self, from: &Pack, blobs: &[Blob]) -> Result<()> {
        if blobs.is_empty() {
            return Ok(());
        }
        let data = self.repository.read(&from.name(), None, Some)?;
        blobs.iter().try_for_each(|blob| match pack::intact_blob(&self.repository.key, blob, &data) {
            Some(sealed) => self.append(*blob, sealed),
            None => Err(Error::damaged(self.repository.path(&from.name()))),
        })
    }

    /// Adds an existing pack to the new index files.
    pub fn keep(&self, pack: &Pack) -> Result<()> {
        self.index(IndexedPack { id: pack.id, blobs: pack.blobs.clone() })
    }

    /// Writes the remaining packs and index entries, and returns the size of all new packs.
    pub fn finish(self) -> Result<u64> {
        self.open.iter().try_for_each(|open| self.write_pack(&mut lock(open)))?;
        self.write_index(take(&mut lock(&self.unindexed)))?;
        Ok(self.added_bytes.into_inner())
    }

    fn append(&self, blob: Blob, sealed: &[u8]) -> Result<()> {
        self.repository.daemon.throttle(sealed.len())?;
        let mut open = lock(&self.open[blob.kind as usize]);
        let offset = open.data.len() as u32;
        if offset == 0 {
            open.data.reserve(PACK_BYTES + PACK_SLACK_BYTES);
        }
        open.blobs.push(Blob { offset, ..blob });
        open.data.extend_from_slice(sealed);
        if open.data.len() < PACK_BYTES && open.blobs.len() < INDEX_BLOBS {
            return Ok(());
        }
        // Waiting with the open pack locked stops the other threads too, which bounds memory on a slow target.
        let mut upload = lock(&self.uploads[self.uploads_started.fetch_add(1, Relaxed) % UPLOADS]);
        swap(&mut *open, &mut *upload);
        drop(open);
        self.write_pack(&mut upload)
    }

    /// Writes a pack, and leaves it empty.
    fn write_pack(&self, open: &mut OpenPack) -> Result<()> {
        let OpenPack { mut data, blobs } = take(open);
        if blobs.is_empty() {
            return Ok(());
        }
        pack::append_header(&self.repository.key, &blobs, &mut data);
        self.added_bytes.fetch_add(data.len() as u64, Relaxed);
        let data = Bytes::from(data);
        let id = self.repository.add(FileKind::Pack, data.clone())?;
        open.data = data.into();
        open.data.clear();
        self.index(IndexedPack { id, blobs })
    }

    fn index(&self, pack: IndexedPack) -> Result<()> {
        let mut packs = lock(&self.unindexed);
        packs.push(pack);
        let blobs: usize = packs.iter().map(|pack| pack.blobs.len()).sum();
        if blobs < INDEX_BLOBS { Ok(()) } else { self.write_index(take(&mut packs)) }
    }

    fn write_index(&self, packs: Vec<IndexedPack>) -> Result<()> {
        if !packs.is_empty() {
            self.repository.add(FileKind::Index, self.repository.key.seal_document(&IndexFile { packs }))?;
        }
        Ok(())
    }
}
