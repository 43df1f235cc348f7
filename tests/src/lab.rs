//! Detects the lab machine of `cargo xtask lab`.

use std::path::PathBuf;

/// Inside the lab machine, which can't build anything, returns the directory of the files that were packed for it.
#[must_use]
pub fn lab_dir() -> Option<PathBuf> {
    std::env::var_os("LAB_DIR").map(PathBuf::from)
}
