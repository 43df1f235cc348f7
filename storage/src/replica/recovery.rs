//! Brings the catalog of a checkpoint up to date when a store opens: reads the journals, and replays the log.
//!
//! Direct writes leave nothing in the page cache, and both steps may need several hundred thousand map pages. They are
//! requested in groups, so that the device reads them in parallel.

use super::read::reader::Reader;
use crate::log::{LogEnd, LogError, Replay, ReplayItem, ReplayedRecord, replay};
use crate::map::TreeId;
use crate::safety::Rule;
use crate::types::Tail;
use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use types::VolumeId;

/// Number of journal pages, or of records, whose map pages are requested together.
const GROUP: usize = 256;

/// Each replica's position before the first gap in the log, if there is a gap.
type Suspects = Option<HashMap<VolumeId, Tail>>;

impl Reader {
    /// Reads the journals that a checkpoint names. Returns whether replicas were invalidated.
    pub(super) fn read_journals(&self, journals: Vec<(TreeId, Range<u64>)>) -> bool {
        let all = journals.into_iter().flat_map(|(tree, numbers)| numbers.map(move |number| (tree, number)));
        let (mut all, mut damaged) = (all.peekable(), BTreeSet::new());
        while all.peek().is_some() {
            let group: Vec<_> = all.by_ref().take(GROUP).collect();
            self.prefetch(|catalog| {
                group
                    .iter()
                    .filter_map(|&(tree, number)| catalog.maps.missing_for_journal(tree, number))
                    .collect()
            });
            self.change(|catalog| {
                for (tree, number) in group {
                    if !damaged.contains(&tree)
                        && let Err(error) = catalog.maps.read_journal(self.pages(), tree, number)
                        && Rule::JournalIsWhole.holds()
                    {
                        catalog.lose_journal(&error);
                        damaged.insert(tree);
                    }
                }
            });
        }
        if !damaged.is_empty() {
            tracing::warn!("reading all block maps of the store to count its live data");
            self.change(|catalog| {
                catalog
                    .maps
                    .recount(self.pages())
                    .into_iter()
                    .for_each(|tree| catalog.invalidate_dependents(tree));
            });
        }
        !damaged.is_empty()
    }

    /// Applies the log's records after `from`.
    pub(super) fn replay_log(&self, from: LogEnd) -> Result<(Replay, Suspects), LogError> {
        let (mut group, mut suspects): (_, Suspects) = (Vec::new(), None);
        let found = replay(self.disk(), from, |item| match item {
            ReplayItem::Record(replayed) => {
                // If a volume has a resync record after a gap in the log, forget its position from before the gap.
                // The resync may have begun inside the gap and changed the volume irreversibly.
                if let Some(known) = suspects.as_mut().filter(|_| replayed.record.kind.is_of_resync()) {
                    known.remove(&replayed.record.volume);
                }
                group.push(replayed);
                if group.len() == GROUP {
                    self.apply_group(&mut group);
                }
            }
            ReplayItem::Gap if !Rule::GapIsDistrusted.holds() => {}
            ReplayItem::Gap => {
                self.apply_group(&mut group);
                suspects = Some(self.look(|catalog| catalog.least_positions(suspects.as_ref())));
            }
        })?;
        self.apply_group(&mut group);
        Ok((found, suspects))
    }

    fn apply_group(&self, group: &mut Vec<ReplayedRecord>) {
        self.prefetch(|catalog| catalog.missed_by(group.iter().map(|replayed| &replayed.record)));
        self.change(|catalog| group.drain(..).for_each(|replayed| catalog.apply(self.pages(), replayed)));
    }
}
