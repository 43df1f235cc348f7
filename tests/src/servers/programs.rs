//! Finds the servers that Debian lacks, which `cargo xtask test` installs from conda-forge.

use std::io::Write as _;
use std::path::{Path, PathBuf};

/// Returns the path of a program, or reports that its tests are skipped.
#[must_use]
pub fn find(name: &str) -> Option<PathBuf> {
    let cache = std::env::home_dir().map(|home| home.join(".cache/poold-ci/s3/bin"));
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut places = std::env::split_paths(&path).chain(cache).map(|folder| folder.join(name));
    let found = places.find(|program| Path::is_file(program));
    if found.is_none() {
        // Unlike `eprintln`, this is not captured by the test runner.
        writeln!(std::io::stderr(), "skipped: the server `{name}` is not installed").ok();
    }
    found
}
