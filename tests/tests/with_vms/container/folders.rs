//! Tests of the local folders that a Compose file mounts writable, with BusyBox on a real kernel.

use crate::backup::run_all;
use anyhow::{Result, ensure};
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::{path::PathBuf, time::Duration};
use tests::containers::Image;
use tests::{Output, Pool, in_turn, output};

/// Timeout that covers the boots of one run, for an emulated guest on two busy cores.
const RUN_LIMIT: Duration = Duration::from_secs(300);

/// A pool with the project `forge`, whose only service `git` mounts the folder `./state`.
struct Project(Pool);

impl Project {
    fn start(command: &str) -> Result<Self> {
        let project = Self(Pool::builder().hosts(1).emulated().containers().start()?);
        project.0.run(&format!("container import {}", Image::Busybox.docker_archive()?.display()))?;
        fs::create_dir_all(project.path(""))?;
        let service = format!(
            "{{image: 'busybox:test', container_name: git, command: [sh, -c, '{command}'], stop_signal: KILL, mem_limit: 192m, \
             network_mode: none, volumes: ['./state:/data'], x-poold: {{machine: q35}}}}"
        );
        fs::write(project.path("../compose.yaml"), format!("services: {{git: {service}}}"))?;
        Ok(project)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.dir().join("forge/state").join(name)
    }

    fn apply(&self) -> Result<Output> {
        let mut command = self.0.poolctl_command(&["apply", "-f", "forge/compose.yaml"]);
        output::run(command.current_dir(self.0.dir()), RUN_LIMIT)
    }

    fn shell(&self, line: &str) -> Result<String> {
        let line = format!("cd /data; {line}");
        Ok(self.0.poolctl(&["container", "exec", "git", "--", "sh", "-c", &line])?.ok()?.stdout)
    }
}

#[test]
fn a_folder_fills_its_volume_before_the_process_starts_and_later_runs_spare_the_files_of_the_guest()
-> Result<()> {
    let _turn = in_turn();
    let project = Project::start("cat /data/theme/site.css >>/data/seen; exec sleep 1d")?;
    let image: Vec<u8> = (0..=255).cycle().take(1 << 20).collect();
    fs::create_dir(project.path("theme"))?;
    fs::write(project.path("theme/site.css"), "one ")?;
    fs::write(project.path("logo.png"), &image)?;
    fs::set_permissions(project.path("logo.png"), Permissions::from_mode(0o640))?;
    symlink("theme/site.css", project.path("link"))?;
    // Only root can give a file away, and any other user is an owner other than the container's root.
    if skip::Need::Root.is_met() {
        std::os::unix::fs::chown(project.path("logo.png"), Some(1234), Some(5678))?;
    }
    let owner = project.path("logo.png").metadata()?;
    project.apply()?.ok()?;
    let expected = format!("one one {}:{} 640\n", owner.uid(), owner.gid());
    assert_eq!(project.shell("cat seen link; stat -c '%u:%g %a' logo.png")?, expected);
    run_all(&project.0, "container cp git:/data/logo.png copy.png")?;
    ensure!(fs::read(project.0.dir().join("copy.png"))? == image);

    project.shell("echo -n 'guest ' >repository; echo -n 'guest ' >logo.png; sync")?;
    assert_eq!(project.apply()?.ok()?.stdout, "1 unchanged\n");
    fs::write(project.path("theme/site.css"), "two ")?;
    fs::write(project.path("repository"), "client ")?;
    let refused = project.apply()?.expect_code(4)?;
    ensure!(refused.stderr.contains("and in the container: repository\n"), "{refused:?}");
    assert_eq!(project.shell("cat seen theme/site.css repository")?, "one one guest ");

    let bundle = project.0.poolctl(&["support", "bundle", "-"])?.ok()?.stdout;
    ensure!(bundle.contains("container.exec") && !bundle.contains("echo -n"), "the bundle has a command");

    fs::remove_file(project.path("repository"))?;
    fs::remove_file(project.path("link"))?;
    let applied = project.apply()?.ok()?;
    ensure!(applied.stderr.contains("no longer has: link\n"), "{applied:?}");
    assert_eq!(project.shell("cat seen link repository logo.png")?, "one two two guest guest ");
    Ok(())
}

#[test]
#[ignore = "boots a container four times: `cargo xtask test --long`"]
fn a_file_in_an_empty_folder_keeps_the_volume_and_a_job_sees_each_version() -> Result<()> {
    let _turn = in_turn();
    let project = Project::start("echo -n run >>/data/log; cat /data/note >>/data/log; cat /data/log")?;
    project.apply()?.ok()?;
    for note in ["1 ", "2 ", "2 "] {
        fs::write(project.path("note"), note)?;
        project.apply()?.ok()?;
    }
    assert_eq!(project.0.poolctl(&["container", "logs", "git"])?.ok()?.stdout, "runrun1 run2 run2 ");
    Ok(())
}

#[test]
#[ignore = "boots a container three times: `cargo xtask test --long`"]
fn a_container_that_was_never_filled_says_so_and_the_next_run_fills_it() -> Result<()> {
    let _turn = in_turn();
    let project = Project::start("cat /data/note >/data/seen; exec sleep 1d")?;
    fs::write(project.path("note"), "hello")?;
    let compose = fs::read_to_string(project.path("../compose.yaml"))?;
    fs::write(
        project.path("../compose.yaml"),
        compose.replace("machine: q35", "machine: q35, power: stopped"),
    )?;
    project.apply()?.ok()?;
    // A start without the client is what an interrupted run leaves behind.
    project.0.run("vm start git")?;
    tests::wait::wait_for(RUN_LIMIT, "the container explains its wait", || {
        Ok(project.0.vm("git")?["container"].to_string().contains("waits for the files of /data"))
    })?;
    fs::write(project.path("../compose.yaml"), compose)?;
    ensure!(project.apply()?.ok()?.stdout.contains("folders: "));
    assert_eq!(project.shell("cat seen")?, "hello");
    Ok(())
}

#[test]
#[ignore = "boots a container four times: `cargo xtask test --long`"]
fn a_container_keeps_its_writes_to_a_mounted_file_and_follows_its_secret_and_its_removed_keys() -> Result<()>
{
    let _turn = in_turn();
    let project = Project::start("cat /run/secrets/word >>/var/lib/app.db; exec sleep 1d")?;
    let (compose, database) = (project.path("../compose.yaml"), project.path("../app.db"));
    let plain = fs::read_to_string(&compose)?
        .replace("volumes: [", "secrets: [word], volumes: ['./app.db:/var/lib/app.db', ")
        + "\nsecrets: {word: {file: word}}";
    fs::write(&compose, plain.replace("secrets: [", "labels: [tier=db], hostname: forge, secrets: ["))?;
    fs::write(&database, "start ")?;
    fs::write(project.path("../word"), "one ")?;
    project.apply()?.ok()?;
    assert_eq!(project.apply()?.ok()?.stdout, "2 unchanged\n");

    fs::write(&compose, plain)?;
    fs::write(project.path("../word"), "two ")?;
    project.apply()?.ok()?;
    assert_eq!(project.shell("cat /var/lib/app.db; hostname")?, "start one two git\n");
    ensure!(project.0.vm("git")?["labels"].get("tier").is_none());
    assert_eq!(project.apply()?.ok()?.stdout, "2 unchanged\n");

    fs::write(&database, "other ")?;
    let refused = project.apply()?.expect_code(4)?;
    ensure!(refused.stderr.contains("and git:/.poold-files/var/lib/app.db"), "{refused:?}");
    run_all(&project.0, "container cp git:/.poold-files/var/lib/app.db forge/app.db")?;
    project.apply()?.ok()?;
    fs::write(project.path("../word"), "three")?;
    project.apply()?.ok()?;
    ensure!(project.shell("cat /var/lib/app.db")?.ends_with("two three"));
    Ok(())
}
