//! Limits the work that one GRUB menu may cause, because the guest controls the script.

use super::outcome::Halt;

/// Total budget in bytes of text read, expanded and compared. The largest real menus, with hundreds of kernels, need
/// less than 1 MiB.
const BYTES_MAX: usize = 32 << 20;

/// Cost of each GRUB command against the menu's work budget, in addition to the length of its text. About 200,000
/// commands exhaust the budget.
const COMMAND_COST: usize = 160;

/// Cost of a disk lookup against a GRUB menu's work budget. About 8,000 lookups exhaust the budget.
const LOOKUP_COST: usize = 4096;

/// The work that evaluating a GRUB menu may still do, counted in bytes of text processed.
pub struct Budget(usize);

impl Budget {
    pub fn new() -> Self {
        Self(BYTES_MAX)
    }

    pub fn command(&mut self, arguments: &[String]) -> Result<(), Halt> {
        self.text(COMMAND_COST + arguments.iter().map(String::len).sum::<usize>())
    }

    pub fn lookup(&mut self) -> Result<(), Halt> {
        self.text(LOOKUP_COST)
    }

    pub fn text(&mut self, bytes: usize) -> Result<(), Halt> {
        self.0 = self.0.checked_sub(bytes).ok_or(Halt::LimitExceeded)?;
        Ok(())
    }
}
