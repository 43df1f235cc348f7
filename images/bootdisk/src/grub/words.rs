//! Word expansion: substitutes variables, and splits unquoted values at whitespace.

use super::syntax::{Piece, Word};

/// A source of variable values for word expansion.
pub trait Values {
    /// Returns the value of `$name`, `$?`, `$#` or `$1`. The value is empty if the variable is unset, as `$#` and `$1`
    /// are outside functions and entries.
    fn value(&self, name: &str) -> String;

    /// Returns the positional parameters, for `$@` and `$*`.
    fn parameters(&self) -> &[String];
}

/// An expanded argument of a command.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Argument {
    pub text: String,
    /// Byte offsets of the unquoted `*` and `?` wildcards in `text`.
    pub wildcards: Vec<usize>,
}

/// Maximum total size of one command's arguments. Linux accepts only 2 KiB, and a variable that doubles in a loop would
/// exhaust memory.
const BYTES_MAX: usize = 64 << 10;

/// Expands words into arguments. Returns `None` if the result exceeds the size limit.
pub fn expand(words: &[Word], values: &dyn Values) -> Option<Vec<Argument>> {
    let mut arguments = Arguments::default();
    for word in words {
        for piece in &word.0 {
            match piece {
                Piece::Text { text, is_quoted } => arguments.push(text, *is_quoted),
                Piece::Variable { name, is_quoted: true } if name == "@" => {
                    // Start an argument first, so that `"$@"` expands to one empty argument if there are no positional
                    // parameters.
                    arguments.push("", true);
                    for (index, parameter) in values.parameters().iter().enumerate() {
                        if index > 0 {
                            arguments.end();
                        }
                        arguments.push(parameter, true);
                    }
                }
                Piece::Variable { name, is_quoted: true } => arguments.push(&value(name, values), true),
                Piece::Variable { name, is_quoted: false } => arguments.push_split(&value(name, values)),
            }
            if arguments.bytes > BYTES_MAX {
                return None;
            }
        }
        arguments.end();
    }
    Some(arguments.done)
}

fn value(name: &str, values: &dyn Values) -> String {
    match name {
        "@" | "*" => values.parameters().join(" "),
        name => values.value(name),
    }
}

#[derive(Default)]
struct Arguments {
    done: Vec<Argument>,
    open: Option<Argument>,
    bytes: usize,
}

impl Arguments {
    fn push(&mut self, text: &str, is_quoted: bool) {
        self.bytes += text.len();
        let open = self.open.get_or_insert_default();
        if !is_quoted {
            let start = open.text.len();
            open.wildcards.extend(text.match_indices(['*', '?']).map(|(at, _)| start + at));
        }
        open.text.push_str(text);
    }

    fn end(&mut self) {
        self.done.extend(self.open.take());
    }

    /// Appends an unquoted value, split at whitespace. Leading and trailing whitespace doesn't split: with `a=" x "`,
    /// `b$a` is `bx`.
    fn push_split(&mut self, text: &str) {
        for (index, part) in text.split_ascii_whitespace().enumerate() {
            if index > 0 {
                self.end();
            }
            self.push(part, false);
        }
    }
}
