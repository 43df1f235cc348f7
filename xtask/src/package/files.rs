//! The files of each package and their locations. The Debian packages and the tarball share this table.

use super::{Packer, guest, notices, output};
use crate::build;
use ::tests::binaries::workspace_dir;
use anyhow::{Context, Result};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The metadata and file list of one package.
pub struct Package {
    pub name: &'static str,
    /// Programs installed in `usr/bin`. The first one generates its own manual pages.
    pub programs: &'static [&'static str],
    /// Manual section, such as 1 or 8, in which the package's man pages are installed.
    manual: &'static str,
    /// Repository files to include, with their destinations. A directory includes all its contents.
    copies: &'static [(&'static str, &'static str)],
    /// Pairs of a shell name and the path at which that shell's completion script for the package's first program is
    /// installed.
    completions: &'static [(&'static str, &'static str)],
    /// Repository directory that holds the maintainer scripts and lintian overrides.
    pub debian: &'static str,
    /// Required packages besides the programs' libraries.
    pub depends: &'static [&'static str],
    /// Debian's `Recommends` field: packages that only some features need.
    pub recommends: &'static str,
    pub suggests: &'static str,
    pub summary: &'static str,
    pub description: &'static [&'static str],
}

/// The definitions of all packages.
pub const PACKAGES: [Package; 3] = [
    Package {
        name: "poold",
        programs: &["poold", "poold-vm", "poold-backup"],
        manual: "8",
        copies: &[
            ("poold/dist/poold.service", UNIT),
            ("poold/dist/poold-vm.8", "usr/share/man/man8/poold-vm.8"),
            ("poold/dist/poold-backup.8", "usr/share/man/man8/poold-backup.8"),
            ("poold/dist/poold.toml.example", "usr/share/doc/poold/examples/poold.toml"),
            // Ship the whole manual in the package, because it is needed most when the network is down.
            ("README.md", "usr/share/doc/poold/README.md"),
            ("CHANGELOG.md", "usr/share/doc/poold/CHANGELOG.md"),
            ("SECURITY.md", "usr/share/doc/poold/SECURITY.md"),
            ("docs", "usr/share/doc/poold/docs"),
            // The API definition, from which the manual's commands generate clients.
            ("proto/proto/pool/v1", "usr/share/doc/poold/proto/proto/pool/v1"),
        ],
        completions: &[],
        debian: "poold/dist/debian",
        // mke2fs turns container images into disks.
        depends: &["e2fsprogs"],
        // The first four serve NAT and private networks, gpgv verifies distributors' images, and poolctl is the command-line
        // client. Backup plans need tzdata, and S3 targets need ca-certificates.
        recommends: "nftables, iproute2, dnsmasq-base, wireguard-tools, gpgv, poolctl, poold-guest, qemu-system-x86 (>= 1:7.2), ovmf, swtpm (>= 0.7), tzdata, ca-certificates",
        // restic restores backups without a pool.
        suggests: "restic",
        summary: "daemon for a pool of virtual machines",
        description: &[
            "Joins Linux hosts into one pool for virtual machines, without a manager",
            "node or a shared disk array. VMs can be live-migrated between hosts, their",
            "disks are replicated, and VMs of a failed host restart on other hosts.",
            "",
            "This package contains the daemon, which runs on each host.",
        ],
    },
    Package {
        name: "poolctl",
        programs: &["poolctl"],
        manual: "1",
        copies: &[],
        completions: &[
            ("bash", "usr/share/bash-completion/completions/poolctl"),
            ("zsh", ZSH),
            ("fish", "usr/share/fish/vendor_completions.d/poolctl.fish"),
        ],
        debian: "poolctl/dist/debian",
        depends: &[],
        recommends: "",
        // qemu-utils converts image formats that the pool cannot read.
        suggests: "poold, qemu-utils",
        summary: "command-line client for a pool of virtual machines",
        description: &[
            "Manages the hosts, virtual machines, volumes and networks of a pool of",
            "virtual machines. It runs on any computer that reaches one of the hosts.",
        ],
    },
    Package {
        name: guest::NAME,
        programs: &[],
        manual: "",
        copies: &[],
        completions: &[],
        debian: "guest/dist/debian",
        depends: &[],
        recommends: "",
        suggests: "poold",
        summary: "kernel and agent for the containers of a pool",
        description: &[
            "A pool runs each container as a small virtual machine. This package contains",
            "the files that such a machine boots: Debian's cloud kernel, an initramfs with",
            "the pool's agent, and a disk with kernel modules, BusyBox and mke2fs.",
        ],
    },
];

/// Location of poold's systemd unit in a package.
pub const UNIT: &str = "usr/lib/systemd/system/poold.service";

/// Licence notices of the libraries in the web console, which the daemon embeds. `cargo xtask web` generates this file.
const CONSOLE_LIBRARIES: &str = "web/dist/libraries.txt";

/// Location of the zsh completion script in Debian packages.
pub const ZSH: &str = "usr/share/zsh/vendor-completions/_poolctl";

impl Package {
    /// Copies all files of the package into `tree`, laid out as below `/`.
    pub fn stage(&self, packer: &Packer<'_>, tree: &Path) -> Result<()> {
        let notices = if self.name == guest::NAME {
            guest::stage(packer, tree)?
        } else {
            self.stage_programs(packer, tree)?
        };
        let libraries = place(tree, &format!("usr/share/doc/{}/libraries", self.name))?;
        write(&libraries, &notices)?;
        build::run(Command::new("gzip").arg("-n9").arg(libraries))?;
        // Make the permissions independent of the caller's umask.
        build::run(Command::new("chmod").args(["-R", "u=rwX,go=rX"]).arg(tree))
    }

    /// Copies the programs and their documentation into `tree`, and returns their licence notices.
    fn stage_programs(&self, packer: &Packer<'_>, tree: &Path) -> Result<String> {
        let place = |path: &str| place(tree, path);
        for name in self.programs {
            let (from, to) = (packer.programs.join(name), place(&format!("usr/bin/{name}"))?);
            build::run(Command::new("strip").arg("--strip-unneeded").arg(&from).arg("-o").arg(&to))?;
        }
        let first = packer.programs.join(self.programs[0]);
        let pages = place(&format!("usr/share/man/man{}", self.manual))?;
        output(Command::new(&first).args(["man", "--dir"]).arg(&pages))?;
        for (shell, to) in self.completions {
            let script = output(Command::new(&first).args(["completion", shell]))?;
            write(&place(to)?, &script)?;
        }
        for (from, to) in self.copies {
            copy_all(&workspace_dir().join(from), &place(to)?)?;
        }
        build::run(Command::new("gzip").arg("-rn9").arg(tree.join("usr/share/man")))?;
        let mut libraries = notices::of(self.programs)?;
        if self.programs.contains(&"poold") {
            let console = workspace_dir().join(CONSOLE_LIBRARIES);
            let text = fs::read_to_string(&console).with_context(|| format!("read {}", console.display()))?;
            libraries = format!("{text}\n{}\n{libraries}", "=".repeat(78));
        }
        Ok(libraries)
    }
}

/// Returns `path` joined to `tree`, after creating its parent directory.
pub fn place(tree: &Path, path: &str) -> Result<PathBuf> {
    let path = tree.join(path);
    let folder = path.parent().context("the file has no parent directory")?;
    fs::create_dir_all(folder).with_context(|| format!("create {}", folder.display()))?;
    Ok(path)
}

/// Writes a text file.
pub fn write(path: &Path, text: &str) -> Result<()> {
    fs::write(path, text).with_context(|| format!("write {}", path.display()))
}

/// Copies a file of the repository.
pub fn copy(from: &Path, to: &Path) -> Result<()> {
    fs::copy(from, to).with_context(|| format!("copy {} to {}", from.display(), to.display()))?;
    Ok(())
}

/// Copies a repository file, or a directory recursively.
fn copy_all(from: &Path, to: &Path) -> Result<()> {
    if !from.is_dir() {
        return copy(from, to);
    }
    fs::create_dir_all(to).with_context(|| format!("create {}", to.display()))?;
    for entry in fs::read_dir(from).with_context(|| format!("read {}", from.display()))? {
        let entry = entry.with_context(|| format!("read {}", from.display()))?;
        copy_all(&entry.path(), &to.join(entry.file_name()))?;
    }
    Ok(())
}
