//! Freezing of the guest's file systems for a file-system consistent snapshot.
//!
//! ```text
//!            agent opens the port                      freeze requested
//!  Unknown ◀──────────────────── Thawed ─────────────────────────────▶ Frozen ────thaw confirmed──▶ Thawed
//!     └── query the freeze status ──▶ Thawed, or Frozen                    │ ▲ retry each second, even without an agent
//!                                                                          └─┘ after too long: alert the operator
//! ```
//! Invariant: the file systems count as frozen from the freeze request until a thaw is confirmed. A caller must not be
//! able to leave a guest frozen, so a snapshot holds a guard that ends the freeze when it is dropped or times out.

use tokio::sync::oneshot;

/// Known freeze state of the guest's file systems.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum FreezeState {
    /// The guest agent has not been asked for the freeze state yet. If the VM migrated here, its previous process may
    /// have frozen the file systems.
    #[default]
    Unknown,
    /// The guest's file systems are not frozen.
    Thawed,
    /// The guest's file systems are frozen, or may be.
    Frozen,
}

/// Guard that keeps the guest's file systems frozen until it is dropped.
#[derive(Debug)]
pub struct Frozen {
    released: oneshot::Sender<()>,
}

impl Frozen {
    /// Creates a file system freeze guard, and a receiver that is notified when the guard is dropped. Dropping the
    /// receiver marks the freeze as ended.
    pub(super) fn new() -> (Self, oneshot::Receiver<()>) {
        let (released, is_released) = oneshot::channel();
        (Self { released }, is_released)
    }

    /// Returns whether the guest's file systems are still frozen.
    pub fn holds(&self) -> bool {
        !self.released.is_closed()
    }
}
