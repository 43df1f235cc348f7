//! Cache for test artefacts that take minutes to build. An entry stays valid as long as its recipe is unchanged.

use anyhow::{Context as _, Result};
use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::path::{Path, PathBuf};

/// A directory in a cache, identified by its kind and the hash of its recipe.
pub struct CacheEntry {
    kind: &'static str,
    recipe: u64,
}

impl CacheEntry {
    /// Returns the cache entry for the artefact of type `kind` that is built from `recipe`.
    pub fn of(kind: &'static str, recipe: &impl Hash) -> Self {
        let mut hasher = DefaultHasher::new();
        recipe.hash(&mut hasher);
        Self { kind, recipe: hasher.finish() }
    }

    /// Returns the path of this cached build artefact in the directory `cache`, whether or not it exists.
    pub fn path(&self, cache: &Path) -> PathBuf {
        cache.join(format!("{}-{:016x}", self.kind, self.recipe))
    }

    /// Returns the cache entry's path. If the entry is missing, builds it with `fill` and removes the entries of the
    /// same kind that were built from other inputs.
    pub fn make(&self, cache: &Path, fill: impl FnOnce(&Path) -> Result<()>) -> Result<PathBuf> {
        let made = self.path(cache);
        fs::create_dir_all(cache).with_context(|| format!("create {}", cache.display()))?;
        // Concurrent tests wait for the one that builds the entry.
        let lock = fs::File::create(cache.join(format!("{}.lock", self.kind)))?;
        lock.lock().context("lock the cache")?;
        if !made.is_dir() {
            let unfinished = cache.join(format!("{}.unfinished", self.kind));
            drop(fs::remove_dir_all(&unfinished));
            fs::create_dir_all(&unfinished)?;
            fill(&unfinished)?;
            self.remove_others(cache)?;
            // Give the directory its final name last, so that an interrupted build leaves no incomplete cache entry.
            fs::rename(&unfinished, &made)?;
        }
        Ok(made)
    }

    fn remove_others(&self, cache: &Path) -> Result<()> {
        let prefix = format!("{}-", self.kind);
        for entry in fs::read_dir(cache).with_context(|| format!("list {}", cache.display()))? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with(&prefix) {
                fs::remove_dir_all(entry.path()).context("remove an outdated artefact")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fill(text: &'static str) -> impl FnOnce(&Path) -> Result<()> {
        move |folder| fs::write(folder.join("file"), text).context("write")
    }

    #[test]
    fn it_is_made_once_for_each_recipe_and_half_of_it_never_counts() {
        let cache = std::env::temp_dir().join(format!("xtask-kept-{}", std::process::id()));
        let (old, new) = (CacheEntry::of("thing", &1), CacheEntry::of("thing", &2));
        let first = old.make(&cache, fill("a")).unwrap();
        assert_eq!(old.make(&cache, fill("b")).unwrap(), first);
        assert_eq!(fs::read_to_string(first.join("file")).unwrap(), "a");
        let broken = new.make(&cache, |folder| {
            fill("c")(folder)?;
            anyhow::bail!("no network")
        });
        assert!(broken.is_err() && first.is_dir());
        let second = new.make(&cache, fill("d")).unwrap();
        assert_eq!(fs::read_to_string(second.join("file")).unwrap(), "d");
        assert!(!first.exists());
        fs::remove_dir_all(cache).unwrap();
    }
}
