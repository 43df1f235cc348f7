//! Index of the page hashes of a memory image that a host has retained, so that a return migration transfers only the
//! changed pages.
//!
//! ```text
//! u32 "PGHX" │ u16 version │ u64 pages of memory │ u64 migration │ run … run │ u32 0
//! run = u32 pages │ u64 first page │ pages × blake3 hash          pages with content only, ascending
//! ```
//! All numbers are little-endian. The same format is stored beside the retained image and sent from the target to the
//! source. The index only states what the target holds; memory verification
//! checks that the final memory is correct.
//!
//! The migration field identifies the migration by which the VM left the host. A source that received the VM by that
//! same migration, and has tracked dirty pages since, only needs to examine those pages.

use crate::{
    proof::{MemoryHash, PageHashes, ZERO_MARK},
    wire::WireError,
};
use types::{MigrationId, PageIndex};

const MAGIC: &[u8; 4] = b"PGHX";

const VERSION: u16 = 2;

const HEAD_BYTES: usize = 4 + 2 + 8;
const RUN_HEAD_BYTES: usize = 4 + 8;
const HASH_BYTES: usize = size_of::<MemoryHash>();

/// Maximum size in bytes of a retained memory image's page hash index; enough for 8 GiB of non-zero pages. A larger
/// guest is transferred in full on its return migration.
pub const INDEX_BYTES_MAX: usize = 64 << 20;

/// Upper bound on the number of page hashes in an index.
pub const PAGES_MAX: u64 = (INDEX_BYTES_MAX / size_of::<MemoryHash>()) as u64;

/// Description of the memory image that a host retained after a VM migrated away.
#[derive(Debug, Clone)]
pub struct RetainedPages {
    /// Hashes of all pages of the retained memory image.
    pub hashes: PageHashes,
    /// The migration that took the VM away from this host and left this memory image behind, if known.
    pub left_by: Option<MigrationId>,
}

/// Encodes the page hashes of a retained memory image. Returns `None` if the
/// result would exceed [`INDEX_BYTES_MAX`].
#[must_use]
pub fn encode(kept: &RetainedPages) -> Option<Vec<u8>> {
    let hashes = &kept.hashes;
    let mut out = Vec::new();
    out.extend_from_slice(MAGIC);
    out.extend_from_slice(&VERSION.to_le_bytes());
    out.extend_from_slice(&hashes.page_count().to_le_bytes());
    // Write the id of the migration after which this memory image was retained, or 0 (never a valid id) if unknown.
    out.extend_from_slice(&kept.left_by.map_or(0, |migration| migration.0).to_le_bytes());
    let mut page = 0;
    while page < hashes.page_count() {
        let is_full = |page: &u64| hashes.get(PageIndex(*page)) != &ZERO_MARK;
        let run = (page..hashes.page_count()).take_while(is_full).count() as u64;
        if run > 0 {
            if out.len() as u64 + RUN_HEAD_BYTES as u64 + run * HASH_BYTES as u64 > INDEX_BYTES_MAX as u64 {
                return None;
            }
            out.extend_from_slice(&u32::try_from(run).ok()?.to_le_bytes());
            out.extend_from_slice(&page.to_le_bytes());
            (page..page + run).for_each(|page| out.extend_from_slice(hashes.get(PageIndex(page))));
        }
        page += run + 1;
    }
    out.extend_from_slice(&0_u32.to_le_bytes());
    Some(out)
}

/// Decodes an index of any supported version for a guest of `page_count` pages.
///
/// # Errors
/// [`WireError::Index`] if the bytes are malformed or describe a different memory size.
pub fn decode(bytes: &[u8], page_count: u64) -> Result<RetainedPages, WireError> {
    let mut rest = bytes;
    let mut take = |count: usize| {
        let (head, tail) = rest.split_at_checked(count).ok_or(WireError::Index)?;
        rest = tail;
        Ok(head)
    };
    let head: &[u8] = take(HEAD_BYTES)?;
    if head != [&MAGIC[..], &VERSION.to_le_bytes(), &page_count.to_le_bytes()].concat() {
        return Err(WireError::Index);
    }
    let migration = u64::from_le_bytes(take(8)?.try_into().expect("cut to this length"));
    let left_by = (migration != 0).then_some(MigrationId(migration));
    let mut hashes = PageHashes::new(page_count);
    let mut next = 0_u64;
    loop {
        let run = u32::from_le_bytes(take(4)?.try_into().expect("cut to this length"));
        if run == 0 {
            break;
        }
        let first = u64::from_le_bytes(take(8)?.try_into().expect("cut to this length"));
        let end = first.checked_add(u64::from(run)).filter(|end| first >= next && *end <= page_count);
        let end = end.ok_or(WireError::Index)?;
        let of_run = take(run as usize * HASH_BYTES)?;
        for (page, hash) in (first..end).zip(of_run.chunks_exact(HASH_BYTES)) {
            hashes.set_hash(PageIndex(page), hash.try_into().expect("cut to this length"));
        }
        next = end;
    }
    if rest.is_empty() { Ok(RetainedPages { hashes, left_by }) } else { Err(WireError::Index) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kept(pages: &[u64]) -> RetainedPages {
        let mut hashes = PageHashes::new(1000);
        pages.iter().for_each(|page| hashes.set_hash(PageIndex(*page), [*page as u8 + 1; HASH_BYTES]));
        RetainedPages { hashes, left_by: Some(MigrationId(77)) }
    }

    #[test]
    fn an_index_comes_back_as_it_was() {
        for pages in [&[][..], &[0], &[0, 1, 2, 500, 501, 999]] {
            let bytes = encode(&kept(pages)).unwrap();
            let back = decode(&bytes, 1000).unwrap();
            assert_eq!(back.left_by, Some(MigrationId(77)));
            for page in (0..1000).map(PageIndex) {
                assert_eq!(back.hashes.get(page), kept(pages).hashes.get(page), "{page}");
            }
        }
        let unknown = RetainedPages { left_by: None, ..kept(&[]) };
        assert_eq!(decode(&encode(&unknown).unwrap(), 1000).unwrap().left_by, None);
    }

    #[test]
    fn what_is_no_index_of_this_memory_is_refused() {
        let bytes = encode(&kept(&[3, 4, 900])).unwrap();
        assert_eq!(decode(&bytes, 999).err(), Some(WireError::Index));
        for length in 0..bytes.len() {
            assert_eq!(decode(&bytes[..length], 1000).err(), Some(WireError::Index), "cut at {length}");
        }
        let longer = [&bytes[..], &[0]].concat();
        assert_eq!(decode(&longer, 1000).err(), Some(WireError::Index));
        // Corrupt the first page run's start, so that it lies after the next run or extends past the end of memory.
        for value in [999_u64, u64::MAX] {
            let (mut wrong, at) = (bytes.clone(), HEAD_BYTES + 8 + 4);
            wrong[at..at + 8].copy_from_slice(&value.to_le_bytes());
            assert_eq!(decode(&wrong, 1000).err(), Some(WireError::Index));
        }
        let mut newer = bytes.clone();
        newer[4] = 3;
        assert_eq!(decode(&newer, 1000).err(), Some(WireError::Index));
    }
}
