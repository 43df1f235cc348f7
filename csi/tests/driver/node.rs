//! The node's calls on loop devices. Each test has a mount namespace, in which `/sys/block` gives them serial numbers.

use crate::client::*;
use anyhow::Result;
use nix::sched::{CloneFlags, unshare};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::process::Command;
use tests::{output, wait::PATIENCE};
use tonic::Code::{Aborted, AlreadyExists, FailedPrecondition, Internal, InvalidArgument, NotFound};

const STAGE: &str = "NodeStageVolume";
const PUBLISH: &str = "NodePublishVolume";

/// Runs a script in the directory that holds the test's files.
fn sh(script: &str) -> Result<String> {
    let output = output::run(Command::new("sh").args(["-ec", script]).current_dir("/run"), PATIENCE)?;
    Ok(output.ok()?.stdout.trim().to_owned())
}

/// Runs a test on a thread with its own mounts, which end with it. It needs root.
fn on_a_node(test: fn(&mut Driver) -> Result<()>) -> Result<()> {
    skip::require(skip::Need::Root);
    skip::require_tools("mkfs.ext4 mkfs.xfs");
    let isolated = move || {
        unshare(CloneFlags::CLONE_NEWNS)?;
        sh("mount --make-rprivate /; mount -t tmpfs none /sys/block; mount -t tmpfs none /run")?;
        let mut command = Command::new(PROGRAM);
        command.args(["node", "--node-id", "node1"]).env("PATH", format!("/run:{}", std::env::var("PATH")?));
        test(&mut Driver::start(command)?)
    };
    std::thread::spawn(isolated).join().unwrap()
}

/// A loop device on the file `ID.raw`, which is staged at `ID`.
struct Volume {
    id: &'static str,
    kind: &'static str,
    device: String,
    _open: File,
}

impl Volume {
    fn attach(id: &'static str, kind: &'static str, mib: u64) -> Result<Self> {
        let device = sh(&format!("truncate -s {mib}M {id}.raw; losetup --find --show {id}.raw"))?;
        let (open, sysfs) = (File::open(&device)?, device.replace("/dev", "/sys/block"));
        // The kernel defers the detach until the device's last user is gone.
        sh(&format!("losetup --detach {device}; mkdir -p {sysfs}; printf {id} > {sysfs}/serial"))?;
        Ok(Self { id, kind, device, _open: open })
    }

    fn unstage(&self) -> Value {
        json!({"volumeId": self.id, "stagingTargetPath": format!("/run/{}", self.id)})
    }

    fn stage(&self) -> Value {
        with(&self.unstage(), json!({"volumeCapability": capability(self.kind)}))
    }

    fn unpublish(&self, pod: &str) -> Value {
        json!({"volumeId": self.id, "targetPath": format!("/run/{pod}")})
    }

    fn publish(&self, pod: &str) -> Value {
        with(&self.stage(), self.unpublish(pod))
    }

    fn at(&self, pod: &str) -> Value {
        json!({"volumeId": self.id, "volumePath": format!("/run/{pod}")})
    }

    fn mib_at(&self, driver: &Driver, pod: &str) -> Result<u64> {
        Ok(number(&driver.call("NodeGetVolumeStats", &self.at(pod))?["usage"][0]["total"]) / MIB)
    }

    fn expand(&self, driver: &Driver, pod: &str, mib: u64) -> Result<()> {
        sh(&format!("truncate -s {mib}M {}.raw; losetup --set-capacity {}", self.id, self.device))?;
        let request = with(&self.at(pod), json!({"capacityRange": mebibytes(mib)}));
        assert_eq!(number(&driver.ok("NodeExpandVolume", &request)["capacityBytes"]), mib * MIB);
        Ok(())
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // The read-only flag would pass to the loop device's next user.
        sh(&format!("blockdev --setrw {}; rm -r /sys/block/{}", self.device, &self.device[5..])).ok();
    }
}

fn read_only(request: &Value) -> Value {
    with(request, json!({"readonly": true}))
}

fn using(request: &Value, capability: Value) -> Value {
    with(request, json!({"volumeCapability": capability}))
}

fn file_system(driver: &mut Driver, kind: &'static str) -> Result<()> {
    let volume = Volume::attach("a", kind, 300)?;
    driver.fails(PUBLISH, &volume.publish("pod"), FailedPrecondition);
    let flagged =
        with(&capability(kind), json!({"mount": {"fsType": kind, "mountFlags": ["noatime,nosuid"]}}));
    driver.ok(STAGE, &using(&volume.stage(), flagged));
    driver.ok(PUBLISH, &volume.publish("pod"));
    driver.restart()?;
    driver.ok(PUBLISH, &read_only(&volume.publish("a reader")));
    sh("echo kept > pod/file; grep kept 'a reader/file'; findmnt /run/pod | grep nosuid,noatime")?;
    sh("findmnt /run/pod | grep -w discard")?;
    assert!(fs::write("/run/a reader/file", "").is_err());
    driver.fails(STAGE, &using(&volume.stage(), capability("block")), AlreadyExists);
    driver.fails(PUBLISH, &read_only(&volume.publish("pod")), AlreadyExists);
    let exclusive = in_mode(&capability(kind), "SINGLE_NODE_SINGLE_WRITER");
    driver.fails(PUBLISH, &using(&volume.publish("third"), exclusive), FailedPrecondition);
    // Growing a mounted ext4 needs a capability that some sandboxes deny. The test with Kubernetes always covers it.
    let growth = if kind == "xfs" || sh("setpriv --dump")?.contains("sys_resource") { 200 } else { 0 };
    volume.expand(driver, "a reader", 300 + growth)?;
    assert!(volume.mib_at(driver, "pod")? > 200 + growth);

    // A larger clone is mounted beside its origin, without naming its file system.
    sh("fsfreeze -f a; cp a.raw b.raw; fsfreeze -u a")?;
    let clone = Volume::attach("b", "", 300 + 2 * growth)?;
    driver.ok(STAGE, &clone.stage());
    assert!(clone.mib_at(driver, "b")? > 200 + 2 * growth);
    driver.fails(PUBLISH, &clone.publish("pod"), AlreadyExists);
    driver.fails("NodeGetVolumeStats", &clone.at("pod"), NotFound);
    driver.ok("NodeUnpublishVolume", &clone.unpublish("pod"));
    sh("cmp pod/file b/file")?;

    // After a forced unplug, mounts can still be removed, and a new device replaces the old one.
    let pods = ["pod", "a reader"].map(|pod| volume.unpublish(pod));
    drop(volume);
    for pod in pods {
        driver.ok("NodeUnpublishVolume", &pod);
    }
    let again = Volume::attach("c", kind, 300)?;
    let returned = json!({"stagingTargetPath": "/run/a"});
    driver.ok(STAGE, &with(&again.stage(), returned.clone()));
    assert_eq!(sh("findmnt -no source /run/a")?, again.device);
    driver.ok("NodeUnstageVolume", &with(&again.unstage(), returned));
    sh("test ! -e pod; rmdir a").map(drop)
}

#[test]
fn ext4_is_mounted_shared_and_grown() -> Result<()> {
    on_a_node(|driver| file_system(driver, "ext4"))
}

#[test]
fn xfs_is_mounted_shared_and_grown() -> Result<()> {
    on_a_node(|driver| file_system(driver, "xfs"))
}

#[test]
fn a_raw_block_volume_is_a_device_file() -> Result<()> {
    on_a_node(|driver| {
        let volume = Volume::attach("a", "block", 8)?;
        driver.ok(STAGE, &volume.stage());
        driver.ok(PUBLISH, &read_only(&volume.publish("reader")));
        assert!(fs::write("/run/reader", "lost").is_err());
        driver.fails(PUBLISH, &volume.publish("pod"), FailedPrecondition);
        driver.fails(STAGE, &using(&volume.stage(), capability("ext4")), FailedPrecondition);
        driver.ok("NodeUnpublishVolume", &volume.unpublish("reader"));
        driver.ok(PUBLISH, &volume.publish("pod"));
        sh("test -b pod; echo kept > pod; sync pod; grep -q kept a.raw")?;
        volume.expand(driver, "pod", 9)?;
        assert_eq!(volume.mib_at(driver, "pod")?, 9);
        driver.ok("NodeUnpublishVolume", &volume.unpublish("pod"));
        driver.ok("NodeUnstageVolume", &volume.unstage());
        sh("test ! -e pod").map(drop)
    })
}

#[test]
fn a_disk_with_data_is_never_formatted() -> Result<()> {
    on_a_node(|driver| {
        for (fill, kind, named) in [
            ("mkfs.ext4 -q a.raw", "xfs", "ext4"),
            ("mkswap a.raw", "", "swap"),
            ("echo label:gpt | sfdisk a.raw", "ext4", "gpt"),
            ("mkfs.ext4 -q a.raw; wipefs -a a.raw", "ext4", "unknown"),
            ("echo trailer >> a.raw", "ext4", "unknown"),
        ] {
            sh(&format!("rm -f a.raw; truncate -s 15M a.raw; {fill}"))?;
            let volume = Volume::attach("a", kind, 16)?;
            let before = fs::read(&volume.device)?;
            assert!(driver.fails(STAGE, &volume.stage(), FailedPrecondition).contains(named), "{fill}");
            assert!(fs::read(&volume.device)? == before, "{fill}");
        }
        Ok(())
    })
}

#[test]
fn an_interrupted_mkfs_is_repeated_and_never_overlaps_another_call() -> Result<()> {
    on_a_node(|driver| {
        // Each script leaves the disk as the program does just before its last write.
        for (kind, undo) in [("ext4", "wipefs -a "), ("xfs", r"printf '\1' | dd bs=1 seek=126 of=")] {
            let volume = Volume::attach(kind, kind, 300)?;
            let script =
                format!("#!/bin/sh\nrm $0; mkfs.{kind} $@; {undo}{}; cat /run/gate; false", volume.device);
            fs::write("/run/script", script)?;
            sh(&format!("install script mkfs.{kind}; rm -f gate; mkfifo gate"))?;
            std::thread::scope(|scope| {
                scope.spawn(|| driver.fails(STAGE, &volume.stage(), Internal));
                let _gate = File::create("/run/gate").unwrap();
                driver.fails("NodeUnstageVolume", &volume.unstage(), Aborted);
            });
            driver.restart()?;
            driver.ok(STAGE, &volume.stage());
        }
        Ok(())
    })
}

#[test]
fn bad_requests_have_the_codes_of_the_specification() -> Result<()> {
    on_a_node(|driver| {
        assert_eq!(
            driver.ok("NodeGetInfo", &json!({})),
            json!({"nodeId": "node1", "maxVolumesPerNode": "15"})
        );
        assert!(driver.ok("NodeGetCapabilities", &json!({})).to_string().contains("STAGE_UNSTAGE_VOLUME"));
        let volume = Volume::attach("a", "ext4", 8)?;
        let (stage, publish) = (volume.stage(), volume.publish("pod"));
        driver.requires(STAGE, &stage, &["volumeId", "stagingTargetPath", "volumeCapability"]);
        driver.requires(PUBLISH, &publish, &["volumeId", "targetPath", "volumeCapability"]);
        driver.requires("NodeUnstageVolume", &volume.unstage(), &["volumeId", "stagingTargetPath"]);
        driver.requires("NodeUnpublishVolume", &volume.unpublish("pod"), &["volumeId", "targetPath"]);
        for call in ["NodeGetVolumeStats", "NodeExpandVolume"] {
            driver.requires(call, &volume.at("pod"), &["volumeId", "volumePath"]);
            driver.fails(call, &volume.at("pod"), NotFound);
        }
        driver.fails(STAGE, &with(&stage, json!({"stagingTargetPath": "relative"})), InvalidArgument);
        for mode in ["MULTI_NODE_MULTI_WRITER", "SINGLE_NODE_READER_ONLY"] {
            driver.fails(STAGE, &using(&stage, in_mode(&capability("ext4"), mode)), FailedPrecondition);
        }
        driver.fails(PUBLISH, &with(&publish, json!({"stagingTargetPath": ""})), FailedPrecondition);
        driver.fails(PUBLISH, &with(&publish, json!({"volumeId": "absent"})), NotFound);
        Ok(())
    })
}
