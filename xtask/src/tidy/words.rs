//! Enforces standard terminology: rejects project jargon in messages, help texts and the manual, and suggests the
//! standard term.
//!
//! The check covers sentences and table headings in the strings of operator-facing programs, command-line help, and the
//! pages in the repository root and `docs`. So that released names stay valid, it skips text in backquotes or braces,
//! and words with `_`, `.` or a leading `-`, such as JSON keys, metrics, events and flags. Code comments are not
//! checked.

use super::allowed::Allowlist;
use super::crates::{Crate, Texts};
use super::links::prose;
use std::collections::BTreeSet;
use std::path::Path;

/// Words and phrases that the terminology lint rejects, each with its suggested replacement.
const TERMS: [(&[&str], &str); 15] = [
    (&["blackout", "blackouts"], "downtime"),
    (&["wish", "wishes"], "requested operation"),
    (&["brake", "braked", "brakes"], "recovery hold"),
    (&["loan", "loans", "lent"], "transfer session"),
    (&["life", "comes to be"], "incarnation"),
    (&["proof", "proofs", "proved"], "memory checksum comparison; memory verified"),
    (&["card", "cards"], "network interface, NIC"),
    (&["told"], "reported, notified, configured"),
    (&["asks"], "requests, queries, reads"),
    (&["takes a migration back"], "cancel a migration"),
    (&["what helps to help"], "collect diagnostics"),
    (&["an even use of all hosts"], "rebalance VMs across hosts"),
    (&["has ha none"], "automatic restart is disabled for the VM"),
    (
        &["founds the pool", "founds a pool"],
        "create the pool; recover the pool after permanent loss of quorum",
    ),
    (&["machine in software"], "QEMU emulation"),
];

/// Directories of developer-only programs, which are exempt from the terminology check.
const DEVELOPER_DIRS: [&str; 3] = ["chaos", "tests", "xtask"];

/// Checks the terminology of the strings and help texts in `crates`, and of `pages`.
pub fn check(crates: &[Crate], pages: &Texts, mut allowed: Allowlist<'_>, wrong: &mut Vec<String>) {
    let mut refuse = |path: &Path, place: String, text: &str| {
        for (word, better) in refused(text) {
            if !allowed.allows(&format!("{}: {word}", path.display())) {
                wrong.push(format!("{place}: `{word}` in \"{}\": say {better}", text.trim()));
            }
        }
    };
    let is_of_operators = |path: &Path| {
        let is_program = path.components().any(|part| part.as_os_str() == "src");
        is_program && !DEVELOPER_DIRS.iter().any(|folder| path.starts_with(folder))
    };
    let modules = crates.iter().flat_map(|each| &each.modules).filter(|it| is_of_operators(&it.file));
    // Deduplicate, because one module file may belong to two crates.
    let texts: BTreeSet<_> =
        modules.flat_map(|it| it.module.texts.iter().map(move |text| (&it.file, text))).collect();
    for (path, text) in texts {
        if text.trim().contains(' ') || text.chars().any(char::is_uppercase) {
            refuse(path, path.display().to_string(), text);
        }
    }
    let is_manual = |path: &Path| path.starts_with("docs") || path.parent() == Some(Path::new(""));
    for (path, text) in pages.iter().filter(|(path, _)| is_manual(path)) {
        for (number, line) in prose(text) {
            refuse(path, format!("{}:{number}", path.display()), line);
        }
    }
    allowed.end(wrong);
}

/// Returns the phrases in `text` that the `TERMS` list forbids, each with the term to use instead.
fn refused(text: &str) -> impl Iterator<Item = (&'static str, &'static str)> {
    let words = words(text);
    let has = move |phrase: &str| {
        let phrase: Vec<&str> = phrase.split(' ').collect();
        words.windows(phrase.len()).any(|window| window == phrase)
    };
    let phrases =
        TERMS.iter().flat_map(|(phrases, better)| phrases.iter().map(move |phrase| (*phrase, *better)));
    phrases.filter(move |(phrase, _)| has(phrase))
}

/// Splits a text into lower-case words. Identifiers and code become empty strings, so that no phrase matches across
/// them.
fn words(text: &str) -> Vec<String> {
    let mut plain = String::new();
    let (mut in_code, mut depth) = (false, 0_u32);
    for letter in text.chars() {
        match letter {
            '`' => in_code = !in_code,
            '{' => depth += 1,
            '}' => depth = depth.saturating_sub(1),
            _ if in_code || depth > 0 => {}
            letter => plain.extend(letter.to_lowercase()),
        }
        if matches!(letter, '`' | '}') {
            plain.push('_');
        }
    }
    let is_part = |letter: char| letter.is_alphanumeric() || "_-.".contains(letter);
    let parts = plain.split(|letter| !is_part(letter)).map(|part| part.trim_end_matches(['.', '-']));
    let is_name = |part: &str| part.starts_with('-') || part.contains(['_', '.']);
    parts
        .filter(|part| !part.is_empty())
        .flat_map(|part| if is_name(part) { "".split('-') } else { part.split('-') })
        .map(ToOwned::to_owned)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::super::crates;
    use super::*;
    use std::collections::BTreeMap;
    use std::path::PathBuf;

    fn found(allowed: &str, path: &str, source: &str, page: &str) -> Vec<String> {
        let sources = BTreeMap::from([(PathBuf::from(path), source.to_owned())]);
        let pages = BTreeMap::from([(PathBuf::from("README.md"), page.to_owned())]);
        let mut wrong = Vec::new();
        let crates = crates::read(&sources, &mut wrong);
        check(&crates, &pages, Allowlist::new("words.txt", allowed), &mut wrong);
        wrong
    }

    #[test]
    fn texts_of_operators_are_checked_and_names_are_not() {
        for text in [
            "fn f() { println!(\"the Blackout took {}\", x); }",
            "const HEADINGS: [&str; 1] = [\"BLACKOUT\"];",
            "#[derive(clap::Args)] struct A { /// Longest blackout\n x: u8 }",
            "#[derive(Error)] enum E { #[error(\"the blackout, {0}\")] A(u8) }",
        ] {
            let wrong = found("", "poolctl/src/main.rs", text, "");
            assert!(wrong.len() == 1 && wrong[0].ends_with("say downtime"), "{text}: {wrong:?}");
            assert_eq!(found("", "chaos/src/main.rs", text, ""), Vec::<String>::new());
        }
        for name in [
            "const KEY: &str = \"blackout\"; /// A blackout\nfn f() {}",
            "fn f() { println!(\"{blackout} of blackout_ms, --blackout, pool.blackout and `blackout`\"); }",
            "#[cfg(test)] mod tests { const TEXT: &str = \"a blackout\"; }",
        ] {
            assert_eq!(found("", "poolctl/src/main.rs", name, ""), Vec::<String>::new());
        }
    }

    #[test]
    fn pages_are_checked_but_their_code_and_what_is_allowed() {
        let page = "It has a blackout.\n```\nblackout\n```\n`blackout`\n";
        let wrong = found("", "a/src/lib.rs", "", page);
        assert_eq!(wrong, ["README.md:1: `blackout` in \"It has a blackout.\": say downtime"]);
        assert!(found("README.md: blackout\n", "a/src/lib.rs", "", page).is_empty());
        assert_eq!(found("README.md: blackout\n", "a/src/lib.rs", "", "").len(), 1, "an entry too many");
    }

    #[test]
    fn phrases_are_found_as_a_whole() {
        let of = |text| refused(text).map(|(phrase, _)| phrase).collect::<Vec<_>>();
        assert_eq!(of("VM web has HA none."), ["has ha none"]);
        assert_eq!(of("HA: none; `has ha` none"), Vec::<&str>::new());
    }
}
