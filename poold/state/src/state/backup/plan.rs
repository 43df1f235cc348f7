//! Plans: backups or snapshots on a schedule. The leader computes all instants, so `apply` needs no time zone data.

use super::repository::BackupSource;
use crate::form::is_default;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use types::labels::Selector;
use types::{BackupPlanId, BackupTargetId, GroupId, VmId, VolumeId};

pub(crate) const DAY_MS: u64 = 24 * 3_600_000;

/// A plan and the progress of its current run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupPlan {
    /// Log index of the entry that created the plan.
    pub id: BackupPlanId,
    pub name: String,
    /// `None` takes snapshots instead of backups.
    pub target: Option<BackupTargetId>,
    pub selection: Selection,
    pub schedule: Schedule,
    /// IANA time zone of the schedule and the retention.
    pub timezone: String,
    pub keep: Retention,
    /// Interval of test restores; 0 disables them.
    pub test_days: u32,
    pub paused: bool,
    /// Log index of the last change to the settings.
    pub changed_index: u64,
    /// Unix time since which the plan has had its target, selection and schedule without a pause.
    pub active_ms: u64,
    /// Unix time of the next run; 0 while the plan is paused, or until the leader has computed it.
    pub next_ms: u64,
    /// Unix time of the last run; 0 if there was none.
    pub last_ms: u64,
    /// The sources whose tasks the current run has yet to start.
    pub pending: Vec<BackupSource>,
    /// The current run's local time, for the names of snapshots.
    pub label: String,
    /// Some sources whose snapshot failed or whose backup could not be started, each with the reason.
    pub failures: Vec<(BackupSource, String)>,
    #[serde(default, skip_serializing_if = "crate::form::is_default")]
    pub copy: Option<PlanCopy>,
    /// The deleted objects that the plan named or left out, oldest first. They get their place back when they are restored.
    #[serde(default, skip_serializing_if = "crate::form::is_default")]
    pub former: Vec<FormerMember>,
}

/// The VMs and volumes of a plan.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selection {
    pub all: bool,
    pub vms: BTreeSet<VmId>,
    pub groups: BTreeSet<GroupId>,
    pub volumes: BTreeSet<VolumeId>,
    /// VMs that `all`, `groups` and `selector` leave out.
    pub except: BTreeSet<VmId>,
    /// Selects VMs and volumes by their labels; empty selects none.
    #[serde(default, skip_serializing_if = "is_default")]
    pub selector: Selector,
    /// Whether `all` includes templates and the volumes without a VM.
    #[serde(default, skip_serializing_if = "crate::form::is_default")]
    pub everything: bool,
}

/// A second target for a plan's backups.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanCopy {
    pub target: BackupTargetId,
    pub keep: Retention,
}

/// A deleted VM or volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerMember {
    /// The path of its repositories.
    pub path: String,
    pub was_excepted: bool,
}

/// When a plan runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Schedule {
    /// At a local time on `days`, where Monday is 0, or daily if there are none.
    At { hour: u8, minute: u8, days: BTreeSet<u8> },
    /// At a fixed interval.
    Every { ms: u64 },
}

/// Keeps the `last` backups, and the newest backup of so many periods that have one. The default keeps all.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    pub last: u32,
    pub hourly: u32,
    pub daily: u32,
    pub weekly: u32,
    pub monthly: u32,
    pub yearly: u32,
}

impl Retention {
    /// Returns the most backups that the rules can keep together.
    #[must_use]
    pub fn total(&self) -> u64 {
        [self.last, self.hourly, self.daily, self.weekly, self.monthly, self.yearly]
            .map(u64::from)
            .iter()
            .sum()
    }
}

impl Schedule {
    /// Returns the longest time between two runs, ignoring daylight saving time.
    #[must_use]
    pub fn interval_ms(&self) -> u64 {
        match self {
            Self::Every { ms } => *ms,
            Self::At { days, .. } => {
                let gap = |day: &u8| (1..=7).find(|gap| days.contains(&((day % 7 + gap) % 7)));
                u64::from(days.iter().filter_map(gap).max().unwrap_or(1)) * DAY_MS
            }
        }
    }
}
