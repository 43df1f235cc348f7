//! Presents the disks of a backup to the readers of guest file systems.

use crate::error::{Error, Result};
use crate::format::{BlobKind, Id};
use crate::layout::{CHUNK_BYTES, PieceMap, Root};
use crate::parallel::lock;
use crate::repository::{Index, Repository};
use backup_files::LostData;
use backup_protocol::{BackupId, DISK_PREFIX, FileQuery, PIECE_BYTES, Reply};
use bootdisk::{Disk, ReadDone, ReadError};
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

/// Number of cached chunks for all disks together. Readers alternate between metadata and content.
const CACHED_CHUNKS: usize = 32;

pub fn serve(repository: &Repository, backup: BackupId, query: &FileQuery) -> Result<Reply> {
    let (root, index) = Root::open(repository, backup)?;
    let chunks = Arc::new(Chunks {
        repository: repository.clone(),
        index,
        cache: Mutex::default(),
        failure: Mutex::default(),
    });
    let mut disks: Vec<Arc<dyn Disk>> = Vec::new();
    let parts = root.manifest.description.parts.iter().filter(|part| part.folder.starts_with(DISK_PREFIX));
    for part in parts.filter(|part| query.disk.as_ref().is_none_or(|only| *only == part.folder)) {
        let pieces = root.pieces(repository, &chunks.index, &part.folder)?;
        disks.push(Arc::new(StoredDisk { chunks: chunks.clone(), pieces, size_bytes: part.size_bytes }));
    }
    let result = backup_files::serve(disks, query, &mut |event, data| repository.daemon.send(&event, data));
    // A reader may have taken a failed read for a fault of the file system.
    match lock(&chunks.failure).take() {
        // The affected entries have been sent with their problem.
        Some(Error::Damaged { .. }) if result.is_ok() => Ok(Reply::Empty),
        Some(error) => Err(error),
        None => result.map(|()| Reply::Empty).map_err(Error::Reported),
    }
}

struct Chunks {
    repository: Repository,
    index: Index,
    /// Most recently used first; `None` for a damaged chunk.
    cache: Mutex<VecDeque<(Id, Option<Bytes>)>>,
    /// The last error of a read.
    failure: Mutex<Option<Error>>,
}

impl Chunks {
    fn get(&self, id: Id) -> Result<Bytes, ReadError> {
        let mut cache = lock(&self.cache);
        let cached =
            cache.iter().position(|(cached, _)| *cached == id).and_then(|position| cache.remove(position));
        let data = match cached {
            Some((_, data)) => data,
            // After an outage, later damage must not take the place of its error.
            None if lock(&self.failure).as_ref().is_some_and(|it| !matches!(it, Error::Damaged { .. })) => {
                return Err("the target is unavailable".into());
            }
            None => match self.index.read(&self.repository, (BlobKind::Data, id)) {
                Ok(data) => Some(data.into()),
                Err(error) => match lock(&self.failure).insert(error) {
                    Error::Damaged { .. } => None,
                    error => return Err(error.to_string().into()),
                },
            },
        };
        cache.push_front((id, data.clone()));
        cache.truncate(CACHED_CHUNKS);
        Ok(data.ok_or(LostData)?)
    }
}

struct StoredDisk {
    chunks: Arc<Chunks>,
    pieces: PieceMap,
    size_bytes: u64,
}

impl StoredDisk {
    fn read_range(&self, offset: u64, len: usize) -> Result<Bytes, ReadError> {
        if offset.saturating_add(len as u64) > self.size_bytes {
            return Err("the read ends beyond the disk".into());
        }
        let (mut data, mut done) = (vec![0; len], 0);
        while done < len {
            let position = offset + done as u64;
            let in_piece = (position % PIECE_BYTES) as usize;
            let start = in_piece % CHUNK_BYTES;
            let count = (len - done).min(CHUNK_BYTES - start);
            if let Some(piece) = self.pieces.get(&u32::try_from(position / PIECE_BYTES)?) {
                let chunk = self.chunks.get(piece.chunks[in_piece / CHUNK_BYTES])?;
                data[done..][..count]
                    .copy_from_slice(chunk.get(start..start + count).ok_or("a chunk is too short")?);
            }
            done += count;
        }
        Ok(data.into())
    }
}

impl Disk for StoredDisk {
    fn bytes(&self) -> u64 {
        self.size_bytes
    }

    fn read(&self, offset: u64, len: usize, done: ReadDone) {
        done(self.read_range(offset, len));
    }
}
