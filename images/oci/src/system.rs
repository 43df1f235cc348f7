//! Finds the system in an unpacked root archive.

use crate::error::{ImageError, Result};
use crate::layer::resolve;
use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};

/// The ELF header up to and including `e_machine`.
const ELF_HEAD_BYTES: u64 = 20;

/// Returns the system's root: `tree`, or its one folder with a system, such as `rootfs` in an image of LXD or Incus.
pub fn find_root(tree: &Path) -> Result<PathBuf> {
    if is_system(tree)? {
        return Ok(tree.to_owned());
    }
    let mut roots = Vec::new();
    for child in fs::read_dir(tree)? {
        let child = child?;
        if child.file_type()?.is_dir() && child.file_name() != "usr" && is_system(&child.path())? {
            roots.push(child.path());
        }
    }
    roots.pop().filter(|_| roots.is_empty()).ok_or(ImageError::NotASystem)
}

/// Returns whether a folder has an init or a shell, and fails if one of them is for another processor.
fn is_system(root: &Path) -> Result<bool> {
    let programs = ["sbin/init", "bin/sh"].into_iter().filter_map(|path| resolve(root, path.as_ref()).ok());
    let programs: Vec<_> = programs.map(|path| root.join(path)).filter(|path| path.is_file()).collect();
    for program in &programs {
        let mut head = Vec::new();
        File::open(program)?.take(ELF_HEAD_BYTES).read_to_end(&mut head)?;
        let [0x7f, b'E', b'L', b'F', .., low, high] = head[..] else { continue };
        let found = match u16::from_le_bytes([low, high]) {
            nix::libc::EM_X86_64 | nix::libc::EM_386 => continue,
            nix::libc::EM_AARCH64 => "linux/arm64".to_owned(),
            machine => format!("ELF machine {machine}"),
        };
        return Err(ImageError::Platform { found });
    }
    Ok(!programs.is_empty())
}
