//! Pulls the benchmark's image from a local registry, into a template with one replica and into a directory.

use super::{medians, seconds};
use crate::bench::Environment;
use crate::bench::comparison::ComparisonRow;
use crate::build;
use anyhow::Result;
use std::net::Ipv4Addr;
use std::process::Command;
use tests::containers::Image;
use tests::links::within;
use tests::registry::{Access, Registry};

/// The reference ends with a flush, because a template is durable.
const REFERENCE: &str = "NO_PROXY='*' skopeo --insecure-policy copy --quiet --src-tls-verify=false docker://$0 oci:oci:test; \
    umoci unpack --image oci:test bundle; sync -f bundle";

/// Returns the median times of both.
pub fn measure(environment: &Environment) -> Result<ComparisonRow> {
    let layout = format!("oci:{}:test", Image::Systemd.oci_layout()?.display());
    let pool = environment.pool()?.hosts(1).start()?;
    let [ours, theirs] = within(&pool.namespaces(0)?.0, || {
        let registry = Registry::start(Ipv4Addr::LOCALHOST.into(), Access::Open)?;
        let image = registry.push(&layout, "app:test", &[])?;
        pool.run(&format!("registry add {} --plain-http", registry.address))?;
        medians(|| {
            let ours = seconds(|| pool.run(&format!("container pull {image} --name app")))?;
            pool.run("template delete app")?;
            let dir = tempfile::tempdir_in(pool.dir())?;
            nix::unistd::sync();
            Ok([
                ours,
                seconds(|| {
                    build::run(Command::new("sh").args(["-ec", REFERENCE, &image]).current_dir(&dir))
                })?,
            ])
        })
    })?;
    Ok(ComparisonRow::of_times("pull of the image; goal: ≤ 2", ours, theirs, "skopeo, umoci"))
}
