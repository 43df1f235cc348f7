//! Tests of steps that a host keeps failing at. The chaos scenario `vm-process-hangs` covers a process that hangs.

use super::support::wait_output;
use anyhow::Result;
use tests::vms::PROBE_IDLE;
use tests::{Pool, VmSpec, in_turn};

#[test]
fn a_start_that_keeps_failing_shows_its_cause_until_that_is_removed() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).emulated_without_kvm().start()?;
    pool.import_probe()?;
    pool.create_vm(&VmSpec { name: "web", memory: "32MiB", disks: &[], cmdline: PROBE_IDLE, ha: "restart" })?;
    let images = pool.host(0).data_dir().join("images");
    let away = images.with_extension("away");
    std::fs::rename(&images, &away)?;
    pool.run("vm start web --async")?;
    wait_output(&pool, "vm list", "host h1 can't start it: ", true)?;
    wait_output(&pool, "alert list", "host h1 can't start it: ", true)?;
    std::fs::rename(&away, &images)?;
    wait_output(&pool, "vm list", r#""state":"running""#, true)?;
    wait_output(&pool, "vm list", "can't start it", false)
}
