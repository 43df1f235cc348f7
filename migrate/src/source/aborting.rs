//! Progress of a migration abort.

use super::types::AbortCause;

/// State of a migration abort in progress.
#[derive(Debug)]
pub(super) struct Aborting {
    pub(super) cause: AbortCause,
    pub(super) step: Step,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// A pause is in progress and must finish before the VM can resume.
    WaitingForPause,
    Resuming,
    StoppingTracking,
}
