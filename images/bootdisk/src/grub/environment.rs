//! GRUB's environment block: variables that persist across boots, in a fixed-size file that is overwritten in place.
//!
//! ```text
//! # GRUB Environment Block
//! saved_entry=…
//! next_entry=…
//! ################ up to the end
//! ```

const HEADER: &str = "# GRUB Environment Block\n";

/// The lines of an environment block, in file order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Environment {
    lines: Vec<Line>,
    /// Size of the environment block file in bytes.
    bytes: usize,
    has_changed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Line {
    Comment(String),
    Variable { name: String, value: String },
}

impl Environment {
    /// Parses an environment block, or returns `None` if its header is missing.
    pub fn parse(block: &[u8]) -> Option<Self> {
        let text = String::from_utf8_lossy(block);
        let mut rest = text.strip_prefix(HEADER)?;
        let mut lines = Vec::new();
        while let Some((line, after)) = split_line(rest) {
            rest = after;
            lines.push(match line.split_once('=') {
                Some((name, value)) if !line.starts_with('#') => {
                    Line::Variable { name: name.to_owned(), value: unescape(value) }
                }
                _ => Line::Comment(line.to_owned()),
            });
        }
        Some(Self { lines, bytes: block.len(), has_changed: false })
    }

    pub fn variables(&self) -> impl Iterator<Item = (&str, &str)> {
        self.lines.iter().filter_map(|line| match line {
            Line::Variable { name, value } => Some((name.as_str(), value.as_str())),
            Line::Comment(_) => None,
        })
    }

    /// Sets a variable, or removes it if `value` is `None`. Returns `false` and changes nothing if the result would
    /// overflow GRUB's fixed-size environment block.
    pub fn set(&mut self, name: &str, value: Option<&str>) -> bool {
        let mut changed = self.clone();
        let is_it = |line: &Line| matches!(line, Line::Variable { name: other, .. } if other == name);
        let at = changed.lines.iter().position(is_it);
        match (at, value) {
            (Some(at), Some(value)) => {
                changed.lines[at] = Line::Variable { name: name.to_owned(), value: value.to_owned() };
            }
            (None, Some(value)) => {
                changed.lines.push(Line::Variable { name: name.to_owned(), value: value.to_owned() });
            }
            (Some(at), None) => drop(changed.lines.remove(at)),
            (None, None) => {}
        }
        let has_room = changed.text().len() <= self.bytes;
        if has_room {
            changed.has_changed |= changed.lines != self.lines;
            *self = changed;
        }
        has_room
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.variables().find(|(other, _)| *other == name).map(|(_, value)| value)
    }

    /// Returns whether any variable has changed since the block was parsed.
    pub fn has_changed(&self) -> bool {
        self.has_changed
    }

    /// Serialises the GRUB environment block, padded with `#` to its original size.
    pub fn block(&self) -> Vec<u8> {
        let mut block = self.text().into_bytes();
        block.resize(self.bytes, b'#');
        block
    }

    fn text(&self) -> String {
        let mut text = HEADER.to_owned();
        for line in &self.lines {
            match line {
                Line::Comment(line) => text.push_str(line),
                Line::Variable { name, value } => {
                    text.push_str(name);
                    text.push('=');
                    for letter in value.chars() {
                        if matches!(letter, '\\' | '\n') {
                            text.push('\\');
                        }
                        text.push(letter);
                    }
                }
            }
            text.push('\n');
        }
        text
    }
}

/// Splits `text` at the first unescaped newline. Returns `None` for unterminated text, which is the block's padding.
fn split_line(text: &str) -> Option<(&str, &str)> {
    let mut is_escaped = false;
    let end = text.find(|letter| {
        let is_end = letter == '\n' && !is_escaped;
        is_escaped = letter == '\\' && !is_escaped;
        is_end
    })?;
    Some((&text[..end], &text[end + 1..]))
}

fn unescape(value: &str) -> String {
    let mut letters = value.chars();
    std::iter::from_fn(|| {
        letters.next().and_then(|letter| if letter == '\\' { letters.next() } else { Some(letter) })
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block(text: &str) -> Vec<u8> {
        let mut block = format!("{HEADER}{text}").into_bytes();
        block.resize(1024, b'#');
        block
    }

    #[test]
    fn a_block_keeps_its_size_and_its_comments() {
        let bytes = block("# WARNING: Do not edit\nsaved_entry=a=b\nnext_entry=2\npath=c:\\\\x\n");
        let mut environment = Environment::parse(&bytes).unwrap();
        let variables: Vec<_> = environment.variables().collect();
        assert_eq!(variables, [("saved_entry", "a=b"), ("next_entry", "2"), ("path", "c:\\x")]);
        assert_eq!(environment.block(), bytes);
        assert!(environment.set("next_entry", Some("")));
        assert!(environment.set("path", None));
        assert!(environment.set("recordfail", Some("1")));
        let expected = block("# WARNING: Do not edit\nsaved_entry=a=b\nnext_entry=\nrecordfail=1\n");
        assert_eq!(environment.block(), expected);
    }

    #[test]
    fn what_has_no_room_changes_nothing() {
        let mut environment = Environment::parse(&block("a=1\n")).unwrap();
        assert!(!environment.set("b", Some(&"x".repeat(1000))));
        assert_eq!(environment.block(), block("a=1\n"));
        assert!(environment.set("b", Some(&"x".repeat(1024 - HEADER.len() - 4 - 3))));
        assert_eq!(environment.block().len(), 1024);
        assert_eq!(Environment::parse(b"next_entry=1\n"), None);
    }
}
