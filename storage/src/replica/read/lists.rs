//! Lists of a volume's blocks: changed, void or allocated.
//!
//! Building a list may scan the whole map. It is done in slices, so that other requests wait for at most one slice:
//! resyncs and scrubs request lists while guests read and write.

use super::reader::{Reader, lose_map, of_map, unknown};
use crate::map::{Content, ListSlice, MapError, PageReader};
use crate::replica::catalog::Catalog;
use crate::replica::merged::Precision;
use crate::replica::views::Changes;
use crate::types::View;
use std::io;
use std::ops::Range;
use types::{BlockIndex, VolumeId};

/// Number of blocks looked up per acquisition of the catalog lock.
const LOOKUP_BLOCKS: usize = 256;

impl Reader {
    /// Lists the blocks in which the live volume or a snapshot (the view) differs from an earlier snapshot.
    ///
    /// # Errors
    /// Fails if this replica lacks the view or the snapshot, or if its map can't be read.
    pub fn changed(&self, volume: VolumeId, changes: &Changes) -> io::Result<Vec<BlockIndex>> {
        let changed = ListSlice::gather(changes.range.clone(), changes.limit, |range, limit| {
            let slice = Changes { range, limit, ..changes.clone() };
            self.look_up_or_invalidate(volume, |catalog, pages| catalog.changed(pages, volume, &slice))
        });
        changed?.ok_or_else(unknown)
    }

    /// Lists at most `limit` blocks in `range` that are void: a truncation has invalidated their last write.
    ///
    /// # Errors
    /// Fails if the block map can't be read.
    pub fn voided(
        &self,
        volume: VolumeId,
        range: Range<BlockIndex>,
        limit: usize,
    ) -> io::Result<Vec<BlockIndex>> {
        let voided = ListSlice::gather(range, limit, |range, limit| {
            let slice = |catalog: &mut Catalog, pages: &dyn PageReader| {
                catalog.voided(pages, volume, range.clone(), limit).map(Some)
            };
            self.look_up_or_invalidate(volume, slice)
        });
        Ok(voided?.unwrap_or_default())
    }

    /// Lists at most `limit` blocks of `range` that hold data in a view, in ascending order.
    ///
    /// # Errors
    /// Fails if this replica lacks the view, or if its map can't be read.
    pub fn allocated(
        &self,
        volume: VolumeId,
        view: View,
        range: Range<BlockIndex>,
        limit: usize,
    ) -> io::Result<Vec<BlockIndex>> {
        let mut found = Vec::new();
        let mut from = range.start;
        loop {
            let (limit_now, range) = (limit - found.len(), from..range.end);
            let written = ListSlice::gather(range, limit_now, |range, limit| {
                self.look_up_or_invalidate(volume, |catalog, pages| {
                    catalog.written_with_data(pages, (volume, view), &range, limit)
                })
            });
            let written = written?.ok_or_else(unknown)?;
            let Some(last) = written.last().copied() else { return Ok(found) };
            let is_all = written.len() < limit_now;
            for some in written.chunks(LOOKUP_BLOCKS) {
                found.extend(self.with_data(volume, view, some)?);
            }
            if is_all || found.len() >= limit {
                return Ok(found);
            }
            from = BlockIndex(last.0 + 1);
        }
    }

    fn with_data(&self, volume: VolumeId, view: View, blocks: &[BlockIndex]) -> io::Result<Vec<BlockIndex>> {
        self.look_up_or_invalidate(volume, |catalog, pages| {
            let Some(top) = catalog.top_of(volume, view) else { return Ok(Vec::new()) };
            let mut found = Vec::new();
            for block in blocks {
                let seen = catalog.resolve(pages, volume, top, *block, Precision::Content)?;
                // List a block whose content is lost as data, not as a hole. Otherwise it could never be discarded,
                // because the volume's owner skips holes when it discards.
                found.extend((seen.content != Content::Zero).then_some(*block));
            }
            Ok(found)
        })
    }

    /// Runs a lookup in a replica's block map. If the map is unreadable, invalidates the replica at once, so that no
    /// caller sees partial content. Also fails if the replica is already invalid, since a listing in progress would
    /// otherwise appear to have no more entries.
    fn look_up_or_invalidate<R>(
        &self,
        volume: VolumeId,
        look: impl Fn(&mut Catalog, &dyn PageReader) -> Result<R, MapError>,
    ) -> io::Result<R> {
        self.yield_to_waiters();
        let found = self.look_up(|catalog, pages| {
            if catalog.volumes.get(&volume).is_some_and(|volume| volume.replica.is_broken()) {
                return Ok(None);
            }
            let found = look(catalog, pages);
            if found.as_ref().is_err_and(|error| !error.is_missing()) {
                lose_map(catalog, volume);
            }
            found.map(Some)
        });
        let lost = || io::Error::new(io::ErrorKind::InvalidData, "the replica needs a full resync");
        found.map_err(of_map)?.ok_or_else(lost)
    }
}
