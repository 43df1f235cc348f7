//! The rules for labels and descriptions.

use std::collections::BTreeMap;

/// Label values by key.
pub type Labels = BTreeMap<String, String>;

/// Maximum number of labels on one object, and of terms in one selector.
pub const LABELS_MAX: usize = 32;
/// Maximum length of a description. Every list response carries the descriptions.
pub const DESCRIPTION_BYTES_MAX: usize = 1024;
/// Maximum length of a label's value, and of each part of its key.
pub const WORD_BYTES_MAX: usize = 63;

/// An invalid label, description or selector. The messages include the remedy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LabelError {
    #[error(
        "`{0}` is not a label key: use 1 to 63 letters, digits, `-`, `_` and `.`, starting and ending with a letter or digit, after an optional PREFIX/"
    )]
    Key(String),
    #[error(
        "`{0}` is not a label value: use up to 63 letters, digits, `-`, `_` and `.`, starting and ending with a letter or digit"
    )]
    Value(String),
    #[error("there are more than {LABELS_MAX} labels: remove some")]
    TooMany,
    #[error(
        "the description is too long or has control characters: use up to {DESCRIPTION_BYTES_MAX} bytes of plain text"
    )]
    Description,
    #[error(
        "`{0}` is not a selector term: write KEY=VALUE, KEY!=VALUE, KEY, !KEY or KEY in (A,B), separated by commas"
    )]
    Term(String),
    #[error("`{0}` is not a label: write KEY=VALUE, such as team=web")]
    Pair(String),
    #[error("the label `{0}` is given twice: keep one value")]
    Repeated(String),
}

/// Shortens and escapes invalid input for an error message.
pub(super) fn quoted(text: &str) -> String {
    text.escape_debug().take(2 * WORD_BYTES_MAX).collect()
}

fn is_word(text: &str) -> bool {
    let is_edge = |c: char| c.is_ascii_alphanumeric();
    text.len() <= WORD_BYTES_MAX
        && text.starts_with(is_edge)
        && text.ends_with(is_edge)
        && text.chars().all(|c| is_edge(c) || "-_.".contains(c))
}

/// Checks a label's key, such as `env` or `example.com/env`.
pub fn check_key(key: &str) -> Result<(), LabelError> {
    if key.splitn(2, '/').all(is_word) { Ok(()) } else { Err(LabelError::Key(quoted(key))) }
}

/// Checks one label. Its value may be empty.
pub fn check_label(key: &str, value: &str) -> Result<(), LabelError> {
    check_key(key)?;
    if value.is_empty() || is_word(value) { Ok(()) } else { Err(LabelError::Value(quoted(value))) }
}

/// Checks all labels of one object.
pub fn check_labels(labels: &Labels) -> Result<(), LabelError> {
    if labels.len() > LABELS_MAX {
        return Err(LabelError::TooMany);
    }
    labels.iter().try_for_each(|(key, value)| check_label(key, value))
}

/// Checks a description. It may have several lines, but no terminal escapes.
pub fn check_description(text: &str) -> Result<(), LabelError> {
    let is_plain = text.chars().all(|c| !c.is_control() || matches!(c, '\n' | '\t'));
    if is_plain && text.len() <= DESCRIPTION_BYTES_MAX { Ok(()) } else { Err(LabelError::Description) }
}
