//! Syntax tree of a GRUB script.

use std::rc::Rc;

/// A sequence of statements in a GRUB script.
pub type Block = Rc<[Statement]>;

/// The body of a menu entry, grouped by line because GRUB runs it line by line.
pub type Lines = Rc<[Block]>;

#[derive(Debug)]
pub enum Statement {
    /// A command with its arguments. A leading `!` negates its status.
    Command {
        is_negated: bool,
        words: Vec<Word>,
        body: Option<Lines>,
    },
    /// An `if`/`elif`/`else` chain, which runs the first branch whose condition is true.
    If {
        branches: Vec<(Block, Block)>,
        otherwise: Option<Block>,
    },
    /// A `while` loop, or an `until` loop if `is_until` is set.
    While {
        is_until: bool,
        condition: Block,
        body: Block,
    },
    For {
        variable: String,
        words: Vec<Word>,
        body: Block,
    },
}

/// A word of a script, which expands to zero or more arguments.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Word(pub Vec<Piece>);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Piece {
    Text {
        text: String,
        is_quoted: bool,
    },
    /// A variable reference. Its value is split at whitespace unless it is quoted.
    Variable {
        name: String,
        is_quoted: bool,
    },
}

impl Word {
    /// Returns the word's text if it has no quotes or variables. Only such a word can be a keyword.
    pub fn keyword(&self) -> Option<&str> {
        match self.0.as_slice() {
            [Piece::Text { text, is_quoted: false }] => Some(text),
            _ => None,
        }
    }
}

/// Returns whether `name` is a valid variable or function name.
pub fn is_name(name: &str) -> bool {
    let is_part = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    name.starts_with(|letter: char| !letter.is_ascii_digit()) && name.chars().all(is_part)
}

/// Returns whether `text` starts with a systemd-style hex escape such as `\x2d`, which must be passed on unchanged.
pub fn is_hex_escape(text: &str) -> bool {
    let digits = text.strip_prefix("\\x").and_then(|digits| digits.as_bytes().get(..2));
    digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
}

/// Builds a menu entry body with one command per line.
pub fn one_per_line(commands: impl IntoIterator<Item = Statement>) -> Lines {
    commands.into_iter().map(|command| Block::from([command])).collect()
}

/// Builds a literal word that is not subject to expansion.
pub fn literal(text: &str) -> Word {
    Word(vec![Piece::Text { text: text.to_owned(), is_quoted: true }])
}
