//! Glob patterns for names: `*` matches any sequence of characters, and `?` matches one character.

/// One element of a glob pattern.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GlobToken {
    /// `*`: matches zero or more characters.
    Any,
    /// `?`: matches any single character.
    One,
    /// An ordinary character, which matches only itself.
    Literal(char),
}

impl From<char> for GlobToken {
    fn from(letter: char) -> Self {
        match letter {
            '*' => Self::Any,
            '?' => Self::One,
            letter => Self::Literal(letter),
        }
    }
}

/// Returns whether the whole name matches the pattern, in O(pattern length × name length) steps.
pub fn glob_matches(pattern: &[GlobToken], name: &str) -> bool {
    let name: Vec<char> = name.chars().collect();
    let (mut at, mut of_name) = (0, 0);
    // Backtracking point: the position of the last `*`, and the end of its match in the name.
    let mut star = None;
    while of_name < name.len() {
        match pattern.get(at) {
            Some(GlobToken::Any) => {
                star = Some((at, of_name));
                at += 1;
            }
            Some(letter) if *letter == GlobToken::One || *letter == GlobToken::Literal(name[of_name]) => {
                (at, of_name) = (at + 1, of_name + 1);
            }
            _ => {
                let Some((before, taken)) = star else { return false };
                star = Some((before, taken + 1));
                (at, of_name) = (before + 1, taken + 1);
            }
        }
    }
    pattern[at..].iter().all(|letter| *letter == GlobToken::Any)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_fit_as_a_whole() {
        for (pattern, name, expected) in [
            ("arch*", "arch-6.9", true),
            ("*-6.?", "arch-6.9", true),
            ("*a*a", "banana", true),
            ("arch", "arch-lts", false),
            ("?", "", false),
            ("*", "", true),
        ] {
            let letters: Vec<GlobToken> = pattern.chars().map(GlobToken::from).collect();
            assert_eq!(glob_matches(&letters, name), expected, "{pattern} {name}");
        }
        assert!(!glob_matches(&[GlobToken::Literal('*')], "a"));
    }
}
