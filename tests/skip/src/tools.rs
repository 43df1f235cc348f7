//! The external programs and files that tests and development commands use, and their packages.

use Source::{Conda, Debian, Manual, Unpacked};
use std::ffi::OsString;
use std::path::PathBuf;
use std::{env, fmt};

/// The way in which a tool is installed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// From these Debian packages.
    Debian(&'static str),
    /// Into the [`prefix`], by the recipe of the same name in `tests/systems`. Its Debian package would enable a server.
    Unpacked,
    /// Into the [`prefix`], from this conda-forge package. Debian has none.
    Conda(&'static str),
    /// By the user, following this advice.
    Manual(&'static str),
}

impl fmt::Display for Source {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Debian(packages) => write!(out, "apt-get install {packages}"),
            Unpacked => write!(out, "`cargo xtask test` unpacks it"),
            Conda(_) => write!(out, "`cargo xtask test` installs it if micromamba is on PATH"),
            Manual(advice) => write!(out, "{advice}"),
        }
    }
}

/// All known tools: programs, option ROMs and absolute paths.
pub const ALL: &[(&str, Source)] = &[
    ("/bin/busybox", Debian("busybox-static")),
    ("/usr/bin/ansible-inventory", Debian("ansible-core")),
    ("/usr/include/libelf.h", Debian("libelf-dev")),
    ("/usr/lib/grub/i386-pc/grub-bios-setup", Debian("grub-pc-bin")),
    ("/usr/lib/python3/dist-packages/aiosmtpd", Debian("python3-aiosmtpd")),
    ("/usr/share/OVMF/OVMF_CODE_4M.fd", Debian("ovmf")),
    ("/usr/share/keyrings/debian-archive-keyring.gpg", Debian("debian-archive-keyring")),
    ("/usr/share/seabios/bios-256k.bin", Debian("seabios")),
    ("/usr/share/zoneinfo/Europe/Berlin", Debian("tzdata")),
    ("apt-get", Manual("part of Debian")),
    ("bc", Debian("bc")),
    ("bison", Debian("bison")),
    ("bsdtar", Debian("libarchive-tools")),
    ("bzip2", Debian("bzip2")),
    ("cargo-deny", Conda("cargo-deny")),
    ("ceph-mgr", Debian("ceph-mgr")),
    ("ceph-mon", Debian("ceph-mon")),
    ("ceph-osd", Debian("ceph-osd")),
    ("chromium-headless-shell", Debian("chromium-headless-shell")),
    ("crun", Debian("crun")),
    ("curl", Debian("curl")),
    ("debugfs", Debian("e2fsprogs")),
    ("depmod", Debian("kmod")),
    ("docker-registry", Unpacked),
    ("dpkg-deb", Debian("dpkg")),
    ("dpkg-scanpackages", Debian("dpkg-dev")),
    ("dpkg-shlibdeps", Debian("dpkg-dev")),
    ("e2fsck", Debian("e2fsprogs")),
    ("efi-virtio.rom", Debian("ipxe-qemu")),
    ("fio", Debian("fio")),
    ("flex", Debian("flex")),
    ("garage", Conda("garage")),
    ("git", Debian("git")),
    ("gpg", Debian("gnupg")),
    ("gpg-agent", Debian("gnupg")),
    ("gpgv", Debian("gpgv")),
    ("grpcurl", Conda("grpcurl")),
    ("grub-emu", Debian("grub-emu")),
    ("grub-mkimage", Debian("grub-common")),
    ("grub-mkrescue", Debian("grub-common")),
    ("gzip", Debian("gzip")),
    ("ip", Debian("iproute2")),
    ("iperf3", Debian("iperf3")),
    ("iptables-nft", Debian("iptables")),
    ("jq", Debian("jq")),
    ("kube-apiserver", Conda("kubernetes=1.34")),
    ("ldd", Debian("libc-bin")),
    ("lintian", Debian("lintian")),
    ("lvm", Debian("lvm2")),
    ("lz4", Debian("lz4")),
    ("make", Debian("make")),
    ("mcopy", Debian("mtools")),
    ("minio", Conda("minio-server")),
    ("mke2fs", Debian("e2fsprogs")),
    ("mkfs.btrfs", Debian("btrfs-progs")),
    ("mkfs.ext4", Debian("e2fsprogs")),
    ("mkfs.xfs", Debian("xfsprogs")),
    ("mksquashfs", Debian("squashfs-tools")),
    ("mmdebstrap", Debian("mmdebstrap")),
    ("nbdcopy", Debian("libnbd-bin")),
    ("nbdfuse", Debian("libnbd-bin")),
    ("nbdinfo", Debian("libnbd-bin")),
    ("nbdkit", Debian("nbdkit")),
    ("nft", Debian("nftables")),
    ("bridge", Debian("iproute2")),
    ("dnsmasq", Debian("dnsmasq-base")),
    ("wg", Debian("wireguard-tools")),
    ("node", Manual("install Node.js 26 or later")),
    ("npm", Manual("install Node.js 26 or later")),
    ("nsenter", Debian("util-linux")),
    ("ntfy", Conda("ntfy")),
    ("openssl", Debian("openssl")),
    ("pgrep", Debian("procps")),
    ("pipx", Debian("pipx")),
    ("python3", Debian("python3")),
    ("qemu-img", Debian("qemu-utils")),
    ("qemu-io", Debian("qemu-utils")),
    ("qemu-system-x86_64", Debian("qemu-system-x86")),
    ("rbd", Debian("ceph-common")),
    ("rclone", Debian("rclone")),
    ("restic", Debian("restic")),
    ("setcap", Debian("libcap2-bin")),
    ("sfdisk", Debian("fdisk")),
    ("skopeo", Debian("skopeo")),
    ("spin", Debian("spin")),
    ("ssh", Debian("openssh-client")),
    ("ssh-keygen", Debian("openssh-client")),
    ("strip", Debian("binutils")),
    ("swtpm", Debian("swtpm")),
    ("systemd-analyze", Manual("part of systemd")),
    ("systemd-nspawn", Debian("systemd-container")),
    ("tc", Debian("iproute2")),
    ("tinyproxy", Debian("tinyproxy-bin")),
    ("umoci", Debian("umoci")),
    ("virtualenv", Debian("virtualenv")),
    ("xorriso", Debian("xorriso")),
    ("xorrisofs", Debian("xorriso")),
    ("xz", Debian("xz-utils")),
    ("zstd", Debian("zstd")),
];

/// The programs and firmware of q35 VMs.
pub const Q35: &str = "qemu-system-x86_64 swtpm /usr/share/seabios/bios-256k.bin efi-virtio.rom /usr/share/OVMF/OVMF_CODE_4M.fd";

/// Directories of iPXE's option ROMs in Debian 12 and in Debian 13.
const ROM_DIRECTORIES: [&str; 2] = ["/usr/lib/ipxe/qemu", "/usr/share/qemu"];

/// Returns how a tool is installed, if it is known.
#[must_use]
pub fn source(name: &str) -> Option<Source> {
    ALL.iter().find(|(known, _)| *known == name).map(|(_, source)| *source)
}

/// Returns the directory in the user's cache for a tool that is not installed system-wide.
#[must_use]
pub fn prefix(name: &str) -> PathBuf {
    env::home_dir().unwrap_or_default().join(".cache/poold-ci/tools").join(name)
}

/// Returns `PATH`, followed by the `sbin` directories, which only root has on it.
#[must_use]
pub fn search_path() -> OsString {
    let mut path = env::var_os("PATH").unwrap_or_else(|| "/usr/bin:/bin".into());
    path.push(":/usr/sbin:/sbin");
    path
}

/// Returns the path of a tool, if it is installed.
#[must_use]
pub fn find(name: &str) -> Option<PathBuf> {
    let mut folders: Vec<_> = env::split_paths(&search_path()).collect();
    match source(name) {
        Some(Conda(_) | Unpacked) => folders.push(prefix(name).join("bin")),
        _ => folders.extend(ROM_DIRECTORIES.map(PathBuf::from)),
    }
    folders.into_iter().map(|folder| folder.join(name)).find(|path| path.exists())
}

/// Returns the known tools among the words of a shell script, outside its comment lines.
pub fn named_in(script: &str) -> impl Iterator<Item = &str> {
    let lines = script.lines().filter(|line| !line.trim_start().starts_with('#'));
    let words = lines.flat_map(|line| line.split([' ', '\t', ';', '|', '&', '(', ')']));
    words.filter(|word| source(word).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tools_are_found_in_commands_but_not_in_comments_or_file_names() {
        let script = "# like restic\nsum=$(xz -dc a.zstd|jq .);cp /bin/busybox out/curl";
        assert_eq!(named_in(script).collect::<Vec<_>>(), ["xz", "jq", "/bin/busybox"]);
    }
}
