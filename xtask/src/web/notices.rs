//! Lists the libraries bundled in the web console, with the notices that their licences require. The build strips those
//! from the code.

use super::sources;
use crate::package::notices::{Library, list, notices};
use ::tests::binaries::workspace_dir;
use anyhow::{Context, Result};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// File in `web/dist` that holds the licence notices.
pub const FILE: &str = "libraries.txt";

/// Licence files in subdirectories of packages: noVNC's full licence, and that of the zlib port that it contains.
const NESTED_LICENCES: [&str; 2] = ["docs/LICENSE.MPL-2.0", "vendor/pako/LICENSE"];

/// Returns the licence notices of all libraries in the web console.
pub fn of(web: &Path) -> Result<String> {
    let lock = fs::read_to_string(web.join("package-lock.json")).context("read package-lock.json")?;
    let lock: Value = serde_json::from_str(&lock).context("read package-lock.json")?;
    let apache = fs::read_to_string(workspace_dir().join("LICENSE")).context("read LICENSE")?;
    let mut libraries = Vec::new();
    for path in bundled(&lock["packages"]) {
        let package = &lock["packages"][&path];
        let field = |name: &str| package[name].as_str().unwrap_or("unknown");
        let (folder, licence) = (web.join(&path), field("license").to_owned());
        let mut texts = notices(&folder)?;
        if texts.is_empty() && licence.contains("Apache-2.0") {
            // If an Apache-licensed package ships no licence file, use this project's copy: the licence text names no
            // copyright holder.
            texts.push(apache.trim().to_owned());
        }
        let nested = NESTED_LICENCES.iter().filter_map(|file| fs::read_to_string(folder.join(file)).ok());
        texts.extend(nested.map(|text| text.trim().to_owned()));
        if licence == "MPL-2.0" {
            texts.push("The source code is the unmodified npm package of this name and version.".to_owned());
        }
        let others = extra_copyright_notices(&folder, &texts)?;
        texts.extend(others);
        let name = format!("{} {}", path.trim_start_matches("node_modules/"), field("version"));
        libraries.push(Library { name, licence, notices: texts });
    }
    Ok(format!("The web console contains the following libraries.\n\n{}", list(&libraries)?))
}

/// Returns the directories of the console's direct and transitive runtime dependencies, excluding build tools and type
/// definitions.
fn bundled(packages: &Value) -> BTreeSet<String> {
    let named = |package: &Value| {
        let names = package["dependencies"].as_object().into_iter().flatten();
        names.map(|(name, _)| format!("node_modules/{name}")).collect::<Vec<_>>()
    };
    let (mut open, mut found) = (named(&packages[""]), BTreeSet::new());
    while let Some(path) = open.pop() {
        if found.insert(path.clone()) {
            open.extend(named(&packages[&path]));
        }
    }
    found
}

/// Returns the copyright comments in a package's modules that its licence files do not already contain.
fn extra_copyright_notices(folder: &Path, licences: &[String]) -> Result<BTreeSet<String>> {
    let is_new = |line: &str| {
        line.to_lowercase().contains("copyright") && !licences.iter().any(|licence| licence.contains(line))
    };
    let mut found = BTreeSet::new();
    for path in sources::files(folder)? {
        if path.extension().is_some_and(|extension| extension == "js" || extension == "mjs") {
            let module = fs::read(&path).with_context(|| format!("read {}", path.display()))?;
            let comments = head(&String::from_utf8_lossy(&module)).into_iter();
            found.extend(comments.filter(|comment| comment.lines().any(is_new)));
        }
    }
    Ok(found)
}

/// Returns the comments that precede the first code of a JavaScript module, without comment markers.
fn head(module: &str) -> Vec<String> {
    let plain = |line: &str| {
        let line = line.trim();
        line.strip_prefix("//").or(line.strip_prefix('*')).unwrap_or(line).trim().to_owned()
    };
    let is_text = |line: &String| line.is_empty() || line.contains(|sign: char| sign != '-');
    let (mut comments, mut rest) = (Vec::new(), module.trim_start());
    loop {
        let lines = rest.split_inclusive('\n').take_while(|line| line.starts_with("//"));
        let (comment, after) = match rest.strip_prefix("/*").and_then(|rest| rest.split_once("*/")) {
            Some(parts) => parts,
            None if rest.starts_with("//") => rest.split_at(lines.map(str::len).sum()),
            None => return comments,
        };
        let lines: Vec<String> = comment.lines().map(plain).filter(is_text).collect();
        comments.push(lines.join("\n").trim().to_owned());
        rest = after.trim_start();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn libraries_of_libraries_are_in_the_console_and_tools_are_not() {
        let packages = json!({
            "": {"dependencies": {"react-dom": "1"}, "devDependencies": {"vite": "1"}},
            "node_modules/react-dom": {"dependencies": {"scheduler": "1"}, "peerDependencies": {"@types/react": "1"}},
            "node_modules/scheduler": {},
            "node_modules/vite": {},
        });
        let found = bundled(&packages).into_iter().collect::<Vec<_>>();
        assert_eq!(found, ["node_modules/react-dom", "node_modules/scheduler"]);
    }

    #[test]
    fn what_a_module_says_of_parts_from_elsewhere_is_kept() {
        let folder = tempfile::tempdir().unwrap();
        let module = "/**\n * Copyright Ann\n */\n/*-----\n *  Copyright Bob\n *-----*/\n// Copyright Eve\n//\n// * Keep this.\n\n// How it works.\nlet a;\n// Copyright nobody\n";
        fs::write(folder.path().join("a.js"), module).unwrap();
        fs::write(folder.path().join("a.d.ts"), "// Copyright types\n").unwrap();
        let found = extra_copyright_notices(folder.path(), &["MIT\nCopyright Ann".to_owned()]).unwrap();
        assert_eq!(found.into_iter().collect::<Vec<_>>(), ["Copyright Bob", "Copyright Eve\n\n* Keep this."]);
        assert!(head("").is_empty() && head("/* open").is_empty());
    }
}
