//! Blocks that no replica of a volume can read.
//!
//! ```text
//!  a read, scrub or resync fails ─▶ the owner knows the block ─▶ check ─▶ RecordDamage ─▶ `Volume::damage`
//!                                                                  ▲                           │
//!                                      another owner, snapshot or in-sync set; an overwrite ───┘
//! ```
//! An owner forgets these blocks when its process ends, so the state keeps them. In a check, the owner reads every suspect block again,
//! in the volume and in its snapshots. The record is for operators only: no decision about data depends on it.

use super::{BlockRange, DamageFindings, PoolState, Volume, volume::damage_record::blocks_in};

#[cfg(test)]
mod tests;

/// Maximum number of ranges or snapshots listed in a sentence; the API lists all of them.
const NAMED_MAX: usize = 3;

/// A summary of a volume's damage for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Damage {
    /// Number of unreadable blocks in the volume's current content.
    pub blocks: u64,
    /// Whether `blocks` is only a lower bound. A scrub finds the exact number.
    pub is_partial: bool,
    /// Block ranges of the volume that are known to be damaged.
    pub ranges: Vec<BlockRange>,
    /// Names of the snapshots with unreadable blocks.
    pub snapshots: Vec<String>,
    /// One-sentence summary of the damage.
    pub text: String,
}

impl PoolState {
    /// Returns the damage findings of a linked clone's origin volume, if the snapshot that the clone was made from is
    /// damaged.
    fn inherited_damage(&self, volume: &Volume) -> Option<&DamageFindings> {
        let origin = self.snapshots.get(&volume.origin?)?;
        let findings = &self.volumes.get(&origin.volume)?.damage.as_ref()?.findings;
        findings.snapshots.contains(&origin.id).then_some(findings)
    }

    /// Returns the blocks that a damage check must read, in addition to those that the volume's owner already knows to
    /// be unreadable. The ranges may overlap.
    #[must_use]
    pub fn suspect_blocks(&self, volume: &Volume) -> Vec<BlockRange> {
        let own = volume.damage.as_ref().map(|record| &record.findings);
        let findings = own.into_iter().chain(self.inherited_damage(volume));
        findings.flat_map(|found| found.ranges.iter().chain(&found.snapshot_ranges)).copied().collect()
    }

    /// Returns a digest of all inputs to a volume's check for damaged blocks, so that an outdated result can be
    /// detected. `known` is the owner's digest of the blocks that it can't read.
    #[must_use]
    pub fn damage_stamp(&self, volume: &Volume, known: u64) -> u64 {
        let taken = self.snapshots_of(volume.id).filter(|snapshot| snapshot.taken_at().is_some());
        let inherited = self.inherited_damage(volume).into_iter();
        let inherited = inherited.flat_map(|found| found.ranges.iter().chain(&found.snapshot_ranges));
        let numbers = [known, volume.epoch.0, volume.isr_version.0]
            .into_iter()
            .chain(taken.map(|snapshot| snapshot.id.0))
            .chain(inherited.flat_map(|range| [range.first, range.count]));
        let mut hasher = blake3::Hasher::new();
        for number in numbers {
            hasher.update(&number.to_le_bytes());
        }
        let digest = hasher.finalize();
        u64::from_le_bytes(*digest.as_bytes().first_chunk().expect("a digest has 32 bytes"))
    }

    /// Returns whether a volume's owner must check it for damage. `known` is the digest of the unreadable blocks that
    /// the owner knows of, or 0 if it has never suspected one.
    #[must_use]
    pub fn needs_damage_check(&self, volume: &Volume, known: u64) -> bool {
        let record = volume.damage.as_ref();
        let is_suspect = known != 0
            || record.is_some_and(|record| !record.findings.is_empty())
            || self.inherited_damage(volume).is_some();
        is_suspect && record.is_none_or(|record| record.stamp != self.damage_stamp(volume, known))
    }

    /// Returns the known damage of a volume and its snapshots. If no check has run, as below feature level 6, the last
    /// scrub's result is used.
    #[must_use]
    pub fn damage_of(&self, volume: &Volume) -> Option<Damage> {
        let record = volume.damage.as_ref();
        let located = record.and_then(|record| record.scrub);
        let unlocated = volume.last_scrub.filter(|scrub| Some(scrub.task) != located);
        // A scrub counts a damaged block once per replica, so divide its unrepaired count by the number of replicas.
        let left = unlocated.map_or(0, |it| it.counts.left().div_ceil(volume.replicas.len().max(1) as u64));
        if record.is_none() && left == 0 {
            return None;
        }
        let none = DamageFindings::default();
        let findings = record.map_or(&none, |record| &record.findings);
        let snapshots = findings.snapshots.iter().filter_map(|id| self.snapshots.get(id));
        let snapshots: Vec<String> = snapshots.map(|snapshot| snapshot.name.clone()).collect();
        let listed = blocks_in(&findings.ranges).saturating_add(findings.unlisted);
        let is_partial = findings.is_partial || left > 0;
        let text = match (listed, snapshots.is_empty()) {
            (0, true) if left > 0 => format!("the last scrub could not repair at least {}", blocks(left)),
            (0, true) if is_partial => "more blocks were damaged than the pool can list".to_owned(),
            (0, true) => return None,
            (0, false) => format!("no replica can read some blocks of {}", named_snapshots(&snapshots)),
            (_, no_snapshots) => {
                let least = if is_partial { "at least " } else { "" };
                let places = named(findings.ranges.iter().map(|range| {
                    let last = range.offset().saturating_add(range.bytes()).saturating_sub(1);
                    format!("{}-{last}", range.offset())
                }));
                let also = format!(", also in {}", named_snapshots(&snapshots));
                let also = if no_snapshots { "" } else { &also };
                format!("no replica can read {least}{} (bytes {places}){also}", blocks(listed))
            }
        };
        let blocks = if listed == 0 && snapshots.is_empty() { left } else { listed };
        Some(Damage { blocks, is_partial, ranges: findings.ranges.clone(), snapshots, text })
    }
}

fn blocks(count: u64) -> String {
    format!("{count} block{} of 4 KiB", if count == 1 { "" } else { "s" })
}

fn named_snapshots(names: &[String]) -> String {
    format!("snapshot{} {}", if names.len() == 1 { "" } else { "s" }, named(names.iter().cloned()))
}

/// Joins the first few items, and appends "and more" if there are others.
fn named(items: impl ExactSizeIterator<Item = String>) -> String {
    let more = if items.len() > NAMED_MAX { " and more" } else { "" };
    items.take(NAMED_MAX).collect::<Vec<_>>().join(", ") + more
}
