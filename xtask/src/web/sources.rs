//! Computes a hash of the sources that the web console is built from.

use anyhow::{Context, Result};
use std::fs;
use std::path::{Path, PathBuf};

/// Files and directories in `web/` that affect the build output.
const INPUTS: [&str; 6] =
    ["index.html", "package-lock.json", "public", "src", "tsconfig.json", "vite.config.ts"];

/// Web console sources that, like the tests, are not part of the build: the in-memory fake pool.
const NOT_BUILT: [&str; 1] = ["src/fake"];

/// Returns a hash of the names and contents of all build inputs.
pub fn hash(web: &Path) -> Result<String> {
    let mut hasher = blake3::Hasher::new();
    for input in INPUTS {
        for path in files(&web.join(input))? {
            let name = path.strip_prefix(web).unwrap_or(&path).to_string_lossy().into_owned();
            if is_test(&name) || NOT_BUILT.iter().any(|folder| path.starts_with(web.join(folder))) {
                continue;
            }
            let content = fs::read(&path).with_context(|| format!("read {}", path.display()))?;
            hasher.update(&(name.len() as u64).to_le_bytes()).update(name.as_bytes());
            hasher.update(&(content.len() as u64).to_le_bytes()).update(&content);
        }
    }
    Ok(hasher.finalize().to_hex().to_string())
}

fn is_test(name: &str) -> bool {
    name.ends_with(".test.ts") || name.ends_with(".test.tsx")
}

/// Returns `path` if it is a file, or else all files below it in sorted order.
pub fn files(path: &Path) -> Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut entries = fs::read_dir(path)
        .with_context(|| format!("read {}", path.display()))?
        .map(|entry| Ok(entry?.path()))
        .collect::<Result<Vec<_>>>()?;
    entries.sort();
    let mut all = Vec::new();
    for entry in entries {
        all.extend(files(&entry)?);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_follows_what_is_built_and_nothing_else() {
        let folder = tempfile::tempdir().unwrap();
        let web = folder.path();
        let write = |name: &str, text: &str| {
            let path = web.join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        for name in ["index.html", "package-lock.json", "tsconfig.json", "vite.config.ts", "public/icon.svg"]
        {
            write(name, "a");
        }
        write("src/main.tsx", "a");
        let first = hash(web).unwrap();
        write("src/fake/index.ts", "a");
        write("src/ui/format.test.ts", "a");
        write("README.md", "a");
        assert_eq!(hash(web).unwrap(), first);
        write("src/main.tsx", "b");
        let second = hash(web).unwrap();
        assert_ne!(second, first);
        // Renaming a file changes the hash even if its content is the same.
        fs::rename(web.join("src/main.tsx"), web.join("src/other.tsx")).unwrap();
        assert_ne!(hash(web).unwrap(), second);
    }
}
