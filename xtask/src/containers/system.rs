//! A whole Debian boots systemd, runs a Podman container with a published port, and migrates with it.

use super::testbed::{PATIENCE, Testbed};
use anyhow::{Result, ensure};
use serde_json::{Value, json};
use std::time::Instant;
use tests::containers::Image;
use tests::guest::migrations::MigrationStats;

/// Replaces the system's nginx with a web server in Podman's bridged network.
const PODMAN: &str = "systemctl stop nginx && echo from Podman > /srv/index.html && podman load -qi /root/image.tar && \
    podman run -d --pull never --stop-signal KILL -p 80:8080 -v /srv:/srv busybox:test httpd -f -p 8080 -h /srv";

/// Runs the scenario and returns its measurements.
pub fn run(testbed: &Testbed) -> Result<Value> {
    crate::machine::prepare_recipe(Image::Systemd.name())?;
    testbed.poolctl(&format!(
        "template import debian-ct --replicas 1 --rootfs {:?}",
        Image::Systemd.root_archive()?
    ))?;
    let began = Instant::now();
    testbed.poolctl(&format!(
        "vm create shop --from debian-ct --disk-size 2GiB --cmdline norandmaps {}",
        testbed.options()
    ))?;
    let address = testbed.address("shop")?;
    ensure!(testbed.page(address)?.contains("nginx"), "nginx serves another page");
    let state = testbed.exec("shop", "uname -n; systemctl is-system-running --wait || systemctl --failed")?;
    ensure!(state == "shop\nrunning", "the system reports:\n{state}");
    let boot_seconds = began.elapsed().as_secs();
    testbed.poolctl(&format!("container cp {:?} shop:/root/", Image::Busybox.docker_archive()?))?;
    testbed.exec("shop", PODMAN)?;
    ensure!(testbed.page(address)? == "from Podman", "the published port serves another page");
    let mut migrations = MigrationStats::default();
    migrations.migrate(&testbed.pool, "shop")?;
    ensure!(testbed.page(address)? == "from Podman", "the page differs after the migration");
    testbed.poolctl(&format!("vm stop shop --timeout {}s", PATIENCE.as_secs()))?;
    Ok(json!({"boot_seconds": boot_seconds, "downtime_ms": migrations.max_downtime_ms}))
}
