//! Finds the disks of a descriptor in its directory or its backup, and nowhere else.

use super::{Dialect, proxmox, text_of};
use crate::{Appliance, Disk, OvfError};
use images::{Folder, Format, ImageError, Layout, Source, Vma};
use std::{
    collections::BTreeMap,
    fs::File,
    io,
    path::{Component, Path},
};

/// Returns the name under which a disk is expected: its relative path, or else the last part of its path or volume.
#[must_use]
pub fn name_of(disk: &Disk) -> &str {
    let file = disk.file.as_deref().unwrap_or_default();
    let is_below = Path::new(file).components().all(|part| matches!(part, Component::Normal(_)));
    if is_below && !file.contains([':', '\\']) {
        file
    } else {
        file.rsplit(['/', '\\', ':']).next().unwrap_or(file)
    }
}

/// Opens the file of a disk with `open`, and returns it with its name and its declared format.
fn find<T>(disk: &Disk, open: impl Fn(&str) -> io::Result<T>) -> io::Result<(T, String, Option<&str>)> {
    let (format, name) = (disk.format.as_deref(), name_of(disk));
    let open = |name: String, format| open(&name).map(|file| (file, name, format));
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

/// Returns the name of a disk's file, among those that `open` finds.
///
/// # Errors
/// Fails with the cause if there is none.
pub fn locate<T>(disk: &Disk, open: impl Fn(&str) -> io::Result<T>) -> Result<String, String> {
    let cause = |error| format!("can't open {:?} in the descriptor's directory: {error}", name_of(disk));
    find(disk, open).map(|(_, name, _)| name).map_err(cause)
}

/// Returns the ID and size of a disk in a Proxmox backup.
///
/// # Errors
/// Fails with the cause if the disk is missing.
pub fn device(disk: &Disk, backup: &Vma) -> Result<(u8, u64), String> {
    backup.device(&format!("drive-{}", disk.key)).ok_or_else(|| "the backup does not include it".to_owned())
}

/// Returns the disks that can't be imported, each with the cause. `locate` identifies a disk's content.
pub fn obstacles<'a, T: Ord>(
    disks: impl IntoIterator<Item = &'a Disk>,
    locate: impl Fn(&Disk) -> Result<T, String>,
) -> Vec<(&'a Disk, String)> {
    let mut users = BTreeMap::new();
    let mut obstacle = |disk: &'a Disk| match locate(disk) {
        Ok(file) => users
            .insert(file, &disk.key)
            .map(|other| format!("its file has the same name as that of {other}")),
        Err(cause) => Some(cause),
    };
    let causes = disks
        .into_iter()
        .filter_map(|disk| Some((disk, disk.obstacle.map(str::to_owned).or_else(|| obstacle(disk))?)));
    causes.collect()
}

/// Reads the descriptor in a Proxmox backup. Its VM gets `name` unless it has its own.
///
/// # Errors
/// Fails like [`Dialect::parse`], or if the backup has no descriptor.
pub fn describe_backup(backup: &Vma, name: &str) -> Result<Appliance, OvfError> {
    let descriptor = backup.files.get("qemu-server.conf").ok_or(OvfError::NoMachine)?;
    let mut appliance = Dialect::Proxmox.parse(descriptor, name)?;
    if let Some(rules) = backup.files.get("qemu-server.fw") {
        add_firewall(&mut appliance, rules);
    }
    Ok(appliance)
}

/// Takes note of the firewall file of a Proxmox VM, which is not part of its descriptor.
pub fn add_firewall(appliance: &mut Appliance, rules: &[u8]) {
    let machine = &mut appliance.machines[0];
    if let Some(native) = machine.native.as_mut().filter(|_| !rules.is_empty()) {
        native.has_firewall = proxmox::enables_firewall(&text_of(rules));
        machine.others.push("firewall rules".to_owned());
    }
}

/// Opens a disk, and returns it with the name of its file, which `read` also gets. A disk that is declared as raw is never
/// probed, because its guest controls its first bytes.
///
/// # Errors
/// Fails if the file is missing or damaged, or contradicts the descriptor.
pub fn open(
    disk: &Disk,
    folder: &dyn Folder,
    read: impl FnOnce(File, &str, Option<Format>) -> Result<Source, ImageError>,
) -> Result<(String, Source), ImageError> {
    let (file, name, format) = find(disk, |name| folder.open_within(name))?;
    let is_raw = format == Some("raw");
    let source = read(file, &name, is_raw.then_some(Format::Raw))?;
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
        None => Ok((name, source)),
    }
}
