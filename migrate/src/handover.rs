//! The handover: a switchover that waits for no disk and no commit.
//!
//! ```text
//!  source                                        target
//!    │◀── Offer, repeated while it is healthy ─────│
//!    │─── pause: last pages, state, proof ────────▶│
//!    │◀── Ready ───────────────────────────────────│
//!    │─── Release: never resumes again ───────────▶│ the guest runs, and its disk requests wait
//!    │─── Volumes, once they are closed ──────────▶│ the requests go on
//! ```

use serde::{Deserialize, Serialize};
use std::time::Duration;
use types::{Sequence, VolumeId, process::HandoverPhase};

/// Time for which an offer shows that the target's host is healthy.
pub(crate) const OFFER_LIFETIME: Duration = Duration::from_secs(1);

/// The treatment of the disks when a VM is paused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PauseMode {
    /// Requests complete, and the volumes are flushed.
    Drain,
    /// Requests return to the guest's queues. The volumes are left alone, so their sequence numbers are not final.
    Handover,
}

/// The volumes of a source that has closed them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClosedVolumes {
    pub last_sequences: Vec<(VolumeId, Sequence)>,
    /// The state of their owners, which this crate does not interpret.
    pub owners: Vec<u8>,
}

/// A handover as one of its ends knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Handover {
    pub phase: HandoverPhase,
    /// Lists the volumes in every phase, and has their final state in [`HandoverPhase::Continued`].
    pub volumes: ClosedVolumes,
}

impl Handover {
    pub(crate) fn released(last_sequences: Vec<(VolumeId, Sequence)>) -> Self {
        Self { phase: HandoverPhase::Released, volumes: ClosedVolumes { last_sequences, owners: Vec::new() } }
    }

    /// Returns whether it is still open how the volumes follow.
    #[must_use]
    pub fn awaits_volumes(&self) -> bool {
        self.phase == HandoverPhase::Released
    }

    /// Decides how the volumes follow. Only the first decision counts, because the pool may have been told of it.
    pub(crate) fn decide(&mut self, volumes: Option<ClosedVolumes>) {
        match volumes {
            _ if !self.awaits_volumes() => {}
            Some(volumes) => *self = Self { phase: HandoverPhase::Continued, volumes },
            None => self.phase = HandoverPhase::Reopened,
        }
    }
}
