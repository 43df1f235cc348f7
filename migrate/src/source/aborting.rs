//! Progress of a migration abort.

use super::types::AbortCause;

/// The cause of a migration's abort, and the step that the source has reached in carrying it out.
#[derive(Debug)]
pub(super) struct Aborting {
    pub(super) cause: AbortCause,
    pub(super) step: Step,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// The VM was being paused when the abort began; the pause must finish before the VM can be resumed.
    WaitingForPause,
    Resuming,
    StoppingTracking,
}
