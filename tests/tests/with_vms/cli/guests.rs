//! Tests of the options that give a VM new disks and a login, and of `vm ssh` and `top`.

use super::{SMALL, ends, names};
use anyhow::Result;
use serde_json::json;
use std::{fs, os::unix::fs::PermissionsExt as _};
use tests::{Pool, fabric::Network, in_turn, output, pool::Timing, wait::PATIENCE};

const KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJ3+9WzGEkCBBBmk2FhKBbRTVGBRDFGBzGmbtKzx1kD7 ann";

#[test]
fn a_vm_gets_new_disks_and_a_saved_key_and_is_reached_by_name() -> Result<()> {
    let _turn = in_turn();
    skip::require(skip::Need::Root);
    let pool = Pool::builder().hosts(1).network(Network::Namespaces).timing(Timing::Fast).start()?;
    pool.connect_guests()?;
    pool.import_probe()?;
    pool.create_volume("10G", "1MiB", 1)?;
    pool.refuses(&format!("vm create a {SMALL} --disk 2MiB,10G"), "it follows a new disk")?;
    assert_eq!(pool.run(&format!("vm create a {SMALL} --disk 10G,2MiB"))?["disks"][0], "10G");
    pool.run("vm set a --add-disk 3MiB")?;
    let template = pool.run("template create base --from-vm a --user ann")?;
    assert_eq!(template["versions"][0]["disk_bytes"], json!([1 << 20, 2 << 20, 3 << 20]));

    pool.run("net create lan --bridge guest0 --subnet 10.7.0.0/24")?;
    let password = pool.dir().join("password");
    fs::write(&password, "secret\n")?;
    let create = "vm create web --from base --net lan --disk 1MiB --saved-key laptop --label env=a";
    pool.refuses(create, "no saved key")?;
    pool.json(&["ssh-key", "add", "laptop", KEY])?;
    ends(&pool, 3, &format!("{create} --host h9"))?;
    pool.refuses(&format!("{create} --password-file - --user-data -"), "several options")?;
    pool.refuses(&format!("{create} --password-file -"), "empty password")?;
    let web = pool.run(&format!("{create} --host h1 --password-file {}", password.display()))?;
    assert_eq!(web["spec"]["seed"]["ssh_keys"], json!([KEY]));
    assert_eq!(web["disks"].as_array().map(Vec::len), Some(4));
    pool.run("ssh-key rm laptop")?;
    assert_eq!(names(&pool, "ssh-key ls")?, "");
    assert_eq!(names(&pool, "vm ls --state running --host h1")?, "web");
    assert_eq!(names(&pool, "top -l env=a")?, "web");
    ssh(&pool)
}

/// The probe guest has no SSH server, so a script stands in for the client.
fn ssh(pool: &Pool) -> Result<()> {
    let script = pool.dir().join("ssh");
    fs::write(&script, "#!/bin/sh\necho \"$@\"\nexit 42\n")?;
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755))?;
    let path = format!("{}:{}", pool.dir().display(), std::env::var("PATH")?);
    for (line, code, end) in [
        ("vm ssh web", 42, " -l ann -- 10.7.0.2\n"),
        ("vm exec root@web -- ls -l", 42, " -l root -- 10.7.0.2 ls -l\n"),
        ("vm ssh we", 3, "Use the full name\n"),
        ("vm ssh a", 4, "poolctl vm start a\n"),
    ] {
        let mut command = pool.poolctl_command(&line.split(' ').collect::<Vec<_>>());
        let done = output::run(command.env("PATH", &path), PATIENCE)?.expect_code(code)?;
        assert!(done.stdout.ends_with(end) || done.stderr.ends_with(end), "{done:?}");
    }
    Ok(())
}
