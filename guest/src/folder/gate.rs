//! Delays the container's process until the client has copied its folders.
//!
//! A volume that was never filled keeps the process waiting. Otherwise only the first boot with a digest waits, and not for
//! long, so that a container recovers without its client, also after an interrupted `apply` or a revert.

use super::{RECORD, UNFILLED};
use crate::sys;
use crate::volume;
use anyhow::Result;
use guest_protocol::Settings;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The digest with which the container has booted last.
const BOOTED: &str = ".poold-folder-booted";

/// A folder in the agent's memory, with a file for each mount that the process waits for.
const MARKERS: &str = "awaited";

/// The content of the marker of a volume that was never filled.
const WITHOUT_LIMIT: &str = "unfilled";

/// Time for the client to begin or continue a copy. It may be busy with the folders of other containers.
const PATIENCE: Duration = Duration::from_secs(120);

fn marker(index: usize) -> PathBuf {
    Path::new(MARKERS).join(index.to_string())
}

pub(super) fn is_closed(index: usize) -> bool {
    marker(index).exists()
}

pub(super) fn open(index: usize) -> Result<()> {
    if is_closed(index) {
        fs::remove_file(marker(index))?;
    }
    Ok(())
}

/// Closes the gate if the volume at `top`, of the mount `index`, may lack files of the folder with this `digest`.
pub fn prepare(index: usize, top: &Path, digest: &str) -> Result<()> {
    if !top.join(RECORD).exists() && fs::read_dir(volume::data_of(top))?.next().is_none() {
        fs::write(top.join(UNFILLED), "")?;
    }
    let is_unfilled = top.join(UNFILLED).exists();
    let is_new = sys::text(top.join(BOOTED)) != digest;
    if is_unfilled || is_new {
        fs::create_dir_all(MARKERS)?;
        fs::write(marker(index), if is_unfilled { WITHOUT_LIMIT } else { "" })?;
    }
    if is_new {
        fs::write(top.join(BOOTED), digest)?;
    }
    Ok(())
}

/// The wait of a container's process for its folders.
#[derive(Default)]
pub struct Gate {
    /// The end of the wait for volumes that have been filled before.
    deadline: Option<Instant>,
    /// The path of a mount that the process waits for.
    awaited: Option<String>,
}

impl Gate {
    /// Starts the time limit again, because a client is copying.
    pub fn extend(&mut self, now: Instant) {
        self.deadline = Some(now + PATIENCE);
    }

    /// Returns whether the process may start.
    pub fn advance(&mut self, now: Instant, settings: &Settings) -> bool {
        if now >= *self.deadline.get_or_insert(now + PATIENCE) {
            for index in (0..settings.mounts.len()).filter(|index| sys::text(marker(*index)) != WITHOUT_LIMIT)
            {
                sys::tolerate(open(index));
            }
            self.extend(now);
        }
        let closed = settings.mounts.iter().enumerate().find(|(index, _)| is_closed(*index));
        self.awaited = closed.map(|(_, mount)| mount.path.clone());
        self.awaited.is_none()
    }

    /// Returns the time at which [`advance`](Self::advance) is due.
    pub fn deadline(&self) -> Option<Instant> {
        self.deadline.filter(|_| self.awaited.is_some())
    }

    /// Explains the wait.
    pub fn problem(&self) -> Option<String> {
        let path = self.awaited.as_ref()?;
        Some(format!(
            "it waits for the files of {path}, which `poolctl apply` copies; run that again if it has ended"
        ))
    }
}
