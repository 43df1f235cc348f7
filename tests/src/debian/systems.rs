//! Builds guest systems and programs from Debian's packages, with the recipes in `tests/systems`.

use crate::artefact_cache::CacheEntry;
use crate::binaries::{target_root, workspace_dir};
use crate::{lab::lab_dir, output};
use anyhow::{Context as _, Result};
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

/// The keys with which every recipe verifies its packages.
pub const KEYRING: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";

/// Timeout for a recipe, which downloads up to 250 MB.
const RECIPE_DEADLINE: Duration = Duration::from_secs(1800);

/// Returns the directory with the results of the recipe `name`, which runs unless they are in `target/systems`.
///
/// # Errors
/// Fails if the recipe fails; the error includes its output.
pub fn build(name: &'static str) -> Result<PathBuf> {
    if let Some(lab) = lab_dir() {
        return Ok(lab.join("systems").join(name));
    }
    let scripts = ["apt", name].map(|name| workspace_dir().join(format!("tests/systems/{name}.sh")));
    let recipe = scripts.iter().map(fs::read_to_string).collect::<Result<String, _>>();
    let recipe = recipe.with_context(|| format!("read {scripts:?}"))?;
    CacheEntry::of(name, &recipe).make(&target_root().join("systems"), |folder| {
        ["apt-get", KEYRING, tools_of(name)].into_iter().try_for_each(skip::check_tools)?;
        let mut bash = Command::new("bash");
        bash.args(["-c", r#". "$1"; . "$2""#, "recipe"]).args(&scripts).current_dir(folder);
        output::run(&mut bash, RECIPE_DEADLINE)?.ok().map(drop)
    })
}

/// Returns the tools that the recipe `name` runs, besides apt.
#[must_use]
pub fn tools_of(name: &str) -> &'static str {
    match name {
        "guest" => "mksquashfs depmod lz4",
        "busybox" => "umoci skopeo /bin/busybox",
        "nginx" | "postgres" | "services" => "umoci skopeo",
        "systemd" => "umoci skopeo mmdebstrap mke2fs",
        "small-kernel" => "make flex bison bc xz /usr/include/libelf.h",
        "debian" => "mke2fs sfdisk mcopy bsdtar",
        "installer" | "memtest" => {
            "grub-mkrescue /usr/lib/grub/i386-pc/grub-bios-setup xorriso dpkg-scanpackages bsdtar"
        }
        "kubernetes" => "umoci bsdtar",
        "iperf" => "bsdtar",
        _ => "",
    }
}

/// Returns the path of the QEMU from Debian's backports.
///
/// # Errors
/// Fails like [`build`].
pub fn newer_qemu() -> Result<PathBuf> {
    Ok(build("qemu")?.join("usr/bin/qemu-system-x86_64"))
}
