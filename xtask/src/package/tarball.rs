//! Builds a tarball for distributions that do not use Debian packages. Its `install.sh` copies the files to
//! `/usr/local`.

use super::files::{self, PACKAGES, UNIT, ZSH, copy, write};
use super::{Packer, VERSION, output};
use ::tests::binaries::workspace_dir;
use anyhow::{Context, Result};
use std::fs;
use std::path::PathBuf;
use std::process::Command;

/// Location of the zsh completion script that zsh searches by default on every distribution.
const ZSH_ELSEWHERE: &str = "usr/share/zsh/site-functions/_poolctl";

/// Builds the tarball with all programs and returns its path.
pub fn pack(packer: &Packer<'_>) -> Result<PathBuf> {
    let name = format!("pool-{VERSION}-x86_64");
    let tree = packer.tree(&name)?;
    for package in &PACKAGES {
        package.stage(packer, &tree)?;
    }
    let unit = tree.join(UNIT);
    let text = fs::read_to_string(&unit).with_context(|| format!("read {}", unit.display()))?;
    write(&unit, &text.replace("=/usr/bin/", "=/usr/local/bin/"))?;
    let to = files::place(&tree, ZSH_ELSEWHERE)?;
    fs::rename(tree.join(ZSH), to).context("move the zsh completion file")?;
    fs::remove_dir(tree.join(ZSH).parent().context("the file has no parent directory")?)?;
    fs::rename(tree.join("usr"), tree.join("files")).context("name the files")?;
    copy(&workspace_dir().join("poold/dist/install.sh"), &tree.join("install.sh"))?;
    copy(&workspace_dir().join("poold/dist/debian/preinst"), &tree.join("check-upgrade"))?;
    copy(&workspace_dir().join("LICENSE"), &tree.join("LICENSE"))?;
    output(Command::new("chmod").args(["-R", "u=rwX,go=rX"]).arg(&tree))?;
    let to = packer.folder.join(format!("{name}.tar.gz"));
    let mut tar = Command::new("tar");
    tar.args(["--sort=name", "--owner=0", "--group=0", "--numeric-owner", "--format=gnu"]);
    tar.arg(format!("--mtime=@{}", packer.date)).args(["--use-compress-program", "gzip -n"]);
    output(tar.arg("-cf").arg(&to).arg("-C").arg(packer.folder.join("files")).arg(&name))?;
    fs::remove_dir_all(&tree).with_context(|| format!("remove {}", tree.display()))?;
    Ok(to)
}
