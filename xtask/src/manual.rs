//! Consistency tests of the manual: its example commands parse, and the tests and benchmark results that it cites
//! exist.

use crate::Arguments;
use ::tests::binaries::workspace_dir;
use ::tests::examples;
use clap::Parser as _;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Returns the parts of `text` that are enclosed in pairs of `mark`, such as backquotes.
fn marked(text: &str, mark: char) -> impl Iterator<Item = &str> {
    text.split(mark).skip(1).step_by(2)
}

#[test]
fn every_example_of_this_program_is_accepted() {
    for example in examples::of(&["cargo", "xtask"]).unwrap() {
        let parsed = Arguments::try_parse_from(&example.words[1..]);
        assert!(parsed.is_ok(), "{}: {}", example.place, parsed.unwrap_err());
    }
}

#[test]
fn every_test_that_covers_a_hazard_exists() {
    let root = workspace_dir();
    let mut functions = BTreeSet::new();
    let mut folders = vec![root.clone()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() && !["target", ".git", "node_modules"].iter().any(|name| path.ends_with(name)) {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let text = read(&path);
                let names = text.split("fn ").skip(1).filter_map(|rest| rest.split(['(', '<']).next());
                functions.extend(names.map(ToOwned::to_owned));
            }
        }
    }
    let text = read(&root.join("storage/SAFETY.md"));
    let table = text.lines().filter(|line| line.starts_with('|'));
    let is_test = |name: &&str| {
        name.matches('_').count() >= 2 && name.chars().all(|it| it == '_' || it.is_ascii_alphanumeric())
    };
    let named: Vec<&str> = table.flat_map(|line| marked(line, '`')).filter(is_test).collect();
    assert!(named.len() > 50, "only {} tests are named", named.len());
    for name in named {
        assert!(functions.contains(name), "test {name} does not exist");
    }
}

#[test]
fn the_figures_of_the_readme_are_measured_ones() {
    let root = workspace_dir();
    let (readme, measured) = (read(&root.join("README.md")), read(&root.join("docs/benchmarks.md")));
    let figures =
        readme.lines().filter_map(|line| line.split(" ([conditions]").next().filter(|it| *it != line));
    let figures: Vec<&str> = figures.filter_map(|row| row.rsplit("| ").next()).collect();
    assert!(!figures.is_empty());
    for figure in figures {
        assert!(measured.contains(&format!("| {figure} |")), "docs/benchmarks.md has no {figure}");
    }
}
