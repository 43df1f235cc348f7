//! Checks for broken links: files and headings that pages link to must exist, and so must pages that code refers to.

use super::crates::Texts;
use std::path::{Component, Path, PathBuf};

/// Checks the links in `pages` and the page references in `sources`. `exists` reports whether a file exists.
pub fn check(pages: &Texts, sources: &Texts, exists: impl Fn(&Path) -> bool, wrong: &mut Vec<String>) {
    let mut refuse = |from: &Path, line: usize, link: &str, folder: &Path| {
        if let Some(why) = broken(pages, from, folder, link, &exists) {
            wrong.push(format!("{}:{line}: the link to {link} is broken: {why}", from.display()));
        }
    };
    for (path, text) in pages {
        for (line, link) in prose(text).flat_map(|(number, line)| links(line).map(move |link| (number, link)))
        {
            refuse(path, line, link, path.parent().unwrap_or(Path::new("")));
        }
    }
    for (path, text) in sources {
        for (number, line) in text.lines().enumerate() {
            for page in pages_named(line) {
                refuse(path, number + 1, page, Path::new(""));
            }
        }
    }
}

/// Returns the reason why a link in the file `from` is broken, or `None` if it is valid.
fn broken(
    pages: &Texts,
    from: &Path,
    folder: &Path,
    link: &str,
    exists: impl Fn(&Path) -> bool,
) -> Option<&'static str> {
    let (file, heading) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { from.to_owned() } else { normal(&folder.join(file)) };
    if !exists(&target) {
        return Some("there is no such file");
    }
    let has = |text: &String| headings(text).any(|found| found == heading);
    (!heading.is_empty() && !pages.get(&target).is_some_and(has)).then_some("the page has no such heading")
}

/// Returns the path with its `..` components resolved.
fn normal(path: &Path) -> PathBuf {
    let mut normal = PathBuf::new();
    for part in path.components() {
        match part {
            Component::ParentDir => _ = normal.pop(),
            part => normal.push(part),
        }
    }
    normal
}

/// Returns the lines of a Markdown page outside fenced code blocks, with their line numbers.
pub fn prose(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut in_code = false;
    (1..).zip(text.lines()).filter(move |(_, line)| {
        let is_fence = line.trim_start().starts_with("```");
        in_code ^= is_fence;
        !in_code && !is_fence
    })
}

/// Returns the link anchors of a page's headings: lower-case letters, digits, hyphens and underscores.
fn headings(text: &str) -> impl Iterator<Item = String> {
    let titles = prose(text).map(|(_, line)| line).filter(|line| line.starts_with('#'));
    titles.map(|title| {
        let kept = title
            .trim_matches(['#', ' '])
            .chars()
            .filter(|letter| letter.is_alphanumeric() || " -_".contains(*letter));
        kept.map(|letter| if letter == ' ' { '-' } else { letter.to_ascii_lowercase() }).collect()
    })
}

/// Returns the link targets in a line, excluding external URLs.
fn links(line: &str) -> impl Iterator<Item = &str> {
    let targets = line.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    targets.filter(|target| !target.contains("://"))
}

/// Returns the manual pages that a line of code refers to by their path from the repository root.
fn pages_named(line: &str) -> impl Iterator<Item = &str> {
    line.match_indices("docs/").filter_map(|(at, _)| {
        let is_path = |letter: char| letter.is_ascii_alphanumeric() || "/._-#".contains(letter);
        // Skip a `docs/` in the middle of a longer path, which may belong to another project.
        if line[..at].ends_with(is_path) {
            return None;
        }
        let end = line[at..].find(|letter| !is_path(letter)).map_or(line.len(), |len| at + len);
        let named = line[at..end].trim_end_matches('.');
        let file = Path::new(named.split('#').next()?);
        file.extension().is_none_or(|extension| extension == "md").then_some(named)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(page: &str, source: &str) -> Vec<String> {
        let texts = |texts: &[(&str, &str)]| -> Texts {
            texts.iter().map(|(path, text)| (PathBuf::from(path), (*text).to_owned())).collect()
        };
        let storage = "# Storage\n## What a *host* keeps: `store/`\n```sh\n# no heading\n```\n";
        let pages = texts(&[("pages/storage.md", storage), ("pages/page.md", page)]);
        let exists = |path: &Path| pages.contains_key(path) || path == Path::new("LICENSE");
        let mut wrong = Vec::new();
        check(&pages, &texts(&[("a/src/lib.rs", source)]), exists, &mut wrong);
        wrong
    }

    #[test]
    fn a_link_leads_to_a_file_and_a_heading() {
        let good = "# Own\n[a](storage.md#what-a-host-keeps-store) [b](../LICENSE) [c](#own) [d](https://x.org/y)\n\
                    ```\n[code](nowhere.md)\n```\n";
        assert_eq!(found(good, ""), Vec::<String>::new());
        for (bad, why) in [
            ("[a](attic.md)", "pages/page.md:1: the link to attic.md is broken: there is no such file"),
            ("\n[a](storage.md#attic)", "pages/page.md:2: the link to storage.md#attic"),
            ("[a](storage.md#no-heading)", "the page has no such heading"),
            ("[a](../../LICENCE)", "there is no such file"),
        ] {
            let wrong = found(bad, "");
            assert!(wrong.len() == 1 && wrong[0].contains(why), "{bad}: {wrong:?}");
        }
    }

    #[test]
    fn code_names_pages_that_exist() {
        // Build the documentation paths from pieces, or the link checker would report these fake links when it scans
        // this file.
        let docs = |rest: &str| ["do", "cs/", rest].concat();
        let named = |line: &str| pages_named(line).map(ToOwned::to_owned).collect::<Vec<_>>();
        let line =
            format!("// See {}. Or `{}`: QEMU's {}", docs("a.md"), docs("a.md#b"), docs("interop/x.rst"));
        assert_eq!(named(&line), [docs("a.md"), docs("a.md#b")]);
        assert_eq!(named(&format!("../{}", docs("a.md"))), Vec::<String>::new());
        let wrong = found("", &format!("\n// ({})\n", docs("adr/0001")));
        assert!(wrong.len() == 1 && wrong[0].starts_with("a/src/lib.rs:2: "), "{wrong:?}");
    }
}
