//! Exit statuses of GRUB commands, and the conditions that stop the interpreter.

use crate::DiskBootError;

/// The reason why the GRUB interpreter stops.
#[derive(Debug)]
pub enum Halt {
    /// The script has loaded a kernel and boots it.
    Boot,
    /// The script ran `exit`, `halt` or `reboot`.
    Exit,
    /// The script exceeded its work budget or another limit.
    LimitExceeded,
    Disk(DiskBootError),
}

impl From<DiskBootError> for Halt {
    fn from(error: DiskBootError) -> Self {
        Self::Disk(error)
    }
}

/// The exit status of a GRUB command (`$?`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Status(pub u32);

impl Status {
    pub const TRUE: Self = Self(0);
    /// Status of `false` and of a failed `test`.
    pub const FALSE: Self = Self(1);
    /// An argument that must be a number is not numeric.
    pub const NO_NUMBER: Self = Self(10);
    /// GRUB's exit status for a numeric argument that is too large.
    pub const OUT_OF_RANGE: Self = Self(11);
    /// The GRUB command is not valid at this place in the script.
    pub const MISPLACED: Self = Self(17);
    /// Invalid arguments, and any other failure. GRUB has more error codes, but no menu tests for them.
    pub const ERROR: Self = Self(18);

    pub fn of(is_true: bool) -> Self {
        if is_true { Self::TRUE } else { Self::FALSE }
    }
}
