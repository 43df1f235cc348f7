//! `cargo xtask tidy`: checks the repository rules that the compiler does not enforce.

mod allowed;
mod circles;
mod crates;
mod features;
mod links;
mod source;
mod words;

use ::tests::binaries::workspace_dir;
use allowed::Allowlist;
use anyhow::{Context, Result, bail};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// Maximum number of lines in a source file, so that a reader can keep it in mind.
const FILE_LINES_MAX: usize = 600;

/// Maximum size of a tracked file. The largest are the stored pools of releases.
const FILE_BYTES_MAX: usize = 3_000_000;

/// Maximum number of source files in one directory, not counting its `mod.rs`, `lib.rs` or `main.rs`.
const FOLDER_FILES_MAX: usize = 30;

/// Maximum number of lines in ARCHITECTURE.md.
const ARCHITECTURE_LINES_MAX: usize = 300;

/// Strings that must not be committed, each with the reason. They are split in two, so that this file passes its own
/// check.
const BANNED: [(&str, &str, &str); 6] = [
    ("FIX", "ME", "resolve it, or file an issue"),
    ("TO", "DO", "resolve it, or file an issue"),
    ("XX", "X", "resolve it, or file an issue"),
    ("#[ig", "nore", "a test that does not run proves nothing"),
    ("#[al", "low(", "use #[expect(…, reason = …)], which is reported when it is no longer needed"),
    ("dbg", "!(", "left over from debugging"),
];

/// Marker that exempts a line from the `BANNED` patterns: it identifies an ignored test that the long test run
/// executes.
const RUNS_AT_LENGTH: &str = "`cargo xtask test --long`";

/// Source directory of the VM process, and its only subdirectory that may refer to the crate `vmm`.
const VM_PROCESS_DIR: &str = "poold/vm/src";
const BUILTIN_ENGINE_DIR: &str = "poold/vm/src/engine/builtin";

/// Checks the whole repository and reports every violation.
pub fn run() -> Result<()> {
    let root = workspace_dir();
    let mut wrong = Vec::new();
    let mut files = Vec::new();
    let (mut sources, mut pages) = (BTreeMap::new(), BTreeMap::new());
    collect(&root, &mut files)?;
    for path in &files {
        let shown = path.strip_prefix(&root).unwrap_or(path);
        match path.extension().and_then(|extension| extension.to_str()) {
            Some("rs") => {
                let text = read(path)?;
                check_source(shown, &text, &mut wrong);
                sources.insert(shown.to_owned(), text);
            }
            Some("md") => {
                let text = read(path)?;
                check_text(shown, &text, &mut wrong);
                pages.insert(shown.to_owned(), text);
            }
            Some("toml" | "proto" | "sh") => check_text(shown, &read(path)?, &mut wrong),
            _ => {}
        }
    }
    for name in crate::build::git(&["ls-files"]).unwrap_or_default().lines() {
        check_binary(Path::new(name), &fs::read(root.join(name)).unwrap_or_default(), &mut wrong);
    }
    check_folders(sources.keys(), &mut wrong);
    let crates = crates::read(&sources, &mut wrong);
    let (circles, words) = (read(&root.join("xtask/circles.txt"))?, read(&root.join("xtask/words.txt"))?);
    circles::check(&crates, Allowlist::new("circles.txt", &circles), &mut wrong);
    words::check(&crates, &pages, Allowlist::new("words.txt", &words), &mut wrong);
    links::check(&pages, &sources, |path| root.join(path).exists(), &mut wrong);
    check_documents(&root, &mut wrong)?;
    check_members(&root, &mut wrong)?;
    features::check(&sources, &mut wrong);
    if !wrong.is_empty() {
        bail!("{}", wrong.join("\n"));
    }
    Ok(())
}

fn read(path: &Path) -> Result<String> {
    fs::read_to_string(path).with_context(|| format!("read {}", path.display()))
}

/// Collects all files below `dir`, except build output, `.git` and `node_modules`.
fn collect(dir: &Path, files: &mut Vec<PathBuf>) -> Result<()> {
    for entry in fs::read_dir(dir).with_context(|| format!("read {}", dir.display()))? {
        let entry = entry?;
        let path = entry.path();
        if entry.file_type()?.is_dir() {
            if !matches!(entry.file_name().to_str(), Some("target" | ".git" | "node_modules")) {
                collect(&path, files)?;
            }
        } else {
            files.push(path);
        }
    }
    Ok(())
}

fn check_source(path: &Path, text: &str, wrong: &mut Vec<String>) {
    check_text(path, text, wrong);
    check_engine_boundary(path, text, wrong);
    let lines = text.lines().count();
    if lines > FILE_LINES_MAX {
        wrong.push(format!("{}: {lines} lines, at most {FILE_LINES_MAX}: split it by role", path.display()));
    }
    for (start, end, why) in BANNED {
        let banned = [start, end].concat();
        if text.contains(&banned) {
            let is_wrong = |line: &str| line.contains(&banned) && !line.contains(RUNS_AT_LENGTH);
            let lines = text.lines().enumerate().filter(|(_, line)| is_wrong(line));
            wrong.extend(
                lines.map(|(number, _)| format!("{}:{}: `{banned}`: {why}", path.display(), number + 1)),
            );
        }
    }
    let is_test = path.components().any(|part| part.as_os_str() == "tests") || path.ends_with("tests.rs");
    if is_root(path) && !is_test && !text.starts_with("//!") {
        wrong.push(format!("{}: starts without `//!`: say what the module is for", path.display()));
    }
    // Only these test files may sleep: the polling loop that all other tests use, the clock of a simulation, and the
    // timer that ends a search.
    let waits = ["tests/src/wait.rs", "consensus/tests/runtime.rs", "sim/src/lib.rs"]
        .iter()
        .any(|file| path.ends_with(file));
    if is_test && text.contains("sleep(") && !waits {
        wrong.push(format!("{}: sleeps: wait for a condition instead", path.display()));
    }
}

/// Checks that the VM process reaches the built-in VMM only through its engine.
fn check_engine_boundary(path: &Path, text: &str, wrong: &mut Vec<String>) {
    if !path.starts_with(VM_PROCESS_DIR) || path.starts_with(BUILTIN_ENGINE_DIR) {
        return;
    }
    for (number, line) in text.lines().enumerate() {
        if line.split(|letter: char| !letter.is_alphanumeric() && letter != '_').any(|word| word == "vmm") {
            wrong.push(format!(
                "{}:{}: names `vmm`: use the `Engine` trait, or move the code to {BUILTIN_ENGINE_DIR}",
                path.display(),
                number + 1
            ));
        }
    }
}

fn is_root(path: &Path) -> bool {
    matches!(path.file_name().and_then(|name| name.to_str()), Some("lib.rs" | "mod.rs" | "main.rs"))
}

fn check_folders<'a>(sources: impl Iterator<Item = &'a PathBuf>, wrong: &mut Vec<String>) {
    let mut counts = BTreeMap::<&Path, usize>::new();
    for folder in sources.filter(|path| !is_root(path)).filter_map(|path| path.parent()) {
        *counts.entry(folder).or_default() += 1;
    }
    for (folder, count) in counts.into_iter().filter(|(_, count)| *count > FOLDER_FILES_MAX) {
        wrong.push(format!(
            "{}: {count} files, at most {FOLDER_FILES_MAX}: group them by subject",
            folder.display()
        ));
    }
}

/// Keeps executables and large files out of the repository, whose history would carry them for ever.
fn check_binary(path: &Path, content: &[u8], wrong: &mut Vec<String>) {
    if content.starts_with(b"\x7fELF") || content.len() > FILE_BYTES_MAX {
        wrong.push(format!(
            "{}: an executable, or over {FILE_BYTES_MAX} bytes: build it into a cache",
            path.display()
        ));
    }
}

fn check_text(path: &Path, text: &str, wrong: &mut Vec<String>) {
    for (number, line) in text.lines().enumerate() {
        if line.ends_with([' ', '\t']) {
            wrong.push(format!("{}:{}: trailing whitespace", path.display(), number + 1));
        }
    }
    if !text.is_empty() && !text.ends_with('\n') {
        wrong.push(format!("{}: no newline at the end of the file", path.display()));
    }
}

/// Checks that the main documents exist and that ARCHITECTURE.md is within its line limit.
fn check_documents(root: &Path, wrong: &mut Vec<String>) -> Result<()> {
    for name in ["README.md", "ARCHITECTURE.md", "CHANGELOG.md", "chaos/README.md", "storage/SAFETY.md"] {
        if !root.join(name).is_file() {
            wrong.push(format!("{name} is missing"));
        }
    }
    let lines = read(&root.join("ARCHITECTURE.md"))?.lines().count();
    if lines > ARCHITECTURE_LINES_MAX {
        wrong.push(format!("ARCHITECTURE.md: {lines} lines, at most {ARCHITECTURE_LINES_MAX}"));
    }
    Ok(())
}

/// Checks that every workspace member inherits the workspace lints and appears in the code map.
fn check_members(root: &Path, wrong: &mut Vec<String>) -> Result<()> {
    let architecture = read(&root.join("ARCHITECTURE.md"))?;
    let manifest = read(&root.join("Cargo.toml"))?;
    let members = manifest.lines().find_map(|line| line.strip_prefix("members = "));
    let members = members.context("Cargo.toml has no line `members = […]`")?;
    for member in members.split(['[', ']', ',', '"', ' ']).filter(|word| !word.is_empty()) {
        if !read(&root.join(member).join("Cargo.toml"))?.contains("[lints]\nworkspace = true") {
            wrong.push(format!("{member}/Cargo.toml: does not inherit the workspace's lints"));
        }
        if !architecture.contains(&format!("`{member}/`")) {
            wrong.push(format!("ARCHITECTURE.md: the code map lacks `{member}/`"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn executables_and_large_files_are_rejected() {
        for (content, count) in
            [(&b"#!/bin/sh"[..], 0), (b"\x7fELF\x02", 1), (&vec![0; FILE_BYTES_MAX + 1], 1)]
        {
            let mut wrong = Vec::new();
            check_binary(Path::new("file"), content, &mut wrong);
            assert_eq!(wrong.len(), count);
        }
    }

    fn found(path: &str, text: &str) -> Vec<String> {
        let mut wrong = Vec::new();
        check_source(Path::new(path), text, &mut wrong);
        wrong
    }

    #[test]
    fn a_folder_has_a_limited_number_of_files() {
        let files: Vec<_> = (0..=FOLDER_FILES_MAX).map(|n| PathBuf::from(format!("a/src/b{n}.rs"))).collect();
        let mut wrong = Vec::new();
        check_folders(files.iter().skip(1).chain([&PathBuf::from("a/src/lib.rs")]), &mut wrong);
        assert_eq!(wrong, Vec::<String>::new());
        check_folders(files.iter(), &mut wrong);
        assert_eq!(wrong, ["a/src: 31 files, at most 30: group them by subject"]);
    }

    #[test]
    fn the_vm_process_names_vmm_only_in_the_builtin_engine() {
        for text in ["use vmm::Machine;\n", "use vmm as hypervisor;\n", "fn a(_: &::vmm::Machine) {}\n"] {
            assert_eq!(found("poold/vm/src/vm/b.rs", text).len(), 1, "{text}");
            assert_eq!(found("poold/vm/src/engine/b.rs", text).len(), 1, "{text}");
            assert!(found("poold/vm/src/engine/builtin/b.rs", text).is_empty(), "{text}");
            assert!(found("poold/host/src/b.rs", text).is_empty(), "{text}");
        }
        assert!(found("poold/vm/src/vm/b.rs", "use vmm_sys_util::eventfd;\n").is_empty());
    }

    #[test]
    fn each_rule_finds_what_breaks_it() {
        assert!(found("a/src/lib.rs", "//! Fine.\nfn a() {}\n").is_empty());
        assert_eq!(found("a/src/lib.rs", "fn a() {}\n").len(), 1, "no module documentation");
        assert_eq!(found("a/src/b.rs", &"x\n".repeat(FILE_LINES_MAX + 1)).len(), 1, "too long");
        assert_eq!(found("a/src/b.rs", "x \n").len(), 1, "blanks at the end");
        assert_eq!(found("a/src/b.rs", "x").len(), 1, "no line feed");
        assert_eq!(found("a/tests/b.rs", "sleep(x);\n").len(), 1, "a sleeping test");
        for (start, end, _) in BANNED {
            assert_eq!(found("a/src/b.rs", &format!("{start}{end}\n")).len(), 1, "{start}{end}");
        }
    }
}
