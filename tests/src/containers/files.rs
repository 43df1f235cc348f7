//! Packs the files that a container boots from, for tests and for the package `poold-guest`.

use crate::artefact_cache::CacheEntry;
use crate::binaries::{Binaries, target_dir};
use crate::debian::cpio::Archive;
use crate::debian::kernel::Kernel;
use crate::debian::systems;
use crate::output;
use crate::wait::PATIENCE;
use anyhow::{Context as _, Result};
use guest_protocol::boot::BOOT_MODULES;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Names of the guest files.
pub const GUEST_FILES: [&str; 3] = ["vmlinux", "initrd", "tools"];

/// The directory of the guest files in the package and in the lab machine, relative to the root.
pub const INSTALLED: &str = "usr/share/poold/guest";

const AGENT: &str = "poold-guest";

/// Returns a directory with the guest files of this build.
///
/// # Errors
/// Fails if the build, a download or the packing fails.
pub fn guest_files() -> Result<PathBuf> {
    Binaries::build()?;
    guest_files_of(&target_dir()?)
}

/// Returns a directory with the guest files for the agent in the directory `programs`.
///
/// # Errors
/// Fails like [`pack_guest_files`].
pub fn guest_files_of(programs: &Path) -> Result<PathBuf> {
    if crate::lab::lab_dir().is_some() {
        return Ok(Path::new("/").join(INSTALLED));
    }
    let changed = |path: PathBuf| {
        fs::metadata(&path).and_then(|it| it.modified()).with_context(|| format!("read {}", path.display()))
    };
    let recipe = (changed(programs.join(AGENT))?, changed(systems::build("guest")?)?);
    CacheEntry::of("files", &recipe).make(&programs.join("guest"), |to| pack_guest_files(programs, to))
}

/// Writes the guest files for the agent in `programs` to the directory `to`. Equal inputs give equal bytes.
///
/// # Errors
/// Fails if the agent is missing, or a download or a write fails.
pub fn pack_guest_files(programs: &Path, to: &Path) -> Result<()> {
    let debian = systems::build("guest")?;
    for name in ["vmlinux", "tools"] {
        fs::copy(debian.join(name), to.join(name)).with_context(|| format!("copy the guest file {name}"))?;
    }
    pack_initrd(programs, &Kernel::fetch()?.modules(BOOT_MODULES)?, &to.join("initrd"))
}

/// Writes an initramfs with the agent in `programs`, which loads `modules` in this order.
fn pack_initrd(programs: &Path, modules: &[PathBuf], to: &Path) -> Result<()> {
    let agent = tempfile::NamedTempFile::new()?;
    output::run(Command::new("strip").arg(programs.join(AGENT)).arg("-o").arg(agent.path()), PATIENCE)?
        .ok()?;
    let mut archive = Archive::create(to)?;
    archive.copy("init", agent.path())?;
    archive.folder("modules")?;
    for (index, module) in modules.iter().enumerate() {
        let name = module.file_name().context("the module has no file name")?;
        archive.copy(&format!("modules/{index:02}-{}", name.display()), module)?;
    }
    archive.finish()
}
