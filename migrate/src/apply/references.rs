//! Resolves duplicate pages, which arrive as references to the content of other pages.
//!
//! ```text
//!  reference ── content in the cache? ───── yes ──────────────────────────────────┐
//!           └─ read the referenced page, hash it, and the hash matches ──────────┴─▶ run of pages ── one write
//! ```
//! Invariants: content is checked against its hash before use; a pending run is written before any other access to
//! guest memory.

use crate::machine::{PAGE_BYTES, TargetVm, VmError};
use crate::proof::MemoryHash;
use bytes::Bytes;
use types::PageIndex;

/// Number of page contents that the reference resolver caches (64 KiB in total). Few are needed: a guest that writes
/// many identical pages uses few distinct contents at a time.
const CACHE_ENTRIES: usize = 16;

/// Maximum number of pages per write: 1 MiB, an efficient size for one system call.
const RUN_PAGES_MAX: usize = 256;

/// Handles frames that refer to a duplicate page: looks the content up in a cache of recently referenced pages, and
/// batches the writes to guest memory.
#[derive(Debug, Default)]
pub(super) struct ReferenceResolver {
    /// Recently referenced page contents, direct-mapped by hash.
    contents: [Option<(MemoryHash, Bytes)>; CACHE_ENTRIES],
    /// A run of consecutive resolved pages that still has to be written to guest memory.
    run: Option<(PageIndex, Vec<Bytes>)>,
}

impl ReferenceResolver {
    /// Resolves a duplicate-page reference: returns the content with `hash`, from the cache or else from guest page
    /// `source`. Returns `None` if that page has not been written (`is_written` is false) or has different content.
    pub(super) fn content<V: TargetVm>(
        &mut self,
        vm: &V,
        source: PageIndex,
        hash: MemoryHash,
        is_written: bool,
    ) -> Result<Option<Bytes>, VmError> {
        let at = usize::from(hash[0]) % CACHE_ENTRIES;
        if let Some((_, content)) = self.contents[at].as_ref().filter(|(known, _)| *known == hash) {
            // A cache hit is valid even if the source page has changed since, because entries are keyed by content
            // hash.
            return Ok(Some(content.clone()));
        }
        if !is_written {
            return Ok(None);
        }
        // Write the buffered pages to guest memory first, because the `source` page may be among them.
        self.write(vm)?;
        let mut content = vec![0; PAGE_BYTES];
        vm.read_pages(source, &mut content)?;
        if blake3::hash(&content).as_bytes() != &hash {
            return Ok(None);
        }
        let content = Bytes::from(content);
        self.contents[at] = Some((hash, content.clone()));
        Ok(Some(content))
    }

    /// Queues `content` for `page`; consecutive pages are written together.
    pub(super) fn put<V: TargetVm>(
        &mut self,
        vm: &V,
        page: PageIndex,
        content: Bytes,
    ) -> Result<(), VmError> {
        if let Some((first, run)) = &mut self.run
            && first.0 + run.len() as u64 == page.0
            && run.len() < RUN_PAGES_MAX
        {
            run.push(content);
            return Ok(());
        }
        self.write(vm)?;
        self.run = Some((page, vec![content]));
        Ok(())
    }

    /// Writes the pending run of pages to guest memory.
    pub(super) fn write<V: TargetVm>(&mut self, vm: &V) -> Result<(), VmError> {
        match self.run.take() {
            Some((first, run)) => vm.write_pieces(first, &run),
            None => Ok(()),
        }
    }
}
