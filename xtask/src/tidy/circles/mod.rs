//! Rejects import cycles. Modules that use each other can only be understood, tested and moved together.
//!
//! A module *uses* a sibling if it, or any of its descendants, names an item that the sibling or one of its descendants
//! defines. So a directory counts as one module among its siblings, and no cycle can hide behind a `mod.rs`.
//!
//! - Names are followed through `use`, `pub use` and globs to the file that defines them. A re-export is not a use.
//! - A module and its own descendants may use each other, since they often share the methods of one type.
//! - Code under `#[cfg(test)]` and integration tests are ignored.
//!
//! Method calls and fields are not followed, since `x.run()` names no file. Neither are names in strings, except in
//! `#[serde(…)]`. Cargo itself rejects cycles between crates.

mod graph;
mod names;

use super::allowed::Allowlist;
use super::crates::Crate;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// Maximum number of dependencies that the error message lists for one cycle.
const SHOWN_MAX: usize = 12;

/// Dependencies between files: maps (using file, defining file) to the names used.
type FileDependencies = BTreeMap<(PathBuf, PathBuf), BTreeSet<String>>;

/// Reports each import cycle with its dependencies, unless all its files are in `allowed`.
pub fn check(crates: &[Crate], mut allowed: Allowlist<'_>, wrong: &mut Vec<String>) {
    let mut ties = FileDependencies::new();
    for each in crates {
        each.collect_dependencies(&mut ties);
    }
    for circle in graph::circles(ties.keys().map(|(from, to)| (from.as_path(), to.as_path()))) {
        let refused = circle.iter().filter(|file| !allowed.allows(&file.to_string_lossy())).count();
        if refused > 0 {
            wrong.push(describe(&circle, &ties));
        }
    }
    allowed.end(wrong);
}

/// Describes a dependency cycle between source files. Dependencies that import the fewest names are listed first,
/// because they are the easiest to remove.
fn describe(circle: &BTreeSet<&Path>, ties: &FileDependencies) -> String {
    let is_inside = |(from, to): &(PathBuf, PathBuf)| circle.contains(&**from) && circle.contains(&**to);
    let mut inside: Vec<_> = ties.iter().filter(|(tie, _)| is_inside(tie)).collect();
    inside.sort_by_key(|(_, names)| names.len());
    let mut text = format!(
        "{} files form an import cycle: move the shared items into a separate file that imports none of them",
        circle.len()
    );
    for ((from, to), names) in inside.iter().take(SHOWN_MAX) {
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        text += &format!("\n    {} uses {} of {}", from.display(), names.join(", "), to.display());
    }
    if inside.len() > SHOWN_MAX {
        text += &format!("\n    and {} more dependencies", inside.len() - SHOWN_MAX);
    }
    text
}

#[cfg(test)]
mod tests;
