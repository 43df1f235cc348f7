//! Samples how full the root and the writable volumes are. Each reported change costs the pool a Raft entry.

use guest_protocol::Settings;
use nix::sys::statvfs::statvfs;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(10);

/// A smaller change is reported only if it rises to a threshold: that of the pool's alert, or a full disk.
const CHANGE_PERCENT_MIN: u32 = 5;
const THRESHOLDS_PERCENT: [u32; 2] = [90, 100];

pub struct Usage<'a> {
    settings: &'a Settings,
    /// The reported values, by path in the container.
    pub percent: BTreeMap<String, u32>,
    /// The time of the next sample, once one has been taken.
    pub deadline: Option<Instant>,
}

impl<'a> Usage<'a> {
    pub fn new(settings: &'a Settings) -> Self {
        Self { settings, percent: BTreeMap::new(), deadline: None }
    }

    /// Takes a sample if one is due. The disks must be mounted.
    pub fn advance(&mut self, now: Instant) {
        if self.deadline.is_some_and(|deadline| now < deadline) {
            return;
        }
        self.deadline = Some(now + INTERVAL);
        self.sample("root", "/");
        for (index, mount) in self.settings.mounts.iter().enumerate().filter(|(_, mount)| !mount.read_only) {
            self.sample(&format!("volumes/{index}"), &mount.path);
        }
    }

    fn sample(&mut self, folder: &str, path: &str) {
        let Ok(found) = statvfs(folder) else { return };
        let blocks = percent(found.blocks().saturating_sub(found.blocks_free()), found.blocks_available());
        let inodes = percent(found.files().saturating_sub(found.files_free()), found.files_available());
        let current = blocks.max(inodes);
        if self.percent.get(path).is_none_or(|reported| is_significant(*reported, current)) {
            self.percent.insert(path.to_owned(), current);
        }
    }
}

/// Rounds up and leaves out reserved space, as `df` does.
fn percent(used: u64, available: u64) -> u32 {
    used.saturating_mul(100).div_ceil(used.saturating_add(available).max(1)) as u32
}

fn is_significant(reported: u32, current: u32) -> bool {
    reported.abs_diff(current) >= CHANGE_PERCENT_MIN
        || THRESHOLDS_PERCENT.iter().any(|threshold| (reported + 1..=current).contains(threshold))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_changes_are_reported_only_when_they_rise_to_a_threshold() {
        for (reported, current) in [(10, 15), (90, 85), (89, 90), (88, 91), (99, 100)] {
            assert!(is_significant(reported, current), "{reported} to {current}");
        }
        for (reported, current) in [(10, 14), (90, 89), (90, 94), (100, 99), (100, 100)] {
            assert!(!is_significant(reported, current), "{reported} to {current}");
        }
    }
}
