//! Changes of the container's configuration files.

use crate::sys;
use anyhow::{Context as _, Result};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::Path;

/// Replaces a file atomically unless it has this content. An existing file keeps its owner and its mode.
pub fn replace(path: &str, content: impl AsRef<[u8]>, mode: u32) -> Result<()> {
    if fs::read(path).is_ok_and(|old| old == content.as_ref()) {
        return Ok(());
    }
    let temporary = format!("{path}.poold");
    let write = || {
        Path::new(path).parent().map_or(Ok(()), sys::create_folder)?;
        let mut file = File::options().write(true).create(true).truncate(true).mode(mode).open(&temporary)?;
        if let Ok(old) = fs::metadata(path) {
            fchown(&file, Some(old.uid()), Some(old.gid()))?;
            file.set_permissions(old.permissions())?;
        }
        file.write_all(content.as_ref())?;
        // ext4 writes the data before it commits a rename over another file.
        fs::rename(&temporary, path)
    };
    write().inspect_err(|_| drop(fs::remove_file(&temporary))).with_context(|| format!("can't write {path}"))
}

/// Edits the lines of a file, which may be missing and need not be UTF-8.
pub fn edit(path: &str, mode: u32, change: impl FnOnce(&mut Vec<Vec<u8>>)) -> Result<()> {
    let old = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        read => read.with_context(|| format!("can't read {path}"))?,
    };
    let mut lines: Vec<_> = old.split(|byte| *byte == b'\n').map(<[u8]>::to_vec).collect();
    lines.pop_if(|line| line.is_empty());
    change(&mut lines);
    lines.push(Vec::new());
    replace(path, lines.join(&b'\n'), mode)
}

/// Makes all changes to the file system of `path` durable.
pub fn sync(path: &str) -> Result<()> {
    Ok(nix::unistd::syncfs(File::open(path)?)?)
}
