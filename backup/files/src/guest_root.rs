//! Selects the tree in which a path is looked up: one file system, or the guest's root with the mounts of its fstab.

use crate::error::{FilesError, or_problem};
use crate::namespace::{LastLink, Namespace, Node};
use backup_protocol::FileType;
use bootdisk::browse::{BrowseError, GuestDisks, GuestFileSystem, Mount, mounts};

/// Maximum number of entries in an fstab.
const MOUNTS_MAX: usize = 1024;

/// Returns the file system with this device path, label or UUID.
pub(crate) fn named<'a>(disks: &'a GuestDisks, name: &str) -> Result<Namespace<'a>, FilesError> {
    for device in ["", "/dev/", "LABEL=", "UUID="].map(|prefix| format!("{prefix}{name}")) {
        if let Some(system) = disks.readable.iter().find(|system| system.is_device(&device)) {
            return Ok(Namespace::new(Node::top(system)?));
        }
        if let Some(volume) = disks.unsupported.iter().find(|volume| volume.device == device) {
            return Err(FilesError::Unreadable { object: device, cause: volume.cause.clone() });
        }
    }
    Err(FilesError::NoFileSystem { name: name.to_owned(), found: summary(disks) })
}

/// Returns the tree that the guest sees, or else the only file system.
pub(crate) fn find(disks: &GuestDisks) -> Result<Namespace<'_>, FilesError> {
    let mut candidates = Vec::new();
    for system in &disks.readable {
        for subvolume in system.subvolumes()? {
            if let Ok(Some((root, fstab))) = or_problem(as_root(system, &subvolume))? {
                // A copy of /etc on a data disk names another device as the root.
                let is_own =
                    mounts(&fstab).any(|mount| mount.mount_point == "/" && system.is_device(mount.device));
                candidates.push(((!is_own, fstab.is_empty()), root, fstab));
            }
        }
    }
    // Without such evidence, the real root may be one that can't be read.
    candidates.retain(|(_, _, fstab)| disks.unsupported.is_empty() || !fstab.is_empty());
    match (candidates.into_iter().min_by_key(|(rank, ..)| *rank), disks.readable.as_slice()) {
        (Some((_, root, fstab)), _) => mount_all(disks, root, &fstab),
        (None, [only]) if disks.unsupported.is_empty() => Ok(Namespace::new(Node::top(only)?)),
        (None, _) => Err(FilesError::NoRoot { found: summary(disks) }),
    }
}

/// Returns the tree that a container sees. Its volumes keep their files in `/_data`, unless they were formatted elsewhere.
pub(crate) fn of_container<'a>(
    disks: &'a GuestDisks,
    mounts: &[(u8, String)],
) -> Result<Namespace<'a>, FilesError> {
    let mut root = named(disks, "vda")?;
    for (disk, path) in mounts {
        let mounted = match named(disks, &format!("vd{}", char::from(b'a'.saturating_add(*disk)))) {
            Ok(volume) => {
                or_problem(volume.find("/_data"))?.transpose().or(or_problem(volume.find("/"))?.transpose())
            }
            Err(_) => {
                Some(Err(format!("disk {disk}, which is mounted at {path}, has no readable file system")))
            }
        };
        if let Ok(point) = or_problem(root.resolve(path, LastLink::Follow))? {
            root.mounts.extend(mounted.map(|mounted| (point.path, mounted)));
        }
    }
    Ok(root)
}

fn summary(disks: &GuestDisks) -> String {
    let readable = disks.readable.iter().map(|system| system.device().to_owned());
    let others = disks.unsupported.iter().map(|volume| format!("{} ({})", volume.device, volume.cause));
    readable
        .chain(others)
        .reduce(|all, next| format!("{all}, {next}"))
        .unwrap_or_else(|| "no file systems".to_owned())
}

/// Returns a subvolume's tree and fstab, if it has `/etc`.
fn as_root<'a>(
    system: &'a GuestFileSystem,
    subvolume: &str,
) -> Result<Option<(Namespace<'a>, String)>, BrowseError> {
    let Some(top) = Namespace::new(Node::top(system)?).find(subvolume)? else { return Ok(None) };
    let (root, mut fstab) = (Namespace::new(top), String::new());
    if let Some(file) = root.find("/etc/fstab")?
        && file.file_type()? == FileType::File
    {
        // The first read has several MiB.
        system.content(&file.inode, &mut |data| {
            fstab = String::from_utf8_lossy(data).into_owned();
            false
        })?;
    }
    Ok(root.find("/etc")?.map(|_| (root, fstab)))
}

fn mount_all<'a>(
    disks: &'a GuestDisks,
    mut root: Namespace<'a>,
    fstab: &str,
) -> Result<Namespace<'a>, FilesError> {
    let mut entries: Vec<_> =
        mounts(fstab).filter(|mount| mount.mount_point.starts_with('/') && mount.kind != "swap").collect();
    if entries.len() > MOUNTS_MAX {
        return Err(FilesError::TooLarge { what: "mounts", max: MOUNTS_MAX });
    }
    entries.sort_by_key(|mount| (is_bind(mount), mount.mount_point.len()));
    for mount in entries {
        if let Ok(point) = or_problem(root.resolve(&unescape(mount.mount_point), LastLink::Follow))?
            && !point.path.is_empty()
            && let Some(mounted) = or_problem(source(disks, &root, &mount))?.transpose()
        {
            root.mounts.insert(point.path, mounted);
        }
    }
    Ok(root)
}

/// Returns the directory that an entry mounts, or `None` if it has no stored files.
fn source<'a>(
    disks: &'a GuestDisks,
    root: &Namespace<'a>,
    mount: &Mount,
) -> Result<Option<Node<'a>>, BrowseError> {
    let device = unescape(mount.device);
    let unavailable = |why: &str| {
        BrowseError::unreadable(format!(
            "the guest mounts {device} ({}) at {}, {why}",
            mount.kind, mount.mount_point
        ))
    };
    let found = if is_bind(mount) {
        root.find(&device)?
    } else if let Some(system) = disks.readable.iter().find(|system| system.is_device(&device)) {
        let subvolume = match (option(mount, "subvol"), option(mount, "subvolid")) {
            (Some(path), _) => unescape(path),
            (None, Some("0" | "5")) => String::new(),
            (None, Some(_)) => {
                return Err(unavailable("by the ID of a subvolume; select the device with --fs"));
            }
            (None, None) => system.subvolumes()?.swap_remove(0),
        };
        Namespace::new(Node::top(system)?).find(&subvolume)?
    } else if option(mount, "noauto").is_some() || !device.contains(['/', '=', ':']) {
        // Removable media, and file systems such as proc and tmpfs.
        return Ok(None);
    } else {
        None
    };
    found.map(Some).ok_or_else(|| unavailable(&format!("but the backup has only {}", summary(disks))))
}

fn is_bind(mount: &Mount) -> bool {
    option(mount, "bind").or(option(mount, "rbind")).is_some()
}

/// Returns the value of a mount option, which is empty for a flag.
fn option<'a>(mount: &Mount<'a>, name: &str) -> Option<&'a str> {
    let mut options = mount.options.split(',').map(|option| option.split_once('=').unwrap_or((option, "")));
    options.find(|(key, _)| *key == name).map(|(_, value)| value)
}

/// Decodes the escapes of getmntent(3).
fn unescape(field: &str) -> String {
    field.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n").replace("\\134", "\\")
}
