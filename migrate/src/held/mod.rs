//! The source's model of the target's memory, built from the pages sent so far. It finds pages that need not be sent in
//! full.
//!
//! ```text
//!  page content ── unchanged from the target's retained image? ─────────────────▶ kept
//!               ── known fingerprint? ── earlier page on the same stream ──────▶ reference to that page
//!               ── last sent version cached? ── the difference is small ───────▶ delta
//!               ── otherwise ─────────────────────────────────────────────────▶ data
//! ```
//! The model relies on per-stream ordering: a page always travels on the same stream, so all earlier frames of that
//! stream have been applied when the target reads the next one. A reference therefore only points to pages of its own
//! stream.
//!
//! If the source knows which pages were written since the target retained its image, it examines only those pages.
//!
//! - [`duplicates`]: detection of duplicate pages.
//!
//! Invariant: a cached version is exactly the content last sent for its page. Every table has a fixed size; a collision
//! evicts an entry but never yields a wrong result.

mod duplicates;

use crate::{
    index::RetainedPages,
    machine::PAGE_BYTES,
    proof::{MemoryHash, PageHashes, ZERO_MARK},
    wire::batch::Round,
};
use duplicates::DuplicateIndex;
use types::{MigrationId, PageIndex};

/// Size of the cache of sent page versions for delta encoding: one second of guest writes at 64 MiB/s. A larger cache
/// costs host memory.
pub const VERSIONS_BYTES: usize = 64 << 20;

/// Maximum size of a delta. Above half a page, decoding costs more than the saved bytes are worth.
const DELTA_BYTES_MAX: usize = PAGE_BYTES / 2;

/// The content of a guest page as it was last sent to the target.
struct Version {
    page: PageIndex,
    round: Round,
    content: Box<[u8; PAGE_BYTES]>,
}

/// Direct-mapped cache of the last sent versions of pages that are sent repeatedly.
struct Versions {
    slots: Vec<Option<Version>>,
}

impl Versions {
    fn new(budget_bytes: usize) -> Self {
        Self { slots: (0..budget_bytes / PAGE_BYTES).map(|_| None).collect() }
    }

    fn slot(&mut self, page: PageIndex) -> Option<&mut Option<Version>> {
        let count = self.slots.len() as u64;
        if count == 0 { None } else { self.slots.get_mut((page.0 % count) as usize) }
    }

    fn get(&mut self, page: PageIndex) -> Option<&Version> {
        self.slot(page)?.as_ref().filter(|version| version.page == page)
    }

    fn keep(&mut self, page: PageIndex, round: Round, content: &[u8]) {
        let Some(slot) = self.slot(page) else { return };
        match slot {
            Some(version) => {
                (version.page, version.round) = (page, round);
                version.content.copy_from_slice(content);
            }
            None => {
                let content = content.try_into().expect("a page has one size");
                *slot = Some(Version { page, round, content: Box::new(content) });
            }
        }
    }

    fn forget(&mut self, page: PageIndex) {
        if let Some(slot) = self.slot(page)
            && slot.as_ref().is_some_and(|version| version.page == page)
        {
            *slot = None;
        }
    }
}

/// A compact encoding that replaces the full content of a page.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Shortcut {
    /// The page is unchanged in the memory image that the target kept from the VM's earlier stay there.
    Kept,
    /// The target already has this page's content in another page.
    Reference {
        /// Index of the target's page that already holds the content of the page being migrated.
        source: PageIndex,
        /// Hash of the content of the page that `source` refers to.
        hash: MemoryHash,
    },
    /// The page is sent as a delta against the version that the target holds.
    Delta {
        /// Migration round in which the delta's base version of the page was sent.
        base: Round,
        /// lz4-compressed XOR of the new and the old content.
        block: Vec<u8>,
    },
}

/// Whether to spend CPU time on delta encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Deltas {
    /// Try delta encoding, because the network link is the bottleneck.
    Try,
    /// Skip delta encoding, because the network link is not the bottleneck.
    Skip,
}

/// Which pages the source examines in the first round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FirstRoundScan {
    /// The source examines every guest page.
    AllPages,
    /// Only the pages written since the target host retained its image of the guest's memory. Most of them differ from
    /// that image.
    WrittenPages,
}

/// The source's record of the page contents that the target holds.
pub struct TargetContents {
    hashes: Option<PageHashes>,
    /// Page hashes of the image that the target retained from an earlier migration.
    kept: Option<RetainedPages>,
    first_round_scan: FirstRoundScan,
    versions: Versions,
    duplicates: Option<DuplicateIndex>,
    changed: Box<[u8; PAGE_BYTES]>,
}

/// Random key for page fingerprints. A guest that knew the key could craft colliding pages.
pub type FingerprintKey = [u64; 4];

impl TargetContents {
    /// Creates the migration source's record of which pages the target has, initially empty. If `hashes` is given, the
    /// hash of each sent page is stored in it.
    #[must_use]
    pub fn new(hashes: Option<PageHashes>, versions_bytes: usize) -> Self {
        Self {
            hashes,
            kept: None,
            first_round_scan: FirstRoundScan::AllPages,
            versions: Versions::new(versions_bytes),
            duplicates: None,
            changed: Box::new([0; PAGE_BYTES]),
        }
    }

    /// Enables duplicate page detection for a guest of `page_count` pages.
    #[must_use]
    pub fn with_duplicate_detection(mut self, page_count: u64, key: FingerprintKey) -> Self {
        self.duplicates = Some(DuplicateIndex::new(page_count, key));
        self
    }

    /// Records that the target's memory starts as the retained image `kept`. Must be called before any page is sent.
    pub fn use_retained_image(&mut self, kept: RetainedPages) {
        self.kept = Some(kept);
    }

    /// Returns the earlier migration in which the VM left the current target, which then retained its memory image.
    pub(crate) fn left_by(&self) -> Option<MigrationId> {
        self.kept.as_ref()?.left_by
    }

    /// Limits the first pre-copy round to the pages written since the VM last left the target, which has cached the
    /// VM's memory from that time.
    pub(crate) fn scan_written_only(&mut self) {
        self.first_round_scan = FirstRoundScan::WrittenPages;
    }

    /// Records that the page is unchanged from the retained image and will not be sent. Returns whether the page is
    /// non-zero.
    pub(crate) fn unchanged(&mut self, page: PageIndex) -> bool {
        let hash = self.kept.as_ref().map_or(ZERO_MARK, |kept| *kept.hashes.get(page));
        if let Some(hashes) = &mut self.hashes {
            hashes.set_hash(page, hash);
        }
        hash != ZERO_MARK
    }

    /// Returns the hashes of the sent pages, if memory verification is on.
    pub fn hashes(&mut self) -> Option<&mut PageHashes> {
        self.hashes.as_mut()
    }

    /// Records that `pages` will be sent to the target as zero pages, and forgets their previous contents.
    pub(crate) fn zero(&mut self, pages: std::ops::Range<u64>) {
        if let Some(hashes) = &mut self.hashes {
            hashes.set_zeros(pages.clone());
        }
        for page in pages {
            self.versions.forget(PageIndex(page));
            if let Some(twins) = &mut self.duplicates {
                twins.forget(PageIndex(page));
            }
        }
    }

    /// Records that `page` will be sent with `content`, and returns a cheaper encoding than the full page if there is
    /// one. Must be called in send order. `same_stream` tells whether another page is sent on the same stream as
    /// `page`.
    pub(crate) fn data(
        &mut self,
        page: PageIndex,
        round: Round,
        content: &[u8],
        deltas: Deltas,
        same_stream: impl Fn(PageIndex) -> bool,
    ) -> Option<Shortcut> {
        let mut shortcut = None;
        if let Some(hashes) = &mut self.hashes {
            hashes.set(page, content);
        }
        // Unless the network is the bottleneck, sending a dirty page is faster than comparing it with the target's
        // retained image.
        let compares =
            round == Round(1) && (self.first_round_scan == FirstRoundScan::AllPages || deltas == Deltas::Try);
        if compares
            && let Some(kept) = &self.kept
            && kept.hashes.get(page) == blake3::hash(content).as_bytes()
        {
            self.versions.forget(page);
            return Some(Shortcut::Kept);
        }
        if let Some(twins) = &mut self.duplicates
            && let Some(source) = twins.find(page, content, same_stream)
        {
            shortcut = Some(Shortcut::Reference { source, hash: twins.hash(page, content) });
        }
        if deltas == Deltas::Skip {
            self.versions.forget(page);
            return shortcut;
        }
        if shortcut.is_none() {
            shortcut = self.delta(page, content);
        }
        // Cache pages for delta encoding only after the first pre-copy round, most of whose pages are never resent.
        if round > Round(1) {
            self.versions.keep(page, round, content);
        } else {
            self.versions.forget(page);
        }
        shortcut
    }

    fn delta(&mut self, page: PageIndex, content: &[u8]) -> Option<Shortcut> {
        let version = self.versions.get(page)?;
        for ((out, new), old) in self.changed.iter_mut().zip(content).zip(version.content.iter()) {
            *out = new ^ old;
        }
        let block = lz4_flex::block::compress(&self.changed[..]);
        (block.len() <= DELTA_BYTES_MAX).then_some(Shortcut::Delta { base: version.round, block })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a page of incompressible content.
    fn page(fill: u64) -> Vec<u8> {
        let mut content = vec![0; PAGE_BYTES];
        blake3::Hasher::new().update(&fill.to_le_bytes()).finalize_xof().fill(&mut content);
        content
    }

    fn held(pages: u64) -> TargetContents {
        TargetContents::new(Some(PageHashes::new(pages)), 8 * PAGE_BYTES)
            .with_duplicate_detection(pages, [5; 4])
    }

    #[test]
    fn a_second_page_of_the_same_content_is_a_reference_as_long_as_the_first_has_it() {
        let mut held = held(10);
        let content = page(1);
        let mut send = |at, content: &[u8], same: bool| {
            held.data(PageIndex(at), Round(1), content, Deltas::Skip, |_| same)
        };
        assert_eq!(send(0, &content, true), None);
        assert_eq!(send(1, &content, false), None, "on another stream");
        let hash = *blake3::hash(&content).as_bytes();
        assert_eq!(send(2, &content, true), Some(Shortcut::Reference { source: PageIndex(1), hash }));
        assert_eq!(send(1, &page(2), true), None);
        assert_eq!(send(3, &content, true), None, "page 1 is something else now");
        held.zero(3..4);
        assert_eq!(held.data(PageIndex(4), Round(1), &content, Deltas::Skip, |_| true), None);
    }

    fn keeping(page_count: u64, content: &[u8]) -> TargetContents {
        let mut hashes = PageHashes::new(page_count);
        hashes.set(PageIndex(3), content);
        let mut held = held(page_count);
        held.use_retained_image(RetainedPages { hashes, left_by: Some(MigrationId(6)) });
        held
    }

    #[test]
    fn what_was_written_is_compared_with_what_was_kept_only_on_a_slow_link() {
        let content = page(1);
        let send =
            |held: &mut TargetContents, deltas| held.data(PageIndex(3), Round(1), &content, deltas, |_| true);
        let mut held = keeping(10, &content);
        assert_eq!(send(&mut held, Deltas::Skip), Some(Shortcut::Kept), "any page may be as it was");
        held.scan_written_only();
        assert_eq!(send(&mut held, Deltas::Skip), None);
        assert_eq!(send(&mut held, Deltas::Try), Some(Shortcut::Kept));
    }

    #[test]
    fn the_hashes_of_pages_that_are_not_looked_at_are_those_of_the_target() {
        let content = page(1);
        let mut held = keeping(10, &content);
        assert_eq!(held.left_by(), Some(MigrationId(6)));
        assert!(held.unchanged(PageIndex(3)) && !held.unchanged(PageIndex(4)));
        let mut expected = PageHashes::new(10);
        expected.set(PageIndex(3), &content);
        assert_eq!(held.hashes().unwrap().combine(), expected.combine());
    }

    #[test]
    fn a_small_change_of_a_page_sent_again_is_a_delta() {
        let mut held = held(100);
        let mut content = page(1);
        let mut send =
            |round, content: &[u8], deltas| held.data(PageIndex(5), Round(round), content, deltas, |_| true);
        assert_eq!(send(1, &content, Deltas::Try), None);
        content[7] ^= 1;
        assert_eq!(send(2, &content, Deltas::Try), None, "only what is sent again is kept");
        content[9] ^= 1;
        assert!(matches!(send(3, &content, Deltas::Try), Some(Shortcut::Delta { base: Round(2), .. })));
        assert_eq!(send(4, &page(9), Deltas::Try), None, "all of it has changed");
        assert_eq!(send(5, &page(9), Deltas::Skip), None);
        assert_eq!(send(6, &page(9), Deltas::Try), None, "what was not kept is no base");
    }

    #[test]
    fn the_kept_versions_stay_within_their_budget() {
        let mut held = held(100);
        for at in 0..100 {
            held.data(PageIndex(at), Round(2), &page(at), Deltas::Try, |_| true);
        }
        assert_eq!(held.versions.slots.iter().flatten().count(), 8);
        assert!(held.versions.get(PageIndex(99)).is_some() && held.versions.get(PageIndex(3)).is_none());
        assert!(
            TargetContents::new(None, 0)
                .data(PageIndex(0), Round(2), &page(1), Deltas::Try, |_| true)
                .is_none()
        );
    }
}
