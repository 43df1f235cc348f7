//! Debian's cloud kernel and its modules, for the lab and for containers.

use super::systems;
use anyhow::{Context, Result, bail};
use std::fs;
use std::path::{Path, PathBuf};

/// An unpacked kernel package.
#[derive(Debug, Clone)]
pub struct Kernel {
    /// Path of the kernel's bzImage.
    pub image: PathBuf,
    /// The kernel's module directory below `lib/modules`.
    modules: PathBuf,
}

impl Kernel {
    /// Returns the kernel, downloading it if necessary.
    pub fn fetch() -> Result<Self> {
        let root = systems::build("guest")?.join("kernel");
        let image = only_entry(&root.join("boot"), "vmlinuz-")?;
        Ok(Self { image, modules: only_entry(&root.join("lib/modules"), "")? })
    }

    /// Returns the files of the named modules and their dependencies, in load order.
    pub fn modules(&self, names: &[&str]) -> Result<Vec<PathBuf>> {
        let mut files = Vec::new();
        collect(&self.modules.join("kernel"), &mut files)?;
        let mut ordered = Vec::new();
        for name in names {
            add(name, &files, &mut ordered)?;
        }
        Ok(ordered)
    }
}

/// Appends a module to `ordered` after its dependencies. Modules built into the kernel are skipped.
fn add(name: &str, files: &[PathBuf], ordered: &mut Vec<PathBuf>) -> Result<()> {
    let wanted = name.replace('-', "_");
    let found = files.iter().find(|file| {
        file.file_stem().and_then(|stem| stem.to_str()).is_some_and(|stem| stem.replace('-', "_") == wanted)
    });
    let Some(file) = found else { return Ok(()) };
    if ordered.contains(file) {
        return Ok(());
    }
    for needed in needs(file)? {
        add(&needed, files, ordered)?;
    }
    ordered.push(file.clone());
    Ok(())
}

/// Returns a module's dependencies from the `depends=a,b` entry of its `.modinfo` section.
fn needs(file: &Path) -> Result<Vec<String>> {
    let bytes = fs::read(file).with_context(|| format!("read {}", file.display()))?;
    let key = b"\0depends=";
    let Some(at) = bytes.windows(key.len()).position(|window| window == key) else { return Ok(Vec::new()) };
    let value = bytes[at + key.len()..].split(|&byte| byte == 0).next().unwrap_or_default();
    let text = String::from_utf8_lossy(value);
    Ok(text.split(',').filter(|name| !name.is_empty()).map(str::to_owned).collect())
}

fn collect(folder: &Path, files: &mut Vec<PathBuf>) -> Result<()> {
    for entry in fs::read_dir(folder).with_context(|| format!("read {}", folder.display()))? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            collect(&entry.path(), files)?;
        } else {
            files.push(entry.path());
        }
    }
    Ok(())
}

/// Returns the one directory entry whose name starts with `prefix`; fails if there is not exactly one.
pub fn only_entry(folder: &Path, prefix: &str) -> Result<PathBuf> {
    let entries = fs::read_dir(folder).with_context(|| format!("read {}", folder.display()))?;
    let mut found = Vec::new();
    for entry in entries {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(prefix) {
            found.push(entry.path());
        }
    }
    match found.as_slice() {
        [only] => Ok(only.clone()),
        _ => bail!("{} has {} entries `{prefix}*` instead of one", folder.display(), found.len()),
    }
}
