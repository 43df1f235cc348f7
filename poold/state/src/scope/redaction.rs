//! Removes the names of objects outside a scope from sentences that were written for the whole pool.

use super::owners::covers;
use crate::state::PoolState;
use std::collections::BTreeSet;
use types::labels::Labels;

/// Replaces the name of an object outside the caller's scope. It is no valid name, and never resolves.
pub const HIDDEN: &str = "(hidden)";

/// The names that a scope must not learn, each with its kind.
#[derive(Debug)]
pub struct Redaction<'a> {
    hidden: BTreeSet<(&'a str, &'a str)>,
    visible: BTreeSet<&'a str>,
}

impl<'a> Redaction<'a> {
    #[must_use]
    pub fn new(state: &'a PoolState, scope: &Labels) -> Self {
        let vms = state.vms.values().map(|it| ("vm", &it.name, covers(scope, &it.metadata.labels)));
        let volumes =
            state.volumes.values().map(|it| ("volume", &it.name, covers(scope, state.volume_owner(it))));
        let templates =
            state.templates.values().map(|it| ("template", &it.name, state.may_use_template(scope, it)));
        let mut names =
            Self { hidden: BTreeSet::new(), visible: state.members().map(|it| it.name.as_str()).collect() };
        for (kind, name, is_visible) in vms.chain(volumes).chain(templates) {
            if is_visible {
                names.visible.insert(name)
            } else {
                names.hidden.insert((kind, name))
            };
        }
        names
    }

    /// Returns `text` without the hidden names. A name that could be an ordinary word, such as `backup`, is replaced
    /// only where it follows its kind or precedes `@`.
    #[must_use]
    pub fn apply(&self, text: &str) -> String {
        let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"-_.@".contains(c);
        let (mut result, mut previous) = (String::new(), "");
        for piece in text.split_inclusive(is_separator) {
            let word = piece.trim_end_matches(|c| is_separator(c) || c == '.');
            let name = word.split_once('@').map_or(word, |(name, _)| name);
            let is_distinct =
                word.contains(|c: char| !c.is_ascii_alphabetic()) && !self.visible.contains(name);
            let hides = |kind: &&str| {
                (is_distinct || previous.eq_ignore_ascii_case(kind)) && self.hidden.contains(&(*kind, name))
            };
            result.push_str(if ["vm", "volume", "template"].iter().any(hides) { HIDDEN } else { word });
            result.push_str(&piece[word.len()..]);
            if !word.is_empty() {
                previous = word;
            }
        }
        result
    }
}
