//! Resolves GRUB paths, such as `(hd0,gpt2)/vmlinuz`, or `/vmlinuz` on the device named by `$root`.

use crate::{DiskBootError, FileSystem, PathKind};

/// The location of a file on one of the disk's file systems.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct FileLocation {
    /// Index into the list of the disk's file systems.
    pub system: usize,
    /// Path from the root of the file system. For an environment block it may also be a block list on the volume, such
    /// as `512+1`.
    pub path: String,
}

/// Settings that select the btrfs subvolume against which paths are resolved.
#[derive(Debug, Clone, Default)]
pub struct Subvolume {
    /// openSUSE's `btrfs_relative_path`: paths are relative to the default subvolume instead of the file system's root.
    pub is_relative: bool,
    /// Value of openSUSE's `btrfs_subvol` GRUB variable, which names the subvolume that paths are relative to.
    pub named: String,
}

/// All file systems of the disk, as the GRUB interpreter sees them.
#[derive(Clone, Copy)]
pub struct FileSystems<'a> {
    pub all: &'a [&'a dyn FileSystem],
    /// The default subvolume of each file system, cached because the search is slow.
    pub subvolumes: &'a [String],
}

impl<'a> FileSystems<'a> {
    /// Returns the index of the file system on a GRUB device, named with or without parentheses.
    pub fn device(&self, name: &str) -> Option<usize> {
        let name = name.trim_start_matches('(').trim_end_matches(')');
        self.all.iter().position(|system| system.grub_names().iter().any(|other| other == name))
    }

    pub fn place(
        &self,
        path: &str,
        root: &str,
        subvolume: &Subvolume,
    ) -> Result<Option<FileLocation>, DiskBootError> {
        let (device, path) = split_device(path, root);
        let Some(system) = self.device(device).filter(|_| path.starts_with('/')) else { return Ok(None) };
        let default = &self.subvolumes[system];
        // On btrfs, GRUB resolves paths from either the default subvolume or the file system's root. Which one is
        // compiled into its binary and recorded in no configuration file, so try both.
        let bases = match (subvolume.named.as_str(), subvolume.is_relative) {
            ("", true) => [default.as_str(), ""],
            ("", false) => ["", default.as_str()],
            (named, _) => [named, named],
        };
        let [first, second] =
            bases.map(|base| FileLocation { system, path: clean(&format!("{base}/{path}")) });
        let is_second = first != second && self.find(&first)?.is_none() && self.find(&second)?.is_some();
        Ok(Some(if is_second { second } else { first }))
    }

    pub fn get(&self, place: &FileLocation) -> &'a dyn FileSystem {
        self.all[place.system]
    }

    /// Returns the type of the object at `place`. As in GRUB, a damaged file or directory counts as missing.
    pub fn find(&self, place: &FileLocation) -> Result<Option<PathKind>, DiskBootError> {
        or_none(self.get(place).find(&place.path))
    }

    /// Reads a script as GRUB does: drops all carriage returns, and all lines that start with `#`, even inside quotes
    /// or a continued command.
    pub fn text(&self, place: &FileLocation) -> Result<Option<String>, DiskBootError> {
        let text = or_none(self.get(place).text(&place.path))?;
        Ok(text.map(|text| {
            let text = text.replace('\r', "");
            text.split_inclusive('\n').filter(|line| !line.starts_with('#')).collect()
        }))
    }
}

/// Splits a GRUB path into its device (by default `root`) and the path on that device.
pub fn split_device<'a>(path: &'a str, root: &'a str) -> (&'a str, &'a str) {
    path.strip_prefix('(').and_then(|rest| rest.split_once(')')).unwrap_or((root, path))
}

/// Turns the error for a damaged or oversized file into `None` and logs it, so that only the GRUB command that needs
/// the file fails. Disk errors are propagated.
pub fn or_none<T>(found: Result<Option<T>, DiskBootError>) -> Result<Option<T>, DiskBootError> {
    match found {
        Err(DiskBootError::File { place, path, cause }) => {
            tracing::warn!(place, path, cause, "skipping a damaged file");
            Ok(None)
        }
        Err(DiskBootError::TooLarge { place, path, bytes, max }) => {
            tracing::warn!(place, path, bytes, max, "skipping a file that is too large");
            Ok(None)
        }
        found => found,
    }
}

/// Normalises a path by resolving `.` and `..` and removing empty components.
pub fn clean(path: &str) -> String {
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    format!("/{}", parts.join("/"))
}
