//! Reads `/etc/fstab` to find the root file system when the boot menu names none, and the file system that is mounted
//! at `/boot`.

use crate::grub::or_none;
use crate::{DiskBootError, FileSystem};

/// Btrfs subvolumes that distributions use as the root file system, besides the default subvolume.
const SUBVOLUMES: [&str; 2] = ["/@", "/root"];

/// One entry of an fstab.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mount<'a> {
    pub device: &'a str,
    pub mount_point: &'a str,
    pub kind: &'a str,
    pub options: &'a str,
}

/// Returns the directories of this file system that may be the guest's root. An empty string is the file system's own
/// root.
pub fn roots_of(system: &dyn FileSystem) -> Result<Vec<String>, DiskBootError> {
    if system.kind() != "btrfs" {
        return Ok(vec![String::new()]);
    }
    let mut roots = vec![or_none(system.default_subvolume().map(Some))?.unwrap_or_default()];
    for root in ["", SUBVOLUMES[0], SUBVOLUMES[1]] {
        if !roots.iter().any(|other| other == root) {
            roots.push(root.to_owned());
        }
    }
    Ok(roots)
}

/// Reads the fstab of a file system, if it has one.
fn read_fstab(system: &dyn FileSystem) -> Result<Option<String>, DiskBootError> {
    for root in roots_of(system)? {
        if let Some(text) = or_none(system.text(&format!("{root}/etc/fstab")))? {
            return Ok(Some(text));
        }
    }
    Ok(None)
}

/// Parses an fstab. Octal escapes are left as they are.
pub fn mounts(text: &str) -> impl Iterator<Item = Mount<'_>> {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    lines.filter_map(|line| {
        let mut fields = line.split_whitespace();
        let (device, folder) = (fields.next()?, fields.next()?);
        let kind = fields.next().unwrap_or_default();
        Some(Mount { device, mount_point: folder, kind, options: fields.next().unwrap_or_default() })
    })
}

/// Kernel arguments that name the root file system, and the location of the fstab that they came from.
pub struct Root {
    /// Kernel arguments such as `root=UUID=…`, optionally with `rootflags=subvol=…`.
    pub arguments: String,
    pub place: String,
}

/// Finds the root file system in the fstab of `system`, or else in the fstab of another file system.
pub fn root_of(system: &dyn FileSystem, all: &[&dyn FileSystem]) -> Result<Option<Root>, DiskBootError> {
    let others = all.iter().copied().filter(|other| other.device() != system.device());
    for candidate in std::iter::once(system).chain(others) {
        let Some(text) = read_fstab(candidate)? else { continue };
        if let Some(root) = mounts(&text).find(|mount| mount.mount_point == "/") {
            let subvolume = root.options.split(',').find(|option| option.starts_with("subvol"));
            let subvolume = subvolume.map(|option| format!(" rootflags={option}")).unwrap_or_default();
            let arguments = format!("root={}{subvolume}", guest_device_name(root.device, all));
            return Ok(Some(Root { arguments, place: candidate.place() }));
        }
    }
    Ok(None)
}

/// Translates a device in an fstab to its name in this VM. The disk may have been `/dev/sda` on the machine that wrote
/// the file.
fn guest_device_name(device: &str, all: &[&dyn FileSystem]) -> String {
    let is_disk = device.starts_with("/dev/") && !device.starts_with("/dev/disk/");
    let system = all.iter().find(|system| is_disk && is_device(**system, device));
    // Strip quotes around a label or UUID, because the kernel's `root=` argument doesn't accept them.
    system.map_or_else(|| device.replace('"', ""), |system| system.device())
}

/// Guesses the root file system: the first one with a non-empty `/etc`, trying `system` before those in `all`.
pub fn guess_root<'a>(
    system: &'a dyn FileSystem,
    all: &[&'a dyn FileSystem],
) -> Result<Option<&'a dyn FileSystem>, DiskBootError> {
    for candidate in std::iter::once(system).chain(all.iter().copied()) {
        if !candidate.names("/etc")?.is_empty() {
            return Ok(Some(candidate));
        }
    }
    Ok(None)
}

/// Sorts file systems into the order in which they are searched for a boot menu. Those that an fstab mounts at `/boot`
/// come first, because boot files that such a mount hides in the root file system are stale.
pub fn boot_first<'a>(all: &[&'a dyn FileSystem]) -> Result<Vec<&'a dyn FileSystem>, DiskBootError> {
    let mut texts = Vec::new();
    for system in all {
        texts.extend(read_fstab(*system)?);
    }
    let mut sorted = all.to_vec();
    let mounts: Vec<Mount> =
        texts.iter().flat_map(|text| mounts(text)).filter(|mount| mount.mount_point == "/boot").collect();
    sorted.sort_by_key(|system| !mounts.iter().any(|mount| is_device(*system, mount.device)));
    Ok(sorted)
}

/// Returns whether an fstab device refers to this file system. Disks may have had other names on the original machine,
/// e.g. `/dev/sda2` or `/dev/nvme0n1p2`.
pub fn is_device(system: &dyn FileSystem, device: &str) -> bool {
    let device = device.trim_matches('"');
    let uuid = device.strip_prefix("UUID=").or_else(|| device.strip_prefix("/dev/disk/by-uuid/"));
    let label = device.strip_prefix("LABEL=").or_else(|| device.strip_prefix("/dev/disk/by-label/"));
    if let Some(uuid) = uuid {
        return system.uuid().is_some_and(|own| own.eq_ignore_ascii_case(uuid.trim_matches('"')));
    }
    if let Some(label) = label {
        return system.label().as_deref() == Some(label.trim_matches('"'));
    }
    let own = system.device();
    device == own || partition_of(device).is_some_and(|meant| partition_of(&own) == Some(meant))
}

/// Parses a device name of any bus type into a zero-based disk index and a partition number, which is empty for the
/// whole disk.
fn partition_of(device: &str) -> Option<(u8, &str)> {
    if let Some(name) = device.strip_prefix("/dev/nvme") {
        let (disk, partition) = name.split_once("n1")?;
        return Some((disk.parse().ok()?, partition.trim_start_matches('p')));
    }
    let kinds = ["/dev/sd", "/dev/vd", "/dev/xvd", "/dev/hd"];
    let name = kinds.iter().find_map(|kind| device.strip_prefix(kind))?;
    let letter = name.bytes().next().filter(u8::is_ascii_lowercase)?;
    Some((letter - b'a', &name[1..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_have_other_names_on_other_machines() {
        let names = ["/dev/sdb2", "/dev/vdb2", "/dev/xvdb2", "/dev/nvme1n1p2"];
        assert!(names.iter().all(|name| partition_of(name) == Some((1, "2"))));
        assert_eq!(partition_of("/dev/sda"), Some((0, "")));
        for other in ["/dev/mapper/vg-root", "/dev/md0", "/dev/sd", "/dev/nvme0", "/dev/sdé1"] {
            assert_eq!(partition_of(other), None, "{other}");
        }
    }

    #[test]
    fn comments_and_tabs_are_understood() {
        let text =
            "# /dev/sda1 / ext4\nproc /proc proc\nLABEL=system\t/\tbtrfs  rw,subvol=@ 0 1\nUUID=1 /boot\n";
        let found: Vec<_> =
            mounts(text).map(|mount| (mount.device, mount.mount_point, mount.options)).collect();
        assert_eq!(
            found,
            [("proc", "/proc", ""), ("LABEL=system", "/", "rw,subvol=@"), ("UUID=1", "/boot", "")]
        );
    }
}
