//! Parser for the ifupdown configuration (interfaces(5)): its files and their stanzas.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Maximum number of files read, since symlinks can make a configuration include itself endlessly.
const FILES_MAX: usize = 1024;

/// Keywords that begin a stanza in an ifupdown `interfaces` file, besides those with the prefix `allow-`.
const KEYWORDS: [&str; 9] = [
    "iface",
    "auto",
    "mapping",
    "source",
    "source-dir",
    "source-directory",
    "no-auto-down",
    "no-scripts",
    "rename",
];

/// One file of the ifupdown configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Source {
    pub path: PathBuf,
    pub text: String,
}

/// One stanza of an interfaces(5) file: a keyword line and the lines up to the next keyword. Lines before the first
/// keyword form a stanza too. A line with continuations counts as one line.
#[derive(Debug, Default)]
pub struct Stanza<'a> {
    pub head: &'a str,
    pub body: Vec<&'a str>,
}

impl<'a> Stanza<'a> {
    /// Returns the interface that an `iface` stanza configures.
    pub fn interface(&self) -> Option<&'a str> {
        if let ["iface", name, ..] = words(self.head)[..] { Some(name) } else { None }
    }

    /// Returns the values of an option, whose name may be written with underscores.
    pub fn values(&self, option: &str) -> Vec<&'a str> {
        let lines = self.body.iter().map(|line| words(line));
        let named = lines.filter(|line| line.first().is_some_and(|name| name.replace('_', "-") == option));
        named.flat_map(|line| line.into_iter().skip(1)).collect()
    }
}

pub fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().filter(|word| *word != "\\").collect()
}

/// Splits a text into stanzas. Line endings are kept, so concatenating them yields the original text.
pub fn stanzas(text: &str) -> Vec<Stanza<'_>> {
    let (mut all, mut current) = (Vec::new(), Stanza::default());
    let (mut start, mut end) = (0, 0);
    for part in text.split_inclusive('\n') {
        end += part.len();
        let line = &text[start..end];
        if part.ends_with("\\\n") && end < text.len() && !line.trim_start().starts_with('#') {
            continue;
        }
        start = end;
        match words(line).first() {
            Some(word) if KEYWORDS.contains(word) || word.starts_with("allow-") => {
                all.push(std::mem::replace(&mut current, Stanza { head: line, body: Vec::new() }));
            }
            _ => current.body.push(line),
        }
    }
    all.push(current);
    all
}

/// Reads the main file and all files that it includes. Unreadable files are skipped.
pub fn read(main: &Path) -> Vec<Source> {
    let (mut sources, mut left) = (Vec::<Source>::new(), vec![main.to_owned()]);
    while let Some(path) = left.pop().filter(|_| sources.len() < FILES_MAX) {
        // Resolve symlinks, so that rewriting the file does not replace the link.
        let Ok(path) = fs::canonicalize(&path).map(|real| (real, path)) else { continue };
        let (real, named) = path;
        let is_new = sources.iter().all(|source| source.path != real);
        let Some(text) = fs::read_to_string(&real).ok().filter(|_| is_new) else { continue };
        let folder = named.parent().unwrap_or(Path::new("/"));
        for stanza in stanzas(&text) {
            match words(stanza.head)[..] {
                ["source", pattern, ..] => left.extend(expand(folder, pattern)),
                ["source-dir" | "source-directory", pattern, ..] => {
                    left.extend(
                        expand(folder, &format!("{pattern}/*"))
                            .into_iter()
                            .filter(|path| has_plain_name(path)),
                    );
                }
                _ => {}
            }
        }
        sources.push(Source { path: real, text });
    }
    sources
}

/// Expands a shell glob pattern. The pattern is passed as a variable's value, so no command in it is executed.
fn expand(folder: &Path, pattern: &str) -> Vec<PathBuf> {
    let mut shell = Command::new("sh");
    shell.args(["-c", "printf '%s\\0' $0", pattern.trim_matches(['"', '\''])]).current_dir(folder);
    let names = shell.output().map(|output| output.stdout).unwrap_or_default();
    String::from_utf8_lossy(&names).split_terminator('\0').map(|name| folder.join(name)).collect()
}

/// Returns whether the `source-directory` stanza of interfaces(5) would include this file. That stanza skips backups
/// and other names that contain a dot.
fn has_plain_name(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.chars().all(|letter| letter.is_ascii_alphanumeric() || matches!(letter, '_' | '-'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn included_files_are_found_as_ifupdown_finds_them() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().canonicalize().unwrap();
        let main = format!(
            "source {}/a/*.cfg\nsource-directory b*\nsource none/*\nsource $(>ran)\n",
            root.display()
        );
        let files = [
            ("interfaces", main.as_str()),
            ("a/50-eth0.cfg", "source ../c/eth[0-3]\nsource ../interfaces\n"),
            ("a/50-eth0.cfg.old", ""),
            ("b1/lan", ""),
            ("b1/lan.dpkg-old", ""),
            ("c/eth1", ""),
            ("c/eth4", ""),
        ];
        for (name, text) in files {
            fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
            fs::write(root.join(name), text).unwrap();
        }
        let mut found: Vec<PathBuf> =
            read(&root.join("interfaces")).into_iter().map(|source| source.path).collect();
        found.sort();
        assert_eq!(found, ["a/50-eth0.cfg", "b1/lan", "c/eth1", "interfaces"].map(|name| root.join(name)));
        assert!(!root.join("ran").exists());
    }

    #[test]
    fn a_continued_line_is_one_line_and_nothing_is_lost() {
        let text = "# first \\\niface bond0 inet manual\n  bond_slaves a \\\n auto\n\nauto b \\\n";
        let all = stanzas(text);
        assert_eq!((all[1].interface(), all[1].values("bond-slaves")), (Some("bond0"), vec!["a", "auto"]));
        assert_eq!(
            all.iter().map(|stanza| stanza.head.to_owned() + &stanza.body.concat()).collect::<String>(),
            text
        );
    }
}
