//! Passes the hardware clock and the TPM requests of a rebooting q35 guest to its next process.
//!
//! A request may clear the TPM, so it is passed at most once. It is lost if the daemon ends between the two processes.

use proto::{Epoch, ProcessKey, Subject};
use std::collections::BTreeMap;

/// Maximum size of a state, which has a few hundred bytes.
const STATE_BYTES_MAX: usize = 4096;

#[derive(Debug, Default)]
pub(super) struct Reboots(BTreeMap<Subject, (Epoch, String)>);

impl Reboots {
    pub(super) fn record(&mut self, key: ProcessKey, state: String) {
        if (1..=STATE_BYTES_MAX).contains(&state.len()) {
            self.0.insert(key.subject, (key.epoch, state));
        }
    }

    fn take(&mut self, key: ProcessKey) -> Option<String> {
        let (epoch, state) = self.0.remove(&key.subject)?;
        // An aborted migration may have used the next epoch.
        [epoch.next(), epoch.next().next()].contains(&key.epoch).then_some(state)
    }
}

impl super::Supervisor {
    /// Returns and forgets the state that the predecessor of a process has left.
    pub fn take_reboot_state(&self, key: ProcessKey) -> Option<String> {
        self.table().reboots.take(key)
    }
}
