//! Exit statuses of GRUB commands, and the conditions that stop the interpreter.

use crate::DiskBootError;

/// The reason why the GRUB interpreter stops.
#[derive(Debug)]
pub enum Halt {
    /// The GRUB script has loaded a kernel and asked to boot it.
    Boot,
    /// The script ran `exit`, `halt` or `reboot`.
    Exit,
    /// The GRUB script exceeded the interpreter's work budget or another of its limits.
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
    /// Exit status of GRUB's `false` command, and of a `test` whose condition is false.
    pub const FALSE: Self = Self(1);
    /// An argument that must be a number is not numeric.
    pub const NO_NUMBER: Self = Self(10);
    /// GRUB's exit status for a numeric argument that is too large.
    pub const OUT_OF_RANGE: Self = Self(11);
    /// Exit status of a GRUB command that is not valid at its position in the script.
    pub const MISPLACED: Self = Self(17);
    /// GRUB's exit status for invalid arguments, used here for all other failures too. GRUB has more error codes, but
    /// no boot menu checks for them.
    pub const ERROR: Self = Self(18);

    pub fn of(is_true: bool) -> Self {
        if is_true { Self::TRUE } else { Self::FALSE }
    }
}
