//! The files of the package `poold-guest`, and the notices for the programs from Debian in them.

use super::{Packer, notices};
use crate::build::Profile;
use crate::machine;
use ::tests::containers::{INSTALLED, pack_guest_files};
use ::tests::debian::systems;
use anyhow::{Context, Result};
use std::fs;
use std::path::Path;

/// Name of the package, and of the agent's crate.
pub const NAME: &str = "poold-guest";

/// The paragraph that this package adds to the `copyright` file.
pub const COPYRIGHT: &str = "
Files: usr/share/poold/guest/*
Copyright: The authors of Linux, BusyBox, e2fsprogs, util-linux and glibc
License: GPL-2 and LGPL-2.1+ and BSD-3-clause and Apache-2.0
 The file libraries.gz has the notices, and the file sources says where to get
 the source code. On Debian systems, /usr/share/common-licenses/GPL-2 and
 /usr/share/common-licenses/LGPL-2.1 have the whole texts.
";

const SOURCES: &str = "\
The guest files contain unmodified programs from the following source packages
of Debian 12. Get one with `apt-get source NAME=VERSION`, or from
https://snapshot.debian.org/package/NAME/VERSION/. The agent is also linked with
the glibc of the machine that built it; its source is guest/ in poold's repository.
If you distribute these files, the GPL requires you to offer this source code.
";

/// Copies the guest files into `tree`, and returns their licence notices.
pub fn stage(packer: &Packer<'_>, tree: &Path) -> Result<String> {
    machine::prepare_recipe("guest")?;
    if packer.profile == Profile::Release {
        // A release gets Debian's current security updates.
        fs::remove_dir_all(systems::build("guest")?).context("remove the cached kernel")?;
    }
    let (folder, doc) = (tree.join(INSTALLED), tree.join("usr/share/doc").join(NAME));
    [&folder, &doc]
        .into_iter()
        .try_for_each(fs::create_dir_all)
        .context("create the package's directories")?;
    pack_guest_files(packer.programs, &folder)?;
    fs::write(doc.join("sources"), format!("{SOURCES}\n{}", read("sources")?)).context("list the sources")?;
    let mut text = format!("{}\n{}", notices::of(&[NAME])?, read("notices")?);
    // Debian's notices refer to these texts, which other distributions lack.
    for licence in ["GPL-2", "LGPL-2", "LGPL-2.1"] {
        let path = format!("/usr/share/common-licenses/{licence}");
        text += &format!("\n==> {licence} <==\n{}", fs::read_to_string(&path).context(path)?);
    }
    Ok(text)
}

/// Returns Debian's field `Built-Using`.
pub fn built_using() -> Result<String> {
    Ok(read("sources")?.lines().collect::<Vec<_>>().join(", "))
}

fn read(name: &str) -> Result<String> {
    let path = systems::build("guest")?.join(name);
    fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))
}
