//! The engine's work on the journals of its block maps, and the format that has them.

use super::catalog::Catalog;
use super::engine::Engine;
use super::read::reader::lose_map;
use crate::log::LogError;
use crate::map::{DELTA_BYTES_MAX, MapError, TreeId};

/// Number of records that are compacted for each update, so that compaction outpaces the growth of the journals.
const COMPACTION_PACE: usize = 4;

impl<T> Engine<T> {
    /// Switches the store to the formats of feature level 7, which older releases can't open.
    ///
    /// # Errors
    /// Fails if the log can't be written.
    pub fn upgrade_format(&mut self) -> Result<(), LogError> {
        if self.reader.look(|catalog| catalog.is_upgraded) {
            return Ok(());
        }
        self.reader.change(Catalog::upgrade);
        // A replay must use journals too, or its dirty pages might not fit on the disk.
        self.checkpoint()
    }

    /// Turns the deltas that no journal has yet into dirty pages.
    pub(super) fn log_deltas(&self) {
        loop {
            self.reader.yield_to_waiters();
            match self.reader.look_up(|catalog, pages| catalog.maps.log_deltas(pages)) {
                Ok(true) => {}
                Ok(false) => return,
                Err(error) => self.reader.change(|catalog| catalog.lose_journal(&error)),
            }
        }
    }

    /// Bounds the memory of the deltas and the length of the journals, in step with the updates.
    pub(super) fn tidy_journals(&self) {
        let updates = self.reader.change(|catalog| catalog.maps.take_updates());
        if updates == 0 || self.headroom() < 2 * self.segment_blocks() {
            return;
        }
        let leaves = self.reader.change(|catalog| catalog.maps.crowded_leaves(updates));
        self.reader
            .prefetch(|catalog| leaves.iter().filter_map(|leaf| catalog.maps.missing_for(*leaf)).collect());
        for leaf in leaves {
            self.reader.change_after_yield(|catalog| catalog.maps.absorb_deltas(leaf));
        }
        if let Err(error) = self
            .reader
            .look_up(|catalog, pages| catalog.maps.compact_journals(pages, COMPACTION_PACE * updates))
        {
            self.reader.change(|catalog| catalog.lose_journal(&error));
        }
    }
}

impl Catalog {
    pub(super) fn upgrade(&mut self) {
        self.is_upgraded = true;
        self.maps.enable_journals(DELTA_BYTES_MAX);
    }

    /// Drops a layer without releasing its blocks, because its leaves still list those that its deltas have released.
    pub(super) fn lose_journal(&mut self, error: &MapError) {
        tracing::error!(%error, "the journal of a map is damaged");
        self.maps.drop_root(error.key().tree);
        self.invalidate_dependents(error.key().tree);
    }

    pub(super) fn invalidate_dependents(&mut self, tree: TreeId) {
        for volume in self.dependents(vec![tree]) {
            lose_map(self, volume);
        }
    }
}
