//! Packs, the files that hold blobs. Numbers are little-endian.
//!
//! ```text
//!  pack:   sealed blob* | sealed header | length of the sealed header: u32
//!  header: (flags: u8 | length: u32 | uncompressed length: u32, if compressed | ID)*
//! ```

use super::blob::{Blob, BlobKind, Handle};
use super::{id::Id, key::Key};
use bytes::Buf as _;
use std::num::NonZeroU32;

/// Size of the length at the end of a pack.
pub const TRAILER_BYTES: u64 = 4;
const COMPRESSED_FLAG: u8 = 2;
/// Size of a header's entry for a blob that is not compressed.
const ENTRY_BYTES: u64 = 1 + 4 + 32;

/// Compresses and encrypts a blob, whose offset remains to be set.
pub fn seal_blob(key: &Key, (kind, id): Handle, plain: &[u8]) -> (Blob, Vec<u8>) {
    // Incompressible data is marked as compressed too, or `restic prune` would rewrite it.
    let compressed =
        zstd::bulk::compress(plain, zstd::DEFAULT_COMPRESSION_LEVEL).ok().filter(|_| !plain.is_empty());
    let sealed = key.seal(compressed.as_deref().unwrap_or(plain));
    let uncompressed_length = compressed.and(NonZeroU32::new(plain.len() as u32));
    (Blob { id, kind, offset: 0, length: sealed.len() as u32, uncompressed_length }, sealed)
}

/// Returns a blob's content, provided that it has the right hash.
pub fn open_blob(key: &Key, blob: &Blob, sealed: &[u8]) -> Option<Vec<u8>> {
    let mut plain = key.open(sealed)?;
    if let Some(length) = blob.uncompressed_length {
        plain = zstd::bulk::decompress(&plain, length.get() as usize).ok()?;
    }
    (Id::of(&plain) == blob.id).then_some(plain)
}

/// Returns a blob as it is stored in `pack`, provided that it is intact.
pub fn intact_blob<'a>(key: &Key, blob: &Blob, pack: &'a [u8]) -> Option<&'a [u8]> {
    let sealed = pack.get(blob.offset as usize..)?.get(..blob.length as usize)?;
    open_blob(key, blob, sealed).map(|_| sealed)
}

/// Returns the size of the pack that consists of these blobs.
pub fn size(blobs: &[Blob]) -> u64 {
    let stored =
        |blob: &Blob| u64::from(blob.length) + ENTRY_BYTES + blob.uncompressed_length.map_or(0, |_| 4);
    blobs.iter().map(stored).sum::<u64>() + Key::OVERHEAD_BYTES as u64 + TRAILER_BYTES
}

/// Completes a pack that holds `blobs`.
pub fn append_header(key: &Key, blobs: &[Blob], pack: &mut Vec<u8>) {
    let mut header = Vec::new();
    for blob in blobs {
        header.push(blob.kind as u8 | blob.uncompressed_length.map_or(0, |_| COMPRESSED_FLAG));
        header.extend(blob.length.to_le_bytes());
        header.extend(blob.uncompressed_length.iter().flat_map(|length| length.get().to_le_bytes()));
        header.extend(blob.id.0);
    }
    let sealed = key.seal(&header);
    pack.extend_from_slice(&sealed);
    pack.extend((sealed.len() as u32).to_le_bytes());
}

pub fn open_header(key: &Key, sealed: &[u8]) -> Option<Vec<Blob>> {
    let header = key.open(sealed)?;
    let (mut rest, mut blobs, mut offset) = (&header[..], Vec::new(), 0_u32);
    while let Ok(flags) = rest.try_get_u8() {
        let kind = *[BlobKind::Data, BlobKind::Tree].get(usize::from(flags & !COMPRESSED_FLAG))?;
        let length = rest.try_get_u32_le().ok()?;
        let plain_bytes = if flags & COMPRESSED_FLAG == 0 { 0 } else { rest.try_get_u32_le().ok()? };
        let mut id = Id([0; 32]);
        rest.try_copy_to_slice(&mut id.0).ok()?;
        blobs.push(Blob { id, kind, offset, length, uncompressed_length: NonZeroU32::new(plain_bytes) });
        offset = offset.checked_add(length)?;
    }
    Some(blobs)
}
