//! Helpers that find and corrupt blocks in the segment files of a block store.

use anyhow::{Context as _, Result, ensure};
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use tests::Host;

pub const BLOCK: usize = 4096;

/// Returns the directory of the block store in a host's data directory.
pub fn store_of(host: &Host) -> PathBuf {
    host.data_dir().join("store")
}

/// Returns the path and contents of each segment of a block store.
pub fn segments(store: &Path) -> Result<impl Iterator<Item = (PathBuf, Vec<u8>)> + use<>> {
    let files = fs::read_dir(store.join("segments"))?.collect::<Result<Vec<_>, _>>()?;
    // Skip unreadable files: a new or spare segment may have been renamed since the directory was listed.
    Ok(files.into_iter().filter_map(|file| Some((file.path(), fs::read(file.path()).ok()?))))
}

/// Returns the segment and offset of each block in a store that consists only of `byte`.
pub fn blocks_of(store: &Path, byte: u8) -> Result<Vec<(PathBuf, u64)>> {
    let mut found = Vec::new();
    for (path, content) in segments(store)? {
        let matching = content.chunks_exact(BLOCK).enumerate().filter(|(_, block)| **block == [byte; BLOCK]);
        found.extend(matching.map(|(index, _)| (path.clone(), (index * BLOCK) as u64)));
    }
    Ok(found)
}

/// Returns the segment and offset of the first block in a host's store that consists only of `byte`.
pub fn block_of(host: &Host, byte: u8) -> Result<(PathBuf, u64)> {
    let first = blocks_of(&store_of(host), byte)?.into_iter().next();
    first.with_context(|| format!("{} has no block of {byte:#x}", host.name()))
}

/// Corrupts a host's store by flipping one bit in each of `count` blocks that consist only of `byte`.
pub fn flip_bits(host: &Host, byte: u8, count: usize) -> Result<()> {
    let found = blocks_of(&store_of(host), byte)?;
    ensure!(found.len() >= count, "{} blocks of {byte:#x} at {}", found.len(), host.name());
    for (path, offset) in found.into_iter().take(count) {
        let file = fs::OpenOptions::new().write(true).open(path)?;
        file.write_all_at(&[byte ^ 0x10], offset + 77)?;
    }
    Ok(())
}
