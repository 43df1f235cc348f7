//! Locking of small shared values.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks a value whose every update is complete before its guard is dropped, so that poisoning is harmless.
pub fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}
