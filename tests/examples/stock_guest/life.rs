//! Life cycle of a cloud image: import, SSH login, live migration and cloning.

use crate::Steps;
use crate::network;
use crate::system::{System, import};
use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tests::Pool;
use tests::guest::migrations::MigrationStats;
use tests::guest::ssh::SshClient;

/// Disk size for the VMs. The image has 2 GiB, so the guests must grow their root file systems.
const LARGER: [&str; 2] = ["--disk-size", "6GiB"];
const ROOT_KIB_MIN: u64 = 5 << 20;

/// Checks that the root file system has type `kind` and has grown to fill its disk.
fn has_grown(system: &System<'_>, kind: &str) -> Result<()> {
    let root = system.run("df --output=fstype,size / | tail -n 1")?;
    let (found, kib) = root.split_once(' ').with_context(|| format!("df says {root:?}"))?;
    ensure!(found == kind, "the root file system is {found}");
    ensure!(kib.trim().parse::<u64>()? >= ROOT_KIB_MIN, "the root file system has {kib} KiB");
    Ok(())
}

/// Runs the scenario with an ext4 image and an XFS image.
pub fn run(pool: &Pool, ext4: &str, xfs: &str, steps: &Steps) -> Result<Value> {
    network::create_lan(pool)?;
    let person = SshClient::new(pool)?;
    import(pool, "debian", ext4)?;
    steps.say("a template");
    let web = System::create(pool, &person, "web", "debian", &LARGER)?;
    steps.say("logged in");
    has_grown(&web, "ext4")?;
    let origin = web.identity()?;
    let mut moved = MigrationStats::default();
    web.migrate_during_login(&mut moved)?;
    steps.say("moved under the login");
    web.stop()?;

    let twin = System::clone_of(pool, &person, "web", "twin")?;
    twin.identity()?.differs(&origin)?;
    steps.say("a clone is a system of its own");
    twin.stop()?;

    import(pool, "debian-xfs", xfs)?;
    let other = System::create(pool, &person, "other", "debian-xfs", &LARGER)?;
    has_grown(&other, "xfs")?;
    steps.say("the same from XFS");
    other.stop()?;
    Ok(json!({
        "login_seconds": web.login_seconds,
        "login_seconds_clone": twin.login_seconds,
        "login_seconds_xfs": other.login_seconds,
        "moves_tried_again": moved.tried_again,
        "slowest_blackout_ms": moved.max_downtime_ms,
    }))
}
