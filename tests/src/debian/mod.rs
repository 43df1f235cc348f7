//! Builds root file systems, initramfs archives and whole systems from Debian's packages.

pub mod cpio;
pub mod kernel;
pub mod systems;

use std::path::Path;
use std::process::Command;

/// Shell script that closes file descriptors 3 to 9 and runs `mmdebstrap`. It needs them free, because it passes
/// descriptors to a shell that supports only single-digit ones.
const BOOTSTRAP: &str = "exec 3>&- 4>&- 5>&- 6>&- 7>&- 8>&- 9>&-; exec mmdebstrap \"$@\"";

/// Returns the command that bootstraps a Debian release with the comma-separated `packages`. It must run as root.
#[must_use]
pub fn bootstrap(release: &str, packages: &str, folder: &Path) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", BOOTSTRAP, "mmdebstrap", "--quiet", "--mode=root", "--variant=minbase"]);
    command.args(["--include", packages, release]).arg(folder);
    command
}
