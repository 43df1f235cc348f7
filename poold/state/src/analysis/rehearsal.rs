//! Dry runs: applies a command to a copy of the state, so that the result is exactly that of `apply`.

use crate::{Command, Entry, EntryForm, Outcome, PoolState, Rejection, Seed};

impl PoolState {
    /// Returns the state that would follow a command, and its outcome. `time_ms` is Unix time.
    ///
    /// # Errors
    /// Returns the rejection that the pool would give.
    pub fn rehearse(&self, command: Command, time_ms: u64) -> Result<(Self, Outcome), Rejection> {
        let mut draft = self.clone();
        let entry = Entry {
            form: EntryForm::Names,
            request_id: None,
            principal: "rehearsal".to_owned(),
            time_ms,
            seed: Seed([0; 32]),
            command,
        };
        let outcome = draft.apply(self.revision + 1, &entry)?;
        Ok((draft, outcome))
    }
}
