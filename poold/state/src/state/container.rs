//! The status and update history of containers, their secrets, and the pool's guest package.

use crate::{
    form::is_default,
    spec::{ContainerSpec, GuestImages, Mount, NewMount, SeedText},
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use types::{VmId, VolumeId, container::ContainerImage, labels::Labels};

/// A container's agent is untrusted, so its reports are limited: after a burst, one enters the log in each interval.
const REPORT_INTERVAL_MS: u64 = 10_000;
const REPORT_BURST: u64 = 12;

/// The part of a VM's record that only a container has.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ContainerRecord {
    /// The last report since the boot. It stays after the VM has stopped.
    pub status: ContainerStatus,
    /// Unix time of the last report that counted a restart.
    pub restarted_ms: u64,
    /// Unix time from which a whole burst of reports is allowed again.
    pub burst_ms: u64,
    pub undo: Option<Box<ContainerUndo>>,
    /// The root disks that updates have replaced, each with the Unix time of its deletion.
    pub old_roots: BTreeMap<VolumeId, u64>,
}

/// The state of a container's process, as its agent reports it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ContainerStatus {
    pub phase: ContainerPhase,
    /// `None` without a health check.
    pub health: Option<ContainerHealth>,
    pub restarts: u32,
    /// Exit code of the last run.
    pub exit_code: Option<u32>,
    /// Whether the last run was killed for lack of memory.
    pub out_of_memory: bool,
    pub problem: String,
    /// Whether all volumes have been mounted since the boot.
    pub mounted: bool,
    /// How full each writable file system is, by path.
    #[serde(default, skip_serializing_if = "is_default")]
    pub used_percent: BTreeMap<String, u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum ContainerPhase {
    #[default]
    Starting,
    Running,
    /// The process has exited, and the agent waits before it starts it again.
    Restarting,
    Exited,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ContainerHealth {
    Starting,
    Healthy,
    Unhealthy,
}

/// A container as it was before its last update.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerUndo {
    pub root: VolumeId,
    pub settings: ContainerSpec,
    /// Unix time until which the update can be undone.
    pub until_ms: u64,
}

/// An update whose disks are being provisioned.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerUpdate {
    pub vm: VmId,
    /// The VM's name when the update began.
    pub name: String,
    /// The update fails if the container no longer has these settings.
    pub from: ContainerSpec,
    pub to: ContainerSpec,
    /// The root disk afterwards; `None` if it is the first of the provisioned disks.
    pub root: Option<VolumeId>,
    pub new_mounts: Vec<NewMount>,
}

/// Describes the disks in a snapshot of a container, whose image and mounts may change afterwards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotContainer {
    pub image: ContainerImage,
    pub mounts: Vec<Mount>,
    /// The volumes that had never been written.
    pub empty: Vec<VolumeId>,
}

/// Confidential content for the folder `/run/secrets` of containers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerSecret {
    pub content: SeedText,
    /// Unix time at which the content was stored.
    pub changed_ms: u64,
    #[serde(default, skip_serializing_if = "is_default")]
    pub labels: Labels,
}

/// The newest package `poold-guest` that any host has had.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuestPackage {
    pub images: GuestImages,
    pub age: GuestAge,
}

/// Orders guest packages by the times of their files, so that hosts with different ones agree on the newest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct GuestAge {
    /// Unix time of the last modification, which package managers preserve.
    pub built_s: i64,
    /// Unix time of the last change of an inode. It decides between reproducible builds with the same date.
    pub installed_s: i64,
}

impl ContainerRecord {
    pub(crate) fn may_report(&self, now_ms: u64) -> bool {
        self.burst_ms.saturating_sub(now_ms) < REPORT_BURST * REPORT_INTERVAL_MS
    }

    pub(crate) fn record(&mut self, status: ContainerStatus, now_ms: u64) {
        self.burst_ms = self.burst_ms.max(now_ms).saturating_add(REPORT_INTERVAL_MS);
        if status.restarts > self.status.restarts {
            self.restarted_ms = now_ms;
        }
        self.status = status;
    }

    pub(crate) fn reset_for_boot(&mut self) {
        (self.status, self.restarted_ms, self.burst_ms) = Default::default();
    }

    /// Returns the state before the last update, unless it has expired.
    #[must_use]
    pub fn undo_at(&self, now_ms: u64) -> Option<&ContainerUndo> {
        self.undo.as_deref().filter(|undo| now_ms < undo.until_ms)
    }
}

impl ContainerStatus {
    /// Returns why the agent could not start the process, for which it uses Docker's exit codes.
    #[must_use]
    pub fn start_failure(&self) -> Option<String> {
        (matches!(self.exit_code, Some(125..=127)) && !self.problem.is_empty()).then(|| self.problem.clone())
    }

    /// Describes the end of the process's last run.
    pub(crate) fn describe_exit(&self, vm: &str) -> String {
        match self.exit_code {
            _ if self.out_of_memory => {
                format!(
                    "its process ran out of memory; raise the limit with `poolctl vm set {vm} --memory SIZE`"
                )
            }
            Some(code) => format!("its process exited with code {code}"),
            None => "its process exited".to_owned(),
        }
    }
}
