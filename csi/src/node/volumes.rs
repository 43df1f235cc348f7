//! The node's calls on a volume.
//!
//! ```text
//!  file system:  disk ──stage: mount──▶ staging path ──publish: bind mount──▶ a directory for each pod
//!  raw block:    disk ─────────────────────────────────publish: bind mount──▶ a device file for each pod
//! ```

use super::disk::{Disk, patiently};
use super::file_system;
use super::mounts::{self, Mount};
use super::system::failed;
use crate::arguments::{Access, Capability, SizeRange, required};
use crate::wire::{self, Empty, Usage, usage::Unit};
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use tonic::{Code, Result, Status};

/// Spells a path as the mount table does. The last component is not followed, because a mount whose disk is gone
/// answers with errors.
fn resolve(path: &Path) -> PathBuf {
    let resolved = || Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?));
    resolved().unwrap_or_else(|| path.to_owned())
}

fn mount_point(field: &str, value: &str) -> Result<PathBuf> {
    let path = resolve(Path::new(&required(field, value)?));
    if !value.starts_with('/') || path.file_name().is_none() || path.is_symlink() {
        return Err(Status::invalid_argument(format!("{field} {value} must be absolute, and not a link")));
    }
    Ok(path)
}

/// Returns whether a mount is left over from a disk that was unplugged.
fn is_stale(mount: &Mount) -> Result<bool> {
    Ok(mount.access != Access::Mount(None) && !Disk::all()?.any(|disk| disk.device == mount.device))
}

/// Returns whether a path already has the wanted mount, and fails if it has another. The mount of an unplugged disk is
/// removed, since the volume returns as a new device.
fn is_mounted(path: &Path, disk: &Disk, wanted: &Capability) -> Result<bool> {
    match Mount::at(path)? {
        None => Ok(false),
        Some(mount) if mount.satisfies(disk, wanted) => Ok(true),
        Some(mount) if is_stale(&mount)? => mount.unmount().map(|()| false),
        Some(_) => Err(Status::already_exists(format!(
            "{} is mounted with another volume, file system or options",
            path.display()
        ))),
    }
}

/// Unmounts a volume. Returns false if something else is mounted at the path.
fn release(path: &Path, volume: &str) -> Result<bool> {
    while let Some(mount) = Mount::at(path)? {
        if !Disk::of(volume).is_ok_and(|disk| disk.device == mount.device) && !is_stale(&mount)? {
            return Ok(false);
        }
        mount.unmount()?;
    }
    Ok(true)
}

/// Grows the disk's file system. Returns false if it has no writable mount.
fn grow(disk: &Disk) -> Result<bool> {
    for mount in Mount::of(disk)?.iter().filter(|mount| !mount.has("ro")) {
        if let Access::Mount(Some(kind)) = mount.access {
            return file_system::grow(disk, kind, &mount.path).map(|()| true);
        }
    }
    Ok(false)
}

pub fn stage(request: &wire::StageRequest) -> Result<Empty> {
    let staging = mount_point("staging_target_path", &request.staging_target_path)?;
    let capability = Capability::parse(request.volume_capability.as_ref(), Code::FailedPrecondition)?;
    let disk = patiently(|| Disk::of(&request.volume_id))?;
    if !is_mounted(&staging, &disk, &capability)? {
        let Access::Mount(kind) = capability.access else { return Ok(Empty {}) };
        if let Some(other) = Mount::of(&disk)?.iter().find(|it| it.access == Access::Block) {
            return Err(in_use(&disk, other));
        }
        fs::create_dir_all(&staging).map_err(failed("create", &staging))?;
        disk.allow_writes()?;
        file_system::mount(&disk, kind, &capability, &staging)?;
    }
    // A clone may be larger than its source, and no `NodeExpandVolume` follows in that case.
    grow(&disk).map(|_| Empty {})
}

pub fn unstage(request: &wire::UnstageRequest) -> Result<Empty> {
    let staging = mount_point("staging_target_path", &request.staging_target_path)?;
    if release(&staging, &request.volume_id)? {
        file_system::remove_marker(&staging)?;
    }
    Ok(Empty {})
}

fn in_use(disk: &Disk, mount: &Mount) -> Status {
    Status::failed_precondition(format!("volume {} is in use at {}", disk.volume, mount.path.display()))
}

pub fn publish(request: &wire::PublishRequest) -> Result<Empty> {
    let target = mount_point("target_path", &request.target_path)?;
    let mut capability = Capability::parse(request.volume_capability.as_ref(), Code::FailedPrecondition)?;
    if request.staging_target_path.is_empty() {
        return Err(Status::failed_precondition("staging_target_path is required"));
    }
    let staging = mount_point("staging_target_path", &request.staging_target_path)?;
    capability.options.extend(request.readonly.then(|| "ro".into()));
    let disk = Disk::of(&request.volume_id)?;
    if is_mounted(&target, &disk, &capability)? {
        return Ok(Empty {});
    }
    let is_block = capability.access == Access::Block;
    // A device is read-only for all of its users or for none.
    let conflicts = |other: &&Mount| {
        (!capability.is_shared && other.path != staging) || (is_block && !other.satisfies(&disk, &capability))
    };
    if let Some(other) = Mount::of(&disk)?.iter().find(conflicts) {
        return Err(in_use(&disk, other));
    }
    if is_block {
        if capability.has("ro") { disk.forbid_writes() } else { disk.allow_writes() }?;
        File::options().append(true).create(true).open(&target).map_err(failed("create", &target))?;
        return mounts::bind(&disk.path, &target, &capability).map(|()| Empty {});
    }
    let serves = |it: Mount| it.presents(&disk, capability.access) && (capability.has("ro") || !it.has("ro"));
    if !Mount::at(&staging)?.is_some_and(serves) {
        let text = format!("volume {} is not staged at {} for this use", disk.volume, staging.display());
        return Err(Status::failed_precondition(text));
    }
    fs::create_dir_all(&target).map_err(failed("create", &target))?;
    mounts::bind(&staging, &target, &capability).map(|()| Empty {})
}

pub fn unpublish(request: &wire::UnpublishRequest) -> Result<Empty> {
    let target = mount_point("target_path", &request.target_path)?;
    if release(&target, &request.volume_id)? {
        match if target.is_dir() { fs::remove_dir(&target) } else { fs::remove_file(&target) } {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            removed => removed.map_err(failed("remove", &target))?,
        }
    }
    Ok(Empty {})
}

/// Finds a volume that is staged or published at a path.
fn find(volume: &str, path: &str) -> Result<(Disk, Mount)> {
    let mount = Mount::at(&resolve(Path::new(&required("volume_path", path)?)))?;
    let disk = Disk::of(volume)?;
    let mount = mount.filter(|mount| mount.device == disk.device);
    Ok((disk, mount.ok_or_else(|| Status::not_found(format!("volume {volume} is not mounted at {path}")))?))
}

pub fn stats(request: &wire::StatsRequest) -> Result<wire::StatsResponse> {
    let (disk, mount) = find(&request.volume_id, &request.volume_path)?;
    if mount.access == Access::Block {
        let size =
            Usage { total: disk.size_bytes()?.cast_signed(), unit: Unit::Bytes.into(), ..Usage::default() };
        return Ok(wire::StatsResponse { usage: vec![size] });
    }
    let it = nix::sys::statvfs::statvfs(&mount.path).map_err(failed("measure", &mount.path))?;
    let bytes =
        [it.blocks(), it.blocks_free(), it.blocks_available()].map(|count| count * it.fragment_size());
    let inodes = [it.files(), it.files_free(), it.files_available()];
    let usage = [(Unit::Bytes, bytes), (Unit::Inodes, inodes)].map(|(unit, counts)| {
        let [total, free, available] = counts.map(u64::cast_signed);
        Usage { available, total, used: total - free, unit: unit.into() }
    });
    Ok(wire::StatsResponse { usage: usage.into() })
}

pub fn expand(request: &wire::NodeExpandRequest) -> Result<wire::NodeExpandResponse> {
    let range = SizeRange::parse(request.capacity_range)?;
    let capability =
        request.volume_capability.as_ref().map(|it| Capability::parse(Some(it), Code::InvalidArgument));
    let volume = &request.volume_id;
    required("volume_path", &request.volume_path)?;
    // A raw block volume has no mount at its staging path.
    let (disk, access) = match capability.transpose()?.map(|it| it.access) {
        Some(Access::Block) => (Disk::of(volume)?, Access::Block),
        _ => find(volume, &request.volume_path).map(|(disk, mount)| (disk, mount.access))?,
    };
    let size = patiently(|| match disk.size_bytes()? {
        size if size >= range.bytes_min => Ok(size),
        size => Err(Status::out_of_range(format!("the disk of volume {volume} has only {size} bytes"))),
    })?;
    if access != Access::Block && !grow(&disk)? {
        return Err(Status::failed_precondition(format!("volume {volume} can't grow while it is read-only")));
    }
    Ok(wire::NodeExpandResponse { capacity_bytes: size.cast_signed() })
}
