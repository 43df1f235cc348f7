//! The pool's record of a migration that may hand its guest over before the commit.

use serde::{Deserialize, Serialize};

/// The state of a migration's handover.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Handover {
    /// From `Prepared` on, the guest may run on either host.
    Armed,
    /// The migration is still armed, and ends like this once there is an [`AbortProof`].
    Aborting { is_cancelled: bool, reason: String },
    /// The guest was handed over.
    Done(VolumeHandover),
}

/// The way in which the volumes follow a guest that was handed over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeHandover {
    /// The source has drained and closed them, and the target continues their epochs.
    Continued,
    /// The target recovers them at new epochs.
    Reopened,
}

/// Evidence that the target of an armed migration does not run the guest, and never will.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AbortProof {
    /// The source will never release the guest, or the target will never accept it.
    Refused,
    /// The target's process has ended or is fenced. It may have run the guest.
    TargetEnded,
}
