//! Resolves an image's paths as if its folder were the root. All results are relative to that folder.

use crate::error::{ImageError, Result};
use crate::limits::{DEPTH_MAX, LINKS_MAX, PATH_BYTES_MAX};
use std::fs;
use std::path::{Component, Path, PathBuf};

pub fn check_length(path: &Path) -> Result<()> {
    let is_short = path.as_os_str().len() <= PATH_BYTES_MAX && path.iter().count() <= DEPTH_MAX;
    if is_short { Ok(()) } else { Err(ImageError::PathTooLong) }
}

/// Removes the leading slash and each `.` from an entry's path.
pub fn relative(path: &Path) -> Result<PathBuf> {
    check_length(path)?;
    if path.components().any(|part| part == Component::ParentDir) {
        return Err(ImageError::ParentInPath);
    }
    Ok(path.components().filter(|part| matches!(part, Component::Normal(_))).collect())
}

pub fn leaves_root(target: &Path) -> ImageError {
    ImageError::LinkLeavesRoot { target: target.display().to_string() }
}

pub fn no_target(target: &Path) -> ImageError {
    ImageError::LinkTarget { target: target.display().to_string() }
}

/// Returns `path` without symbolic links. Its end need not exist, but the target of each link must.
pub fn resolve(root: &Path, path: &Path) -> Result<PathBuf> {
    walk(root, PathBuf::new(), path, &mut 0)
}

fn walk(root: &Path, mut at: PathBuf, path: &Path, links: &mut usize) -> Result<PathBuf> {
    use std::io::ErrorKind::{InvalidInput, NotADirectory, NotFound};
    for part in path.components() {
        match part {
            Component::CurDir => {}
            Component::RootDir | Component::Prefix(_) => at.clear(),
            // As in the kernel, the root is its own parent.
            Component::ParentDir => _ = at.pop(),
            Component::Normal(name) => match fs::read_link(root.join(&at).join(name)) {
                Ok(_) if *links == LINKS_MAX => return Err(ImageError::LinkLoop),
                Ok(target) => {
                    *links += 1;
                    check_length(&target)?;
                    at = walk(root, at, &target, links)?;
                    if !root.join(&at).exists() {
                        return Err(no_target(&target));
                    }
                }
                Err(error) if matches!(error.kind(), InvalidInput | NotFound | NotADirectory) => {
                    at.push(name)
                }
                Err(error) => return Err(error.into()),
            },
        }
    }
    Ok(at)
}
