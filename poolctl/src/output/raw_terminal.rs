//! Raw mode of the terminal, in which every key goes to the guest.

use crate::failure::Failure;

/// Guard that keeps the terminal in raw mode until it is dropped.
pub struct RawTerminal(());

impl RawTerminal {
    pub fn enter() -> Result<Self, Failure> {
        crossterm::terminal::enable_raw_mode().map_err(|error| Failure::local("terminal", error))?;
        Ok(Self(()))
    }
}

impl Drop for RawTerminal {
    fn drop(&mut self) {
        // Ignore errors: the shell resets the terminal mode at its next prompt.
        let _ = crossterm::terminal::disable_raw_mode();
    }
}
