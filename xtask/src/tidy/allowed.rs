//! Allowlist of existing violations of a tidy rule. Unused entries are errors, so the list can only shrink.

use std::collections::BTreeMap;

/// The entries of an allowlist, each with a flag that records whether it was used.
pub struct Allowlist<'a> {
    list: &'static str,
    entries: BTreeMap<&'a str, bool>,
}

impl<'a> Allowlist<'a> {
    /// Parses an allowlist from `text`, which has one entry per line. `list` is the file name for messages.
    pub fn new(list: &'static str, text: &'a str) -> Self {
        let lines = text.lines().filter(|line| !line.is_empty());
        Self { list, entries: lines.map(|line| (line, false)).collect() }
    }

    /// Returns whether the allowlist contains the violation `entry`, and marks that line as used.
    pub fn allows(&mut self, entry: &str) -> bool {
        self.entries.get_mut(entry).map(|needed| *needed = true).is_some()
    }

    /// Reports each unused allowlist entry as an error.
    pub fn end(self, wrong: &mut Vec<String>) {
        for (entry, _) in self.entries.iter().filter(|(_, needed)| !**needed) {
            wrong.push(format!("xtask/{}: `{entry}` is no longer needed: remove the line", self.list));
        }
    }
}
