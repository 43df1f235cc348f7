//! Debian's installer, from a CD to an installed system.

use super::support::{OPERATOR, VM, import, migrate, poolctl, restarted_by, start_pool};
use anyhow::{Context as _, Result, ensure};
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;
use tests::binaries::workspace_dir;
use tests::guest::serial::{Guest, Login};
use tests::wait::wait_for;
use tests::{Follower, Pool, Running, alone, debian::systems};

/// Timeout for each half of the installation.
const INSTALL_DEADLINE: Duration = Duration::from_secs(3600);

const ROOT: Login = Login {
    steps: &[("login: ", "root"), ("Password: ", "installed"), (":~# ", "stty -echo; PS1= exec dash")],
};

fn serve_mirror(pool: &Pool, mirror: &Path) -> Result<Running> {
    let root = pool.dir().join("www");
    fs::create_dir(&root)?;
    symlink(mirror, root.join("debian"))?;
    symlink(workspace_dir().join("tests/systems/preseed.cfg"), root.join("preseed.cfg"))?;
    let mut server = pool.operator_command(Path::new("busybox"));
    Ok(Running(server.args(["httpd", "-f", "-p", &format!("{OPERATOR}:80"), "-h"]).arg(root).spawn()?))
}

/// Waits for a text in the installer's log. A question means that a step has failed.
fn wait_for_step(console: &Follower, step: &str) -> Result<()> {
    let waited = wait_for(INSTALL_DEADLINE, step, || {
        let text = console.text();
        Ok([step, "Prompt: ", "[Press enter"].iter().any(|end| text.contains(end)))
    });
    waited.with_context(|| console.text())?;
    ensure!(console.text().contains(step), "the installer asks a question:\n{}", console.text());
    Ok(())
}

#[test]
#[ignore = "installs Debian on an emulated CPU: `cargo xtask test --long`"]
fn debian_installs_from_a_cd_during_a_migration_and_boots() -> Result<()> {
    let _turn = alone();
    let files = systems::build("installer")?;
    let pool = start_pool()?;
    let _mirror = serve_mirror(&pool, &files.join("mirror"))?;
    import(&pool, "image", "installer", &files.join("installer.iso"))?;
    poolctl(
        &pool,
        "vm create guest --os linux --cdrom installer --disk-size 2GiB --vcpus 1 --memory 1GiB --net lan",
    )?;
    pool.start_vm(VM, Some("h1"))?;
    let console = Follower::open(&pool, VM)?;
    wait_for_step(&console, "Unpacking coreutils")?;
    migrate(&pool, "h2")?;
    restarted_by(&pool, || wait_for_step(&console, "The installation is complete"))?;

    // The CD is still in its drive, but the disk comes first in the boot order.
    let mut guest = Guest::log_in(&pool, VM, ROOT)?;
    assert_eq!(guest.run("findmnt --noheadings --output SOURCE /")?, "/dev/vda1");
    assert_eq!(guest.run("dpkg --audit && dpkg --verify coreutils libc6 systemd")?, "");
    assert_eq!(
        guest.run("udevadm settle; cat /proc/sys/kernel/tainted")?,
        "0",
        "the kernel has reported a fault"
    );
    Ok(())
}
