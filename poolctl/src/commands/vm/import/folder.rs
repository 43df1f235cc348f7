//! Finds the disks of a descriptor in its directory, and nowhere else.

use crate::commands::volume::source::{DiskFile, open_file};
use images::{Folder as _, Format, ImageError, Layout, LocalFolder};
use ovf::Disk;
use std::{
    fs::File,
    io,
    path::{Component, Path},
};

/// Returns the name under which a disk is expected: its relative path, or else the last part of its path or volume.
pub fn name_of(disk: &Disk) -> &str {
    let file = disk.file.as_deref().unwrap_or_default();
    let is_below = Path::new(file).components().all(|part| matches!(part, Component::Normal(_)));
    if is_below && !file.contains([':', '\\']) {
        file
    } else {
        file.rsplit(['/', '\\', ':']).next().unwrap_or(file)
    }
}

/// Opens the file of a disk, and returns it with its name and its declared format.
pub fn find<'a>(descriptor: &Path, disk: &'a Disk) -> io::Result<(File, String, Option<&'a str>)> {
    let (folder, format, name) = (LocalFolder::of(descriptor), disk.format.as_deref(), name_of(disk));
    let open = |name: String, format| folder.open_within(&name).map(|file| (file, name, format));
    // An absolute path may lead into the directory, and the copy of a block device has an extension.
    open(disk.file.clone().unwrap_or_default(), format).or_else(|_| open(name.to_owned(), format)).or_else(
        |error| {
            ["raw", "qcow2"]
                .into_iter()
                .find_map(|it| open(format!("{name}.{it}"), Some(it)).ok())
                .ok_or(error)
        },
    )
}

/// Opens a disk. One that is declared as raw is never probed, because its guest controls its first bytes.
pub fn open(descriptor: &Path, disk: &Disk) -> Result<DiskFile, ImageError> {
    let (file, name, format) = find(descriptor, disk)?;
    let (path, is_raw) = (descriptor.parent().unwrap_or(descriptor).join(name), format == Some("raw"));
    let source = open_file(file, &path, is_raw.then_some(Format::Raw))?;
    if let Some(format) = format.filter(|_| !is_raw && source.layout() != Layout::Structured) {
        return Err(ImageError::Damaged {
            problem: format!("it is declared as {format:?}, which it is not"),
        });
    }
    if !source.bases().is_empty() {
        return Err(ImageError::Delta { problem: "the descriptor does not name that" });
    }
    match disk.capacity_bytes.filter(|bytes| is_raw && source.size() < *bytes) {
        Some(bytes) => {
            Err(ImageError::CutOff { problem: format!("it has {} of {bytes} bytes", source.size()) })
        }
        None => Ok(DiskFile::new(path, source)),
    }
}
