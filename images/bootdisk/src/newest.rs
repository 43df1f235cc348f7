//! Finds the newest kernel and its initrd on a disk without a boot menu.

use super::versions::compare;
use super::{DiskBootError, FileSystem};
use std::cmp::Ordering;

/// Kernel file name prefixes, which are followed by the version. The last is Gentoo's.
const KERNELS: [&str; 3] = ["vmlinuz-", "linux-", "kernel-"];

/// Names of unversioned kernels (manual copies or symbolic links), used only if there is no versioned kernel.
const UNVERSIONED: [&str; 2] = ["vmlinuz", "bzImage"];

/// Prefixes and suffixes around the version in initrd names: Debian and Ubuntu, Fedora, openSUSE, Arch.
const INITRDS: [(&str, &str); 4] =
    [("initrd.img-", ""), ("initramfs-", ".img"), ("initrd-", ""), ("initramfs-", "")];

/// Name fragments of files to ignore: rescue and crash kernels, signatures and package manager leftovers. GRUB's menus
/// omit them too.
const IGNORED: [&str; 7] = ["rescue", "kdump", ".sig", ".hmac", ".dpkg-", ".rpmsave", ".rpmnew"];

/// Suffixes that `make install` or an administrator gives to a kernel when a new build of the same version replaces it.
const REPLACED: [&str; 2] = [".old", ".bak"];

/// Directories where packages install kernels, in one subdirectory per version. Some systems don't copy them to
/// `/boot`.
const MODULES: [&str; 2] = ["/usr/lib/modules", "/lib/modules"];

/// Names of an initrd in a kernel's module directory.
const MODULE_DIR_INITRDS: [&str; 3] = ["initramfs.img", "initrd.img", "initrd"];

/// File next to the kernel that holds its package name. Arch names the files in `/boot` after the package.
const PACKAGE: &str = "pkgbase";

/// Returns the paths of the newest kernel and its initrd, or `None` if there is no kernel. `root` is the guest's root
/// directory within `system`.
pub fn kernel(
    system: &dyn FileSystem,
    root: &str,
) -> Result<Option<(String, Option<String>)>, DiskBootError> {
    for folder in [format!("{root}/boot"), root.to_owned()] {
        let names = system.names(if folder.is_empty() { "/" } else { &folder })?;
        let mut kernels: Vec<(&str, &str)> =
            names.iter().filter_map(|name| Some((name.as_str(), version_of(name)?))).collect();
        kernels.sort_by(|a, b| newest_first(a.1, b.1));
        for (name, version) in kernels {
            let kernel = format!("{folder}/{name}");
            if !system.has_file(&kernel)? {
                continue;
            }
            return Ok(Some((kernel, initrd_of(version, &folder, &names))));
        }
    }
    Ok(None)
}

/// A kernel in its package's directory under `/usr/lib/modules`.
pub struct PackagedKernel {
    pub kernel: String,
    /// Path of the initrd in the kernel's directory, if any.
    pub initrd: Option<String>,
    /// The kernel package's name and version. Either may appear in the file name of the matching initrd in `/boot`.
    names: Vec<String>,
}

/// Lists all kernels under `/usr/lib/modules`, newest first. `root` is the guest's root directory within `system`.
pub fn installed(system: &dyn FileSystem, root: &str) -> Result<Vec<PackagedKernel>, DiskBootError> {
    for folder in MODULES.map(|folder| format!("{root}{folder}")) {
        let mut versions = system.names(&folder)?;
        versions.sort_by(|a, b| newest_first(a, b));
        let mut found = Vec::new();
        for version in versions {
            let own = format!("{folder}/{version}");
            let kernel = format!("{own}/vmlinuz");
            if !system.has_file(&kernel)? {
                continue;
            }
            let beside = system.names(&own)?;
            let initrd = MODULE_DIR_INITRDS.iter().find(|name| beside.iter().any(|other| other == *name));
            let initrd = initrd.map(|name| format!("{own}/{name}"));
            let package = system.text(&format!("{own}/{PACKAGE}"))?;
            let names = package.map(|name| name.trim().to_owned()).into_iter().chain([version]).collect();
            found.push(PackagedKernel { kernel, initrd, names });
        }
        if !found.is_empty() {
            return Ok(found);
        }
    }
    Ok(Vec::new())
}

impl PackagedKernel {
    /// Looks for this kernel's initrd in `system`'s `/boot`, or in its root if it is a separate `/boot` file system.
    pub fn initrd_in(&self, system: &dyn FileSystem, root: &str) -> Result<Option<String>, DiskBootError> {
        for folder in [format!("{root}/boot"), root.to_owned()] {
            let names = system.names(if folder.is_empty() { "/" } else { &folder })?;
            let initrd = self.names.iter().find_map(|version| initrd_of(version, &folder, &names));
            if initrd.is_some() {
                return Ok(initrd);
            }
        }
        Ok(None)
    }
}

/// Returns the path of the initrd for kernel `version`, if one is among the file `names` of the directory `folder`.
fn initrd_of(version: &str, folder: &str, names: &[String]) -> Option<String> {
    let of_version = INITRDS.map(|(before, after)| match version {
        "" => format!("{}{after}", before.trim_end_matches('-')),
        _ => format!("{before}{version}{after}"),
    });
    let initrd = of_version.iter().find(|initrd| names.contains(initrd))?;
    Some(format!("{folder}/{initrd}"))
}

/// Extracts the version from a kernel's file name. Returns an empty string for an unversioned kernel and `None` for
/// other files.
fn version_of(name: &str) -> Option<&str> {
    if IGNORED.iter().any(|not| name.contains(not)) {
        return None;
    }
    if UNVERSIONED.contains(&name) {
        return Some("");
    }
    KERNELS.iter().find_map(|kind| name.strip_prefix(kind))
}

fn newest_first(a: &str, b: &str) -> Ordering {
    let (a, b) = (strip_backup_suffix(a), strip_backup_suffix(b));
    compare(b.0, a.0).then(a.1.cmp(&b.1))
}

/// Strips a backup suffix (`.old`, `.bak`) from a kernel version. Also returns whether there was one.
fn strip_backup_suffix(version: &str) -> (&str, bool) {
    let replaced = REPLACED.iter().find_map(|mark| version.strip_suffix(mark));
    (replaced.unwrap_or(version), replaced.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sorts kernel file names into the order in which booting tries them: newest version first.
    fn sorted<'a>(names: &[&'a str]) -> Vec<&'a str> {
        let mut kernels: Vec<_> = names.iter().filter_map(|name| Some((*name, version_of(name)?))).collect();
        kernels.sort_by(|a, b| newest_first(a.1, b.1));
        kernels.into_iter().map(|(name, _)| name).collect()
    }

    #[test]
    fn what_lies_beside_a_kernel_is_not_taken_for_a_newer_one() {
        let names = [
            "vmlinuz",
            "vmlinuz-6.0.9",
            "vmlinuz-6.1.0.old",
            "vmlinuz-6.1.0",
            "vmlinuz-6.1.0.sig",
            "vmlinuz-6.1.0.dpkg-new",
            "vmlinuz-6.1.0.rpmsave",
            "vmlinuz-0-rescue-1f",
            "config-6.1.0",
        ];
        assert_eq!(sorted(&names), ["vmlinuz-6.1.0", "vmlinuz-6.1.0.old", "vmlinuz-6.0.9", "vmlinuz"]);
    }

    #[test]
    fn kernels_of_other_distributors_have_other_names() {
        assert_eq!(sorted(&["kernel-6.1.0-gentoo", "System.map-6.1.0-gentoo"]), ["kernel-6.1.0-gentoo"]);
        assert_eq!(sorted(&["bzImage", "rootfs.cpio"]), ["bzImage"]);
    }
}
