//! Lists the libraries linked into the programs, with the notices that their licences require.

use super::output;
use crate::build::cargo;
use anyhow::{Context, Result};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

/// Lower-case name prefixes of licence and notice files.
const NAMES: [&str; 6] = ["license", "licence", "copying", "copyright", "notice", "unlicense"];

/// Returns the licence notices of all libraries linked into `programs`.
pub fn of(programs: &[&str]) -> Result<String> {
    let metadata = output(&mut cargo(&[
        "metadata",
        "--format-version=1",
        "--locked",
        "--filter-platform=x86_64-unknown-linux-gnu",
    ]))?;
    let metadata: Value = serde_json::from_str(&metadata).context("read the list of libraries")?;
    let packages = by_id(&metadata["packages"]);
    let nodes = by_id(&metadata["resolve"]["nodes"]);
    let is_wanted = |package: &Value| package["name"].as_str().is_some_and(|name| programs.contains(&name));
    let mut open: Vec<&str> =
        packages.iter().filter(|(_, package)| is_wanted(package)).map(|(id, _)| *id).collect();
    let mut linked = BTreeSet::new();
    while let Some(id) = open.pop() {
        if linked.insert(id) {
            open.extend(nodes.get(id).into_iter().flat_map(|node| linked_by(node)));
        }
    }
    let mut libraries = Vec::new();
    for package in linked.iter().filter_map(|id| packages.get(id)).filter(|it| !it["source"].is_null()) {
        let field = |name: &str| package[name].as_str().unwrap_or("unknown");
        let folder =
            Path::new(field("manifest_path")).parent().context("the manifest has no parent directory")?;
        libraries.push(Library {
            name: format!("{} {}", field("name"), field("version")),
            licence: field("license").to_owned(),
            notices: notices(folder)?,
        });
    }
    Ok(format!("These programs contain the following libraries.\n\n{}", list(&libraries)?))
}

/// A third-party library included in one of our programs.
pub struct Library {
    /// The library's name and version.
    pub name: String,
    pub licence: String,
    /// Licence and notice texts that must be distributed with the library.
    pub notices: Vec<String>,
}

/// Formats a list of the libraries and their licences, followed by all notice texts.
pub fn list(libraries: &[Library]) -> Result<String> {
    let mut all = String::new();
    // Many libraries have identical licence texts, so print each text only once.
    let mut texts: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for Library { name, licence, notices } in libraries {
        writeln!(all, "{name}: {licence}")?;
        for text in notices {
            texts.entry(text).or_default().push(name);
        }
    }
    for (text, names) in texts {
        write!(all, "\n{}\n{}\n\n{text}\n", "-".repeat(78), names.join(", "))?;
    }
    Ok(all)
}

fn by_id(list: &Value) -> BTreeMap<&str, &Value> {
    let list = list.as_array().into_iter().flatten();
    list.filter_map(|each| Some((each["id"].as_str()?, each))).collect()
}

/// Returns the normal dependencies of a package, excluding build and dev dependencies.
fn linked_by(node: &Value) -> impl Iterator<Item = &str> {
    let is_linked = |dependency: &&Value| {
        dependency["dep_kinds"].as_array().into_iter().flatten().any(|kind| kind["kind"].is_null())
    };
    let all = node["deps"].as_array().into_iter().flatten();
    all.filter(is_linked).filter_map(|dependency| dependency["pkg"].as_str())
}

/// Returns the texts of the licence and notice files in a library's directory.
pub fn notices(folder: &Path) -> Result<Vec<String>> {
    let mut texts = Vec::new();
    for entry in fs::read_dir(folder).with_context(|| format!("read {}", folder.display()))? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        if NAMES.iter().any(|start| name.starts_with(start)) && path.is_file() {
            let text = fs::read(&path).with_context(|| format!("read {}", path.display()))?;
            texts.push(String::from_utf8_lossy(&text).replace('\r', "").trim().to_owned());
        }
    }
    Ok(texts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_backup_program_links_the_repository_format() {
        let cipher = "\naes256ctr_poly1305aes ";
        assert!(of(&["poold-backup"]).unwrap().contains(cipher));
        assert!(!of(&["poold", "poold-vm", "poolctl"]).unwrap().contains(cipher));
    }

    #[test]
    fn linked_libraries_are_listed_with_their_notices_and_tools_are_not() {
        let text = of(&["poolctl"]).unwrap();
        assert!(text.contains("\nclap 4.") && text.contains("Permission is hereby granted"), "{text}");
        // The licence notices must omit workspace crates, dev dependencies and code generators.
        for other in ["\nproto ", "\nproptest ", "\nprotox "] {
            assert!(!text.contains(other), "{other}");
        }
    }
}
