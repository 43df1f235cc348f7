//! Builds the container image of `pool-csi` as an OCI archive. Each build takes Debian's current packages.

use super::files::{copy, place, write};
use super::{Packer, VERSION, notices, output};
use crate::build::{self, Profile};
use crate::install::install;
use ::tests::binaries::workspace_dir;
use anyhow::{Context, Result};
use std::fs;
use std::path::PathBuf;
use std::process::Command;

const PROGRAM: &str = "pool-csi";

/// Builds the driver and its image, and returns the image's path.
pub fn pack(profile: Profile) -> Result<PathBuf> {
    install(&["strip gzip umoci skopeo"])?;
    let programs = build::csi_driver(profile)?;
    let packer = Packer::new(&programs, profile)?;
    let tree = packer.tree(PROGRAM)?;
    output(
        Command::new("strip")
            .arg(programs.join(PROGRAM))
            .arg("-o")
            .arg(place(&tree, "root/usr/bin/pool-csi")?),
    )?;
    copy(&workspace_dir().join("LICENSE"), &place(&tree, "root/licenses/pool-csi")?)?;
    write(&tree.join("root/licenses/libraries"), &notices::of(&[PROGRAM])?)?;
    let mut bash = Command::new("bash");
    bash.args(["-c", r#". "$0/tests/systems/apt.sh"; . "$0/csi/dist/image.sh""#]).arg(workspace_dir());
    output(bash.current_dir(&tree).env("VERSION", VERSION).env("SOURCE_DATE_EPOCH", &packer.date))?;
    let image = packer.folder.join(format!("{PROGRAM}-{VERSION}.tar"));
    fs::rename(tree.join("image.tar"), &image).with_context(|| format!("write {}", image.display()))?;
    fs::remove_dir_all(&tree).with_context(|| format!("remove {}", tree.display()))?;
    Ok(image)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manifests_name_the_image_of_this_version() {
        let text = fs::read_to_string(workspace_dir().join("csi/deploy/kustomization.yaml")).unwrap();
        assert!(text.contains(&format!("newTag: {VERSION}\n")), "{text}");
    }
}
