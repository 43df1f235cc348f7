//! Extracts the example commands from the manual. Each program parses its own examples in a test, so that no example
//! uses a removed flag.
//!
//! ```text
//!  *.md ─▶ blocks marked `sh` ─▶ lines ─▶ words, up to a pipe or redirection ─▶ commands of the given program
//! ```

use crate::binaries::workspace_dir;
use anyhow::{Context, Result, ensure};
use std::fs;
use std::path::{Path, PathBuf};

/// One example command from the manual.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Example {
    /// Location of the example command in the manual, as `file:line`.
    pub place: String,
    /// The program's name and its arguments.
    pub words: Vec<String>,
}

/// Returns the paths of all Markdown pages in the repository, sorted.
///
/// # Errors
/// Fails if a directory can't be read.
pub fn pages() -> Result<Vec<PathBuf>> {
    let mut pages = Vec::new();
    collect(&workspace_dir(), &mut pages)?;
    pages.sort();
    Ok(pages)
}

/// Returns the first command that starts with `start` in a page of the manual, be it a line or code within a sentence.
///
/// # Errors
/// Fails if the page has no such command.
pub fn command(page: &str, start: &str) -> Result<String> {
    let text = fs::read_to_string(workspace_dir().join(page)).with_context(|| format!("read {page}"))?;
    let found = text.split(['\n', '`']).find(|it| it.starts_with(start));
    Ok(found.with_context(|| format!("{page} has no command `{start}`"))?.to_owned())
}

fn collect(folder: &Path, pages: &mut Vec<PathBuf>) -> Result<()> {
    for entry in fs::read_dir(folder).with_context(|| format!("read {}", folder.display()))? {
        let entry = entry?;
        let path = entry.path();
        if entry.file_type()?.is_dir() {
            if !matches!(entry.file_name().to_str(), Some("target" | ".git" | "node_modules")) {
                collect(&path, pages)?;
            }
        } else if path.extension().is_some_and(|extension| extension == "md") {
            pages.push(path);
        }
    }
    Ok(())
}

/// Returns the examples that start with the words of `program`, such as `cargo xtask`.
///
/// # Errors
/// Fails if a page can't be read, a line is not valid shell syntax, or no example matches.
pub fn of(program: &[&str]) -> Result<Vec<Example>> {
    let root = workspace_dir();
    let mut found = Vec::new();
    for page in pages()? {
        let text = fs::read_to_string(&page).with_context(|| format!("read {}", page.display()))?;
        let name = page.strip_prefix(&root).unwrap_or(&page).display().to_string();
        found.extend(examples(&name, &text)?.into_iter().filter(|example| {
            example.words.len() >= program.len() && example.words.iter().zip(program).all(|(a, b)| a == b)
        }));
    }
    ensure!(!found.is_empty(), "no page has an example of {}", program.join(" "));
    Ok(found)
}

/// Returns all commands in the `sh` blocks of a page.
fn examples(name: &str, text: &str) -> Result<Vec<Example>> {
    let mut found = Vec::new();
    let mut in_shell = false;
    for (number, line) in text.lines().enumerate() {
        let line = line.trim();
        if line.starts_with("```") {
            in_shell = line == "```sh";
            continue;
        }
        if !in_shell {
            continue;
        }
        let place = format!("{name}:{}", number + 1);
        let words = shlex::split(line).with_context(|| format!("{place}: a quotation mark is open"))?;
        for command in words.split(|word| matches!(word.as_str(), "|" | "||" | "&&" | ";" | "&")) {
            let plain = command.iter().take_while(|word| !word.starts_with(['>', '<']));
            let words: Vec<String> = plain.cloned().collect();
            if !words.is_empty() {
                found.push(Example { place: place.clone(), words });
            }
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_found_in_blocks_for_the_shell_only() {
        let page = "`a b`\n```\na c\n```\n   ```sh\n   a 'd e' > f   # g\n   h | a i && j\n\n   ```\na k\n";
        let words: Vec<Vec<String>> =
            examples("x.md", page).unwrap().into_iter().map(|example| example.words).collect();
        assert_eq!(words, [vec!["a", "d e"], vec!["h"], vec!["a", "i"], vec!["j"]]);
        assert!(examples("x.md", "```sh\na 'b\n```\n").is_err());
    }
}
