//! Active transfer sessions: the volumes that this daemon is importing or exporting for clients.
//!
//! The pool state records each transfer session; this registry holds those that the daemon is still working on. The
//! reconciler ends every session of this host that is missing here, whether the client disconnected, a handler panicked
//! or the daemon restarted.

use pool_state::state::TransferKey;
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// Registry of this daemon's active transfer sessions. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct TransferSessions {
    keys: Arc<Mutex<BTreeSet<TransferKey>>>,
}

/// Guard that keeps a session for a volume import or export registered on this host until it is dropped.
#[derive(Debug)]
pub struct TransferGuard {
    sessions: TransferSessions,
    key: TransferKey,
}

impl TransferSessions {
    /// Registers a transfer session under a new random key. Call this before the session is proposed to the pool.
    #[must_use]
    pub fn begin(&self) -> TransferGuard {
        let key = TransferKey(rand::random());
        self.lock().insert(key);
        TransferGuard { sessions: self.clone(), key }
    }

    /// Returns the keys of all active transfer sessions.
    #[must_use]
    pub fn keys(&self) -> BTreeSet<TransferKey> {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<TransferKey>> {
        // Ignore lock poisoning: each update is a single call that leaves the key set consistent.
        self.keys.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl TransferGuard {
    /// Returns the key that identifies the guarded import or export session.
    #[must_use]
    pub fn key(&self) -> TransferKey {
        self.key
    }
}

impl Drop for TransferGuard {
    fn drop(&mut self) {
        self.sessions.lock().remove(&self.key);
    }
}
