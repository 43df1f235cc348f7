//! Runs the web console's actions and pages against real daemons in network namespaces.

use super::{control, node};
use ::tests::binaries::{build_probe, workspace_dir};
use ::tests::fabric::Network;
use ::tests::pool::Timing;
use ::tests::{Accelerator, Binaries, Pool, PoolBuilder, guest::grub};
use anyhow::Result;
use std::path::Path;

/// Starts a pool and runs the web console's actions against it; `is_long` includes the slow ones.
pub fn run(programs: &Path, is_long: bool) -> Result<()> {
    // Network namespaces are required, because one action creates a NAT network that must not affect this machine's
    // network.
    if let Some(need) = [skip::Need::Root, skip::Need::Kvm].into_iter().find(|need| !need.is_met()) {
        skip::record("web/tests/actions.spec.ts", need);
        return Ok(());
    }
    let builder = Pool::builder().hosts(2).timing(Timing::Fast).qemu(Accelerator::Tcg);
    run_spec("actions.spec.ts", builder, programs, is_long)
}

/// Checks in Chromium that pages show what the hosts have decided. The guests are emulated, so this needs no KVM.
pub fn decisions(programs: &Path) -> Result<()> {
    if !skip::Need::Root.is_met() {
        skip::record("web/tests/decisions.spec.ts", skip::Need::Root);
        return Ok(());
    }
    run_spec("decisions.spec.ts", Pool::builder().timing(Timing::Default).emulated(), programs, true)
}

fn run_spec(file: &str, builder: PoolBuilder, programs: &Path, is_long: bool) -> Result<()> {
    let binaries = Binaries::in_dir(programs)?;
    let mut pool = builder.name("web").network(Network::Namespaces).binaries(binaries.clone()).start()?;
    pool.import_probe()?;

    let web = workspace_dir().join("web");
    let npm = node::npm(&web, &["run", "--silent", "journeys", "--", file]);
    let mut spec = pool.operator_command(Path::new(npm.get_program()));
    spec.args(npm.get_args()).current_dir(&web).envs(is_long.then_some(("LONG", "1")));
    spec.env("POOL_PROBE", build_probe()?).env("POOL_ISO", grub::write_cd(pool.dir())?);
    spec.env("POOL_POOLCTL", &binaries.poolctl).env("POOL_CONFIG", pool.admin_config());
    control::run(spec, &mut pool)
}
