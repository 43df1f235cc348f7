//! Wildcard expansion of file patterns such as `/boot/vmlinuz-*` or `(*)/boot/grub/grub.cfg`. A pattern that matches
//! nothing is left unchanged.
//!
//! GRUB expands wildcards only with its `regexp` module, which every menu with patterns loads.

use super::outcome::Halt;
use super::paths::or_none;
use super::shell::Shell;
use super::words::Argument;
use crate::pattern::{GlobToken, glob_matches};
use std::ops::Range;

impl Argument {
    /// Returns a byte range of the argument as a pattern, or `None` if the range has no wildcards.
    fn pattern(&self, part: Range<usize>) -> Option<Vec<GlobToken>> {
        let is_wild = |at: usize| self.wildcards.binary_search(&at).is_ok();
        let letters = self.text[part.clone()].char_indices().map(|(at, letter)| {
            if is_wild(part.start + at) { GlobToken::from(letter) } else { GlobToken::Literal(letter) }
        });
        let letters: Vec<GlobToken> = letters.collect();
        letters.iter().any(|letter| !matches!(letter, GlobToken::Literal(_))).then_some(letters)
    }
}

impl Shell<'_> {
    /// Returns the paths that match an argument, in directory order.
    pub fn matching_files(&mut self, argument: &Argument) -> Result<Vec<String>, Halt> {
        let text = argument.text.as_str();
        let device = text.strip_prefix('(').and_then(|rest| rest.find(')')).map_or(0, |end| end + 2);
        if argument.wildcards.is_empty() || !text[device..].starts_with('/') {
            return Ok(Vec::new());
        }
        let pattern = argument.pattern(0..device);
        let (mut start, mut has_pattern) = (device + 1, pattern.is_some());
        let mut found = match pattern {
            Some(pattern) => self.matching_devices(&pattern),
            None => vec![text[..device].to_owned()],
        };
        for part in text[device + 1..].split('/') {
            let pattern = argument.pattern(start..start + part.len());
            has_pattern |= pattern.is_some();
            found = match pattern {
                Some(pattern) => self.matching_names(&found, &pattern)?,
                None => self.append_component(&found, part, has_pattern)?,
            };
            start += part.len() + 1;
        }
        Ok(found)
    }

    fn matching_devices(&self, pattern: &[GlobToken]) -> Vec<String> {
        let names = self.systems.all.iter().filter_map(|system| system.grub_names().into_iter().next());
        names.map(|name| format!("({name})")).filter(|name| glob_matches(pattern, name)).collect()
    }

    fn matching_names(&mut self, folders: &[String], pattern: &[GlobToken]) -> Result<Vec<String>, Halt> {
        let mut found = Vec::new();
        for folder in folders {
            self.budget.lookup()?;
            let Some(place) = self.place(&format!("{folder}/"))? else { continue };
            let names = or_none(self.systems.get(&place).names(&place.path).map(Some))?;
            for name in names.unwrap_or_default() {
                self.budget.text(folder.len() + name.len() * pattern.len())?;
                if glob_matches(pattern, &name) {
                    found.push(format!("{folder}/{name}"));
                }
            }
        }
        Ok(found)
    }

    /// Appends the literal path component `part` to each of `folders`. If `is_checked`, as after a wildcard component,
    /// only paths that exist are kept.
    fn append_component(
        &mut self,
        folders: &[String],
        part: &str,
        is_checked: bool,
    ) -> Result<Vec<String>, Halt> {
        let mut found = Vec::new();
        for folder in folders {
            let path = format!("{folder}/{part}");
            self.budget.text(path.len())?;
            if !is_checked || self.lookup(&path)?.is_some() {
                found.push(path);
            }
        }
        Ok(found)
    }
}
