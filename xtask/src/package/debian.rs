//! Builds Debian packages with Debian's own tools: `dpkg-shlibdeps` finds library dependencies, and `dpkg-deb` creates
//! the archive.
//!
//! The packages create no user: the daemon runs as root, and each VM gets its own user ID above the range that systems
//! use.

use super::files::{Package, copy, place, write};
use super::{Packer, VERSION, guest, output};
use crate::build::{self, Profile};
use ::tests::binaries::workspace_dir;
use anyhow::{Context, Result};
use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

const ARCHITECTURE: &str = "amd64";

/// Default maintainer of the packages. As with Debian's tools, `DEBFULLNAME` and `DEBEMAIL` override it.
const MAINTAINER: [(&str, &str); 2] =
    [("DEBFULLNAME", "The developers of the pool"), ("DEBEMAIL", "pool@packages.invalid")];

/// Names of the maintainer scripts that dpkg runs.
const SCRIPTS: [&str; 4] = ["preinst", "postinst", "prerm", "postrm"];

/// The host's data directory. It is private, because its keys control the pool.
const DATA: &str = "var/lib/poold";
const DATA_MODE: u32 = 0o700;

const COPYRIGHT: &str = "\
Format: https://www.debian.org/doc/packaging-manuals/copyright-format/1.0/
Upstream-Name: pool
Comment: The programs contain libraries, which are listed with their licences in
 the file libraries.gz beside this one. So are those of the web console in poold:
 React, React Router, Connect, Protobuf-ES, TanStack Virtual, xterm.js and what
 these need.

Files: *
Copyright: 2026 The developers of the pool
License: Apache-2.0
 On Debian systems, /usr/share/common-licenses/Apache-2.0 has the whole text.
";

/// Builds one Debian package and returns its path.
pub fn pack(packer: &Packer<'_>, package: &Package) -> Result<PathBuf> {
    let tree = packer.tree(package.name)?;
    package.stage(packer, &tree)?;
    let doc = format!("usr/share/doc/{}", package.name);
    let others = if package.name == guest::NAME { guest::COPYRIGHT } else { "" };
    write(&place(&tree, &format!("{doc}/copyright"))?, &[COPYRIGHT, others].concat())?;
    let changelog = place(&tree, &format!("{doc}/changelog"))?;
    write(&changelog, &self::changelog(packer, package)?)?;
    build::run(Command::new("gzip").arg("-n9").arg(changelog))?;
    let from = workspace_dir().join(package.debian);
    let overrides = from.join("lintian-overrides");
    if overrides.exists() {
        copy(&overrides, &place(&tree, &format!("usr/share/lintian/overrides/{}", package.name))?)?;
    }
    if package.name == "poold" {
        fs::create_dir_all(tree.join(DATA)).context("create the data directory")?;
    }
    build::run(Command::new("chmod").args(["-R", "u=rwX,go=rX"]).arg(&tree))?;
    if package.name == "poold" {
        fs::set_permissions(tree.join(DATA), fs::Permissions::from_mode(DATA_MODE))?;
    }
    // Compute size and checksums before adding the `DEBIAN` files, which are not installed.
    let (size, sums) = (installed_kib(&tree)?, sums(&tree)?);
    write(&place(&tree, "DEBIAN/control")?, &control(packer, package, &tree, size)?)?;
    write(&place(&tree, "DEBIAN/md5sums")?, &sums)?;
    for script in SCRIPTS.iter().map(|name| from.join(name)).filter(|path| path.exists()) {
        let to = tree.join("DEBIAN").join(script.file_name().context("the script has no file name")?);
        copy(&script, &to)?;
        fs::set_permissions(&to, fs::Permissions::from_mode(0o755))?;
    }
    let to = packer.folder.join(format!("{}_{}_{ARCHITECTURE}.deb", package.name, version()));
    let compression = if packer.profile == Profile::Release { "-Zxz" } else { "-Znone" };
    let mut command = Command::new("dpkg-deb");
    command.args(["--root-owner-group", compression, "--build"]).arg(&tree).arg(&to);
    output(command.env("SOURCE_DATE_EPOCH", &packer.date))?;
    fs::remove_dir_all(&tree).with_context(|| format!("remove {}", tree.display()))?;
    Ok(to)
}

/// Returns the version in Debian's syntax, in which `0.2.0~rc.1` sorts before `0.2.0`.
fn version() -> String {
    VERSION.replacen('-', "~", 1)
}

fn maintainer() -> String {
    let [name, address] =
        MAINTAINER.map(|(variable, usual)| std::env::var(variable).unwrap_or_else(|_| usual.to_owned()));
    format!("{name} <{address}>")
}

fn control(packer: &Packer<'_>, package: &Package, tree: &Path, size: u64) -> Result<String> {
    let mut fields = vec![
        ("Package", package.name.to_owned()),
        ("Version", version()),
        ("Architecture", ARCHITECTURE.to_owned()),
        ("Maintainer", maintainer()),
        ("Installed-Size", size.to_string()),
        if package.name == guest::NAME {
            ("Built-Using", guest::built_using()?)
        } else {
            ("Depends", depends(packer, package, tree)?)
        },
        ("Recommends", package.recommends.to_owned()),
        ("Suggests", package.suggests.to_owned()),
        ("Section", "admin".to_owned()),
        ("Priority", "optional".to_owned()),
    ];
    fields.retain(|(_, value)| !value.is_empty());
    let mut text: String = fields.iter().map(|(name, value)| format!("{name}: {value}\n")).collect();
    text.push_str(&format!("Description: {}\n", package.summary));
    for line in package.description {
        text.push_str(&format!(" {}\n", if line.is_empty() { "." } else { line }));
    }
    Ok(text)
}

/// Returns the `Depends` field: the library packages that the programs load, with minimum versions, and tools.
fn depends(packer: &Packer<'_>, package: &Package, tree: &Path) -> Result<String> {
    // `dpkg-shlibdeps` expects a source package, so create a minimal `debian/control`.
    let source = packer.tree("source")?;
    let text = format!("Source: pool\n\nPackage: {}\nArchitecture: any\n", package.name);
    write(&place(&source, "debian/control")?, &text)?;
    let programs: Vec<PathBuf> =
        package.programs.iter().map(|name| tree.join("usr/bin").join(name)).collect();
    let found = output(Command::new("dpkg-shlibdeps").arg("-O").args(&programs).current_dir(&source))?;
    fs::remove_dir_all(&source)?;
    let found =
        found.trim().strip_prefix("shlibs:Depends=").context("dpkg-shlibdeps reported no libraries")?;
    // `dpkg-shlibdeps` considers only symbols, so it misses the loader feature DT_RELR, which needs glibc 2.36.
    let needs = output(Command::new("readelf").args(["--version-info", "--wide"]).args(&programs))?;
    let is_libc = |one: &&str| one.starts_with("libc6 ") && needs.contains("GLIBC_ABI_DT_RELR");
    let found = found.split(", ").map(|one| if is_libc(&one) { "libc6 (>= 2.36)" } else { one });
    Ok(found.chain(package.depends.iter().copied()).collect::<Vec<_>>().join(", "))
}

fn changelog(packer: &Packer<'_>, package: &Package) -> Result<String> {
    let date = output(
        Command::new("date").args(["--utc", "--rfc-email", "--date"]).arg(format!("@{}", packer.date)),
    )?;
    Ok(format!(
        "{} ({}) stable; urgency=medium\n\n  * What changes for operators: /usr/share/doc/poold/CHANGELOG.md\n\n -- {}  {}\n",
        package.name,
        version(),
        maintainer(),
        date.trim()
    ))
}

/// Returns the installed size as Debian counts it: each file rounded up to whole KiB, and 1 KiB for each directory.
fn installed_kib(folder: &Path) -> Result<u64> {
    let mut size = 0;
    for entry in fs::read_dir(folder).with_context(|| format!("read {}", folder.display()))? {
        let entry = entry?;
        let found = entry.metadata()?;
        size += if found.is_dir() { 1 + installed_kib(&entry.path())? } else { found.size().div_ceil(1024) };
    }
    Ok(size)
}

/// Returns the `md5sums` file that `dpkg --verify` uses to detect damaged files.
fn sums(tree: &Path) -> Result<String> {
    let list = "find usr -type f -print0 | LC_ALL=C sort -z | xargs -0 md5sum";
    output(Command::new("sh").args(["-c", list]).current_dir(tree))
}
