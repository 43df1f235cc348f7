//! Formats a new volume and fills it from the image. After a power cut, the next boot repeats the unfinished step.

use crate::child::run_tool;
use crate::sys;
use anyhow::{Context as _, Result};
use nix::unistd::syncfs;
use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};

/// The subfolder that the container sees, because PostgreSQL and others refuse a folder with `lost+found`.
const DATA: &str = "_data";

/// The name of [`DATA`] until it is complete.
const FILLING: &str = "_data.partial";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signature {
    None,
    FileSystem(&'static str),
    Other,
}

/// Offsets and magic numbers of the file systems that can be mounted, then of MD RAID and ISO 9660.
const MAGICS: [(usize, &[u8], Signature); 5] = [
    (0, b"XFSB", Signature::FileSystem("xfs")),
    (0x438, b"\x53\xef", Signature::FileSystem("ext4")),
    (0x10040, b"_BHRfS_M", Signature::FileSystem("btrfs")),
    (0x1000, b"\xfc\x4e\x2b\xa9", Signature::Other),
    (0x8001, b"CD001", Signature::Other),
];

/// Identifies a disk's content. Any data in the first block counts as a signature.
pub fn signature(device: &str) -> Result<Signature> {
    let mut head = vec![0; 0x11000];
    File::open(device)?.read_exact(&mut head)?;
    Ok(match MAGICS.iter().find(|(offset, magic, _)| head[*offset..].starts_with(magic)) {
        Some((.., signature)) => *signature,
        None if head[..0x1000].iter().all(|byte| *byte == 0) => Signature::None,
        None => Signature::Other,
    })
}

/// Creates an ext4 file system. `mke2fs` writes the first block last, after a flush, so an unfinished one has no signature.
pub fn format(device: &str) -> Result<()> {
    let lazy = "-Enodiscard,lazy_itable_init=1,lazy_journal_init=1";
    run_tool("tools/sbin/mke2fs", &["-qF", "-text4", "-Tdefault", "-b4096", "-m0", lazy, device])
        .context("can't format it")
}

/// Returns the folder that [`content`] has chosen.
pub fn data_of(top: &Path) -> PathBuf {
    Some(top.join(DATA)).filter(|data| data.exists()).unwrap_or_else(|| top.to_owned())
}

/// Returns the folder that the container sees of the file system at `top`. As in Docker, an empty one first gets the
/// content, owner and permissions of the image's `path`, if given. A file system that was filled elsewhere is used as a whole.
pub fn content(top: &str, path: Option<&str>) -> Result<String> {
    let (data, filling) = (format!("{top}/{DATA}"), format!("{top}/{FILLING}"));
    let source = path.and_then(|path| sys::resolve_in_root(path).ok()).filter(|source| source.is_dir());
    if fs::exists(&data)? {
        if fs::read_dir(&data)?.next().is_some() || source.iter().all(|source| sys::names(source).is_empty())
        {
            return Ok(data);
        }
    } else if sys::names(top).iter().any(|name| name != "lost+found" && name != FILLING) {
        return Ok(top.to_owned());
    }
    if fs::exists(&filling)? {
        fs::remove_dir_all(&filling)?;
    }
    match source {
        Some(source) => run_tool("tools/bin/busybox", &["cp", "-a", &source.to_string_lossy(), &filling])
            .context("can't fill it from the image")?,
        None => fs::create_dir(&filling)?,
    }
    let top = File::open(top)?;
    syncfs(&top)?;
    fs::rename(filling, &data)?;
    top.sync_all()?;
    Ok(data)
}
