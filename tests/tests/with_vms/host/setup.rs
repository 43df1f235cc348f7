//! Tests of common setup mistakes: missing binaries, invalid values, and badly pasted tokens.

use anyhow::{Context, Result, ensure};
use std::fs;
use std::process::Command;
use std::time::Duration;
use tests::binaries::{forget_this_package, target_root, workspace_dir};
use tests::leftovers::runs_dir;
use tests::vms::PROBE_LIGHT;
use tests::wait::wait_for;
use tests::{Binaries, Pool, VmSpec, in_turn, pool::Timing};

/// Timeout that covers a host failure and a boot, on two busy cores.
const SOON: Duration = Duration::from_secs(120);

#[test]
fn vms_go_where_the_program_is_that_runs_them() -> Result<()> {
    let _turn = in_turn();
    // Use a data root whose path is too long for any Unix socket below it.
    let root =
        runs_dir().join("a-folder-as-long-as-those-of-people-who-sort-their-machines-by-site-and-by-rack");
    let pool = Pool::builder().timing(Timing::Fast).data_root(&root).start()?;
    let web = VmSpec { name: "web", memory: "64MiB", disks: &[], cmdline: PROBE_LIGHT, ha: "restart" };
    pool.import_probe()?;
    pool.create_vm(&web)?;
    pool.create_vm(&VmSpec { name: "other", ..web })?;
    pool.start_vm("web", Some("h1"))?;
    pool.wait_probe("web", SOON, "beats", |now| now.beat > 0)?;

    pool.json(&["host", "label", "h1", "zone=a"])?;
    let alike = pool.poolctl(&["host", "label", "h2", "zone=A"])?.expect_code(2)?;
    assert!(alike.stderr.contains("zone `a` of host h1"), "{}", alike.stderr);

    // Restart h2's daemon from a directory that has `poold` but not `poold-vm`, so that h2 can't run VMs.
    let (binaries, folder) = (Binaries::build()?, pool.dir().join("bin"));
    fs::create_dir(&folder)?;
    fs::copy(&binaries.poold, folder.join("poold"))?;
    pool.host(1).restart_daemon_as(&folder.join("poold"))?;
    let plan = || pool.poolctl(&["vm", "migrate", "web", "--to", "h2", "--dry-run"]);
    wait_for(SOON, "the pool knows what the host lacks", || {
        let plan = plan()?;
        Ok(format!("{}{}", plan.stdout, plan.stderr).contains("poold-vm is missing"))
    })?;
    let refused = pool.poolctl(&["vm", "start", "other", "--host", "h2"])?.expect_code(4)?;
    assert!(refused.stderr.contains("can't run VMs"), "{}", refused.stderr);
    pool.host(0).kill9_host()?;
    pool.wait_probe("web", SOON, "boots where it can", |now| now.beat > 0)?;
    assert_eq!(pool.vm_host("web")?, "h3");

    // The daemon detects the newly installed `poold-vm` without a restart.
    fs::copy(&binaries.poold_vm, folder.join("poold-vm"))?;
    wait_for(SOON, "the host takes VMs", || {
        Ok(pool.poolctl(&["vm", "start", "other", "--host", "h2"])?.code == 0)
    })
}

#[test]
fn a_host_that_could_not_serve_does_not_join_and_uses_no_token() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).spares(1).timing(Timing::Fast).start()?;
    let (token, folder) = (pool.create_token(&[])?, pool.dir().join("my data"));
    let (data, listen) = (folder.to_str().context("a text")?, pool.host(1).address().to_string());
    let join = |name: &str, memory: &str, token: &str| {
        let host = ["join", "--data", data, "--host-name", name, "--listen", &listen];
        pool.poold_at(1, &[&host[..], &["--vm-memory", memory, token]].concat())
    };
    for (name, memory, told) in [
        ("host-2", "1GiB", "looks like an id"),
        ("h2", "0", "0 is 0 bytes"),
        ("h2", "8", "write 8GiB"),
        ("h2", "900TiB", "of this machine"),
        ("h1", "1GiB", "already exists"),
    ] {
        let refused = join(name, memory, &token)?;
        assert!(refused.code != 0 && refused.stderr.contains(told), "{name} {memory}: {}", refused.stderr);
        assert!(!folder.exists(), "{name} {memory}");
    }
    assert_eq!(pool.items(&["host", "list"])?.len(), 1);
    let (head, tail) = token.split_at(50);
    let file = pool.dir().join("token.txt");
    fs::write(&file, format!("> {head}\r\n> {}\r\n", tail.to_uppercase()))?;
    let joined = join("h2", "50%", file.to_str().context("a text")?)?.ok()?;
    assert!(joined.stderr.contains(&format!("poold serve --data '{data}'")), "{}", joined.stderr);
    Ok(())
}

/// Runs the `cargo install` command of `docs/install.md`, with the local repository as the URL.
#[test]
#[ignore = "builds all programs once more: `cargo xtask test --long`"]
fn what_cargo_installs_from_a_clone_runs_a_vm() -> Result<()> {
    let folder = target_root().join("installed");
    let url = format!("file://{}", workspace_dir().display());
    let line = tests::examples::command("docs/install.md", "cargo install ")?.replace("URL", &url);
    let mut install = Command::new("sh");
    forget_this_package(install.args(["-c", &line])).env_remove("RUSTC_WORKSPACE_WRAPPER");
    // Keep the libraries for the next run, but not our crates: their build scripts would watch the earlier commit's checkout.
    let mut clean = Command::new("cargo");
    clean.args(["clean", "--workspace", "--release", "--target-dir"]).arg(folder.join("target"));
    ensure!(
        forget_this_package(clean.current_dir(workspace_dir())).status()?.success(),
        "cargo clean failed"
    );
    install.env("CARGO_INSTALL_ROOT", &folder).env("CARGO_TARGET_DIR", folder.join("target"));
    ensure!(install.status()?.success(), "cargo install failed");

    let _turn = in_turn();
    let binaries = Binaries::in_dir(&folder.join("bin"))?;
    let pool = Pool::builder().hosts(2).emulated_without_kvm().binaries(binaries).start()?;
    let before = pool.start_probe("web", "64MiB", PROBE_LIGHT, Some("h1"))?;
    pool.run("vm migrate web --to h2 --policy must-finish")?;
    let after = pool.wait_beats("web", 3, tests::wait::PATIENCE)?;
    ensure!(after.boots == 1 && after.acked > before.acked, "the guest did not continue: {after:?}");
    let unit = pool.poold_at(0, &["unit"])?.ok()?.stdout;
    ensure!(unit.contains("installed/bin/poold serve"), "{unit}");
    Ok(())
}
