//! Writes, reads and compacts the [journals](super::journal).

use super::cache::{InMemory, MapError, Maps, MissingPage, PageReader};
use super::journal::{Compaction, LEAF_DELTAS_MAX, page_key};
use super::page::{JOURNAL_RECORDS, LEAF_BLOCKS, PageError};
use crate::keys::{PageKey, TreeId};
use crate::safety::Rule;
use std::ops::Range;
use types::Sequence;

impl Maps {
    /// Turns journals on, with this memory limit for their deltas.
    pub fn enable_journals(&mut self, bytes_max: usize) {
        self.journals.bytes_max = bytes_max;
    }

    /// Returns the page numbers of each journal, for a checkpoint.
    pub fn journal_pages(&self) -> impl Iterator<Item = (TreeId, Range<u64>)> {
        self.journals.all.iter().map(|(tree, journal)| (*tree, journal.pages.clone()))
    }

    /// Returns an upper bound on the leaves and journal pages that `updates` scattered updates make dirty.
    #[must_use]
    pub fn pages_dirtied_by(&self, updates: u64) -> u64 {
        if self.journals.bytes_max == 0 || self.journals.is_crowded() {
            return updates;
        }
        let absorbed = (self.journals.deltas as u64 + updates) / LEAF_DELTAS_MAX as u64;
        updates.min(absorbed + updates.div_ceil(JOURNAL_RECORDS as u64))
    }

    /// Returns the topmost uncached page on the path to a page of a tree's journal.
    pub fn missing_for_journal(&mut self, tree: TreeId, number: u64) -> Option<MissingPage> {
        self.missing_for(page_key(tree, number))
    }

    /// Restores a tree's deltas from the next page of its journal.
    ///
    /// # Errors
    /// Fails if the page is unavailable. The tree's content is then unknown.
    pub fn read_journal(
        &mut self,
        reader: &dyn PageReader,
        tree: TreeId,
        number: u64,
    ) -> Result<(), MapError> {
        self.journals.change(tree, |journal| {
            journal.pages = if journal.pages.is_empty() { number } else { journal.pages.start }..number + 1;
        });
        let key = page_key(tree, number);
        if !self.load(reader, key)? {
            return Err(MapError::Page { key, source: PageError::OutOfPlace });
        }
        if let Some(slot) = self.pages.remove(&key) {
            let records = slot
                .page
                .journal_records()
                .filter(|it| it.entry.is_some() || Rule::AbsorbedDeltasEnd.holds());
            self.journals.change(tree, |journal| records.for_each(|record| journal.deltas.restore(record)));
        }
        self.shrink();
        Ok(())
    }

    /// Puts pending records into one new, dirty journal page. Returns `false` if there are none.
    ///
    /// # Errors
    /// Fails if an ancestor of that page is unavailable.
    pub fn log_deltas(&mut self, reader: &dyn PageReader) -> Result<bool, MapError> {
        let Some(&tree) = self.journals.pending.first() else { return Ok(false) };
        let key = page_key(tree, self.journals.all[&tree].pages.end);
        self.ensure(reader, key)?;
        let (records, is_half_obsolete) = self.journals.change(tree, |journal| {
            journal.pages.end += 1;
            (journal.deltas.take_pending(JOURNAL_RECORDS), journal.is_half_obsolete())
        });
        self.page_mut(key).set_journal_records(&records);
        // A child without a sequence number would count as absent until it is written.
        self.touch(key, Sequence(1));
        self.journals.to_compact.extend(is_half_obsolete.then_some(tree));
        Ok(true)
    }

    /// Returns the number of updates since the last call, which sets the pace of the background work.
    pub fn take_updates(&mut self) -> usize {
        std::mem::take(&mut self.journals.updates)
    }

    /// Advances the compaction of journals by about `records` records.
    ///
    /// # Errors
    /// Fails if an ancestor of a journal page is unavailable.
    pub fn compact_journals(&mut self, reader: &dyn PageReader, records: usize) -> Result<(), MapError> {
        let journals = &mut self.journals;
        if journals.compaction.is_none() {
            let due = journals.to_compact.pop_first().filter(|tree| journals.all[tree].is_half_obsolete());
            journals.compaction =
                due.map(|tree| Compaction { tree, from: Some(0), keep_from: journals.all[&tree].pages.end });
        }
        let Some(Compaction { tree, from, keep_from }) = journals.compaction else { return Ok(()) };
        if let Some(from) = from.filter(|_| Rule::CompactionKeepsDeltas.holds()) {
            let from = journals.change(tree, |journal| journal.deltas.log_again(from, records));
            journals.compaction = Some(Compaction { tree, from, keep_from });
            return Ok(());
        }
        for _ in 0..records.div_ceil(JOURNAL_RECORDS) {
            if !self.drop_journal_page(reader, tree, keep_from)? {
                self.journals.compaction = None;
                break;
            }
        }
        Ok(())
    }

    /// Drops the oldest page of a tree's journal if its number is below `end`, and returns whether it did.
    pub(super) fn drop_journal_page(
        &mut self,
        reader: &dyn PageReader,
        tree: TreeId,
        end: u64,
    ) -> Result<bool, MapError> {
        let oldest = self.journals.all.get(&tree).and_then(|journal| journal.pages.clone().next());
        let Some(key) = oldest.filter(|number| *number < end).map(|number| page_key(tree, number)) else {
            return Ok(false);
        };
        if let Some((above, _)) = key.parent()
            && self.load(reader, above)?
        {
            self.prune(key);
        }
        self.journals.change(tree, |journal| journal.pages.start += 1);
        Ok(true)
    }

    /// Returns the next leaves that should absorb their deltas to free memory, with at least `deltas` of them in all.
    /// The sweep goes round all trees, so it meets the leaves that have collected deltas for longest.
    pub fn crowded_leaves(&mut self, mut deltas: usize) -> Vec<PageKey> {
        let (journals, mut leaves) = (&mut self.journals, Vec::new());
        while deltas > 0 && journals.is_crowded() {
            let (first, from) = journals.sweep.take().unwrap_or((TreeId(0), 0));
            let next = journals.all.range(first..).find_map(|(tree, journal)| {
                let from = if *tree == first { from } else { 0 };
                Some(PageKey::leaf_of(*tree, journal.deltas.first_in(from..u64::MAX, Sequence(0))?))
            });
            let Some(leaf) = next else { break };
            journals.sweep = Some((leaf.tree, leaf.first_block() + LEAF_BLOCKS));
            deltas = deltas.saturating_sub(journals.count(leaf));
            leaves.push(leaf);
        }
        leaves
    }

    /// Lets a leaf absorb its deltas. It keeps them if its page would have to be read first.
    pub fn absorb_deltas(&mut self, leaf: PageKey) {
        if let Ok(true) = self.load(&InMemory, leaf) {
            self.touch(leaf, Sequence(0));
        }
        self.shrink();
    }
}
