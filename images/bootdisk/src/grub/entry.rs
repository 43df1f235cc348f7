//! GRUB menu entries, and the kernel that an entry loads.

use super::paths::FileLocation;
use super::syntax::Lines;

/// Maximum number of entries in one menu: enough for hundreds of kernels, but stops a runaway loop.
pub const ENTRIES_MAX: usize = 4096;

#[derive(Debug, Clone)]
pub struct Entry {
    pub title: String,
    /// The value of the menu entry's `--id` option, or else its title.
    pub id: String,
    /// Positional parameters (`$1`, …) passed to the menu entry's commands. The first is the entry's title.
    pub arguments: Vec<String>,
    pub body: Lines,
    pub is_submenu: bool,
}

/// A kernel that a menu entry has loaded and that is ready to boot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadedKernel {
    pub kernel: FileLocation,
    /// Initrd parts, in load order.
    pub initrds: Vec<FileLocation>,
    /// The kernel command line, quoted as GRUB passes it.
    pub arguments: String,
    /// An initrd that the menu entry names but that doesn't exist. In that case GRUB would start the kernel without any
    /// initrd.
    pub missing_initrd: Option<FileLocation>,
}
