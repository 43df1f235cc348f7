//! Copies the disks of a running QEMU, whose guest never waits for the network or the pool.
//!
//! ```text
//!  [compare all] ─▶ rounds: copy the dirty blocks ─▶ start the logs ─▶ one round ─▶ stop the logs or the guest ─▶ copy the logs
//! ```
//! Each disk has two dirty bitmaps in QEMU's memory. One records writes. A round moves its bits to the other, which is
//! cleared only when those blocks are durable in the pool. So a volume differs from its disk only where a bit is set,
//! however a pass ends.
//!
//! Proxmox saves the bitmaps with a snapshot's memory, and a rollback brings them back. They then lack the blocks that were
//! copied after the snapshot. So the bitmaps get a new name, which the pool stores, before anything more is copied.
//!
//! A round reads a disk that keeps changing. The write log, a synchronous mirror of new writes into a file on the source
//! host, turns that into the state of one instant. It also outlives QEMU, which the platforms end with the guest.

use super::{
    events::{LOG_PREFIX, count_logs, logs_outlived_guest},
    hypervisor::Hypervisor,
};
use crate::{
    commands::{vm::import::pass::Pass, volume::source::DiskFile},
    failure::Failure,
    output::warning,
};
use ovf::Disk;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const BITMAP_PREFIX: &str = "poold-import-";

/// The rounds end when one has less data than this, or no less than the one before.
const SMALL_ROUND_BYTES: u64 = 32 << 20;
const ROUNDS_MAX: usize = 10;

const JOB_TIMEOUT: Duration = Duration::from_secs(60);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1800);
const POLL: Duration = Duration::from_millis(200);

/// The top block node of a disk.
struct Node {
    index: usize,
    key: String,
    name: Value,
    size: u64,
    is_firmware: bool,
    bitmaps: Vec<String>,
}

/// The disks of a running source.
pub struct Tracker {
    nodes: Vec<Node>,
    /// The path at which QEMU may serve NBD.
    socket: String,
    /// The name of the current bitmaps; empty until they exist.
    checkpoint: String,
}

/// Waits until `holds`, which is described by `what`.
fn wait(
    source: &mut Hypervisor,
    limit: Duration,
    what: &str,
    holds: impl Fn(&mut Hypervisor) -> Result<bool, Failure>,
) -> Result<(), Failure> {
    let deadline = Instant::now() + limit;
    while !holds(source)? {
        if Instant::now() > deadline {
            return Err(source.failed(format!("{what} did not happen within {limit:?}")));
        }
        std::thread::sleep(POLL);
    }
    Ok(())
}

fn new_checkpoint() -> String {
    uuid::Uuid::new_v4().simple().to_string()
}

/// Runs QMP actions at one instant, all or none.
fn transact(source: &mut Hypervisor, actions: impl IntoIterator<Item = Value>) -> Result<(), Failure> {
    source.qmp("transaction", json!({ "actions": Vec::from_iter(actions) })).map(drop)
}

fn find_nodes(source: &mut Hypervisor, disks: &[Disk]) -> Result<Vec<Node>, Failure> {
    let devices = source.qmp("query-block", json!({}))?;
    let find = |(index, disk): (usize, &Disk)| {
        let id = if disk.is_firmware { "system.flash1" } else { &disk.device_id };
        let is_own =
            |it: &&Value| it["qdev"].as_str().is_some_and(|path| path.split('/').any(|part| part == id));
        let node = devices
            .as_array()
            .and_then(|it| it.iter().find(is_own))
            .map_or(&Value::Null, |it| &it["inserted"]);
        let size = node["image"]["virtual-size"].as_u64().ok_or_else(|| {
            source
                .failed(format!("its QEMU has no disk {}", disk.key))
                .with_remedy(format!("omit it with `--disk {}=`", disk.key))
        })?;
        let bitmaps =
            node["dirty-bitmaps"].as_array().into_iter().flatten().filter_map(|it| it["name"].as_str());
        let bitmaps = bitmaps.filter(|name| name.starts_with(BITMAP_PREFIX)).map(str::to_owned).collect();
        Ok(Node {
            index,
            key: disk.key.clone(),
            name: node["node-name"].clone(),
            size,
            is_firmware: disk.is_firmware,
            bitmaps,
        })
    };
    disks.iter().enumerate().map(find).collect()
}

impl Node {
    /// Returns the names of the recording and the pending bitmap. They are valid only for the same volume.
    fn bitmap_names(&self, checkpoint: &str) -> [String; 2] {
        ["recording", "pending"].map(|role| format!("{BITMAP_PREFIX}{checkpoint}-{}-{role}", self.index))
    }

    /// Returns the actions that create the recording bitmap, and the pending one, which records nothing.
    fn add_bitmaps(&self, checkpoint: &str) -> [Value; 2] {
        let [recording, pending] = self.bitmap_names(checkpoint);
        [(recording, false), (pending, true)].map(|(name, disabled)| {
            let data =
                json!({ "node": self.name, "name": name, "disabled": disabled, "granularity": 64 << 10 });
            json!({ "type": "block-dirty-bitmap-add", "data": data })
        })
    }

    fn remove_bitmap(&self, name: &str) -> Value {
        json!({ "type": "block-dirty-bitmap-remove", "data": { "node": self.name, "name": name } })
    }

    fn log(&self) -> String {
        format!("{LOG_PREFIX}{}", self.index)
    }
}

impl Tracker {
    /// Excludes other imports of the VM, and finds its disks.
    pub fn attach(source: &mut Hypervisor, disks: &[Disk]) -> Result<Self, Failure> {
        let socket = source.run(&["attach"])?;
        Ok(Self { nodes: find_nodes(source, disks)?, socket, checkpoint: String::new() })
    }

    pub fn sizes(&self) -> Vec<u64> {
        self.nodes.iter().map(|node| node.size).collect()
    }

    fn disks(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| !node.is_firmware)
    }

    /// Continues from a checkpoint, unless a restart, a rollback or a new top image has discarded its bitmaps.
    pub fn resume(&mut self, checkpoint: &str) -> bool {
        let is_known =
            self.disks().all(|node| node.bitmap_names(checkpoint).iter().all(|it| node.bitmaps.contains(it)));
        if is_known {
            checkpoint.clone_into(&mut self.checkpoint);
        }
        is_known
    }

    /// Brings the volumes up to date, and with `shut_down` stops the guest. Returns `false` if its last writes are unknown.
    pub fn copy(
        mut self,
        source: &mut Hypervisor,
        pass: &mut Pass,
        shut_down: bool,
    ) -> Result<bool, Failure> {
        self.remove_bitmaps_of_other_checkpoints(source)?;
        if self.checkpoint.is_empty() {
            self.begin_tracking(source, pass)?;
        }
        let mut previous = u64::MAX;
        for _ in 0..ROUNDS_MAX {
            let bytes = self.round(source, pass)?;
            if !(SMALL_ROUND_BYTES..std::mem::replace(&mut previous, bytes)).contains(&bytes) {
                break;
            }
        }
        for node in self.nodes.iter().filter(|node| node.is_firmware) {
            self.read(source, node, None, |disk| pass.compare(node.index, disk))?;
        }
        self.start_logs(source)?;
        self.round(source, pass)?;
        let logs = if shut_down {
            let logs = self.stop_guest(source)?;
            // The bitmaps have ended with QEMU, and can't be renamed.
            self.checkpoint.clear();
            pass.flush(&self.checkpoint)?;
            logs
        } else {
            let logs = self.stop_logs(source)?;
            self.next_checkpoint(source, pass)?;
            Some(logs)
        };
        let Some(logs) = logs else { return Ok(false) };
        logs.into_iter().enumerate().try_for_each(|(index, log)| pass.copy(index, log))?;
        pass.flush(&self.checkpoint).map(|()| true)
    }

    /// Removes the bitmaps that an interrupted pass or a rollback has left.
    fn remove_bitmaps_of_other_checkpoints(&self, source: &mut Hypervisor) -> Result<(), Failure> {
        let removals = self.disks().flat_map(|node| {
            let current = node.bitmap_names(&self.checkpoint);
            node.bitmaps
                .iter()
                .filter(move |name| !current.contains(name))
                .map(|name| node.remove_bitmap(name))
        });
        transact(source, removals)
    }

    /// Compares all blocks. The pool gets no checkpoint yet, because a snapshot may be taken during the comparison.
    fn begin_tracking(&mut self, source: &mut Hypervisor, pass: &mut Pass) -> Result<(), Failure> {
        self.checkpoint = new_checkpoint();
        for node in self.disks() {
            transact(source, node.add_bitmaps(&self.checkpoint))?;
            self.read(source, node, None, |disk| pass.compare(node.index, disk))?;
        }
        Ok(())
    }

    /// Replaces the bitmaps with new ones, in which all their bits are pending.
    fn next_checkpoint(&mut self, source: &mut Hypervisor, pass: &mut Pass) -> Result<(), Failure> {
        let previous = std::mem::replace(&mut self.checkpoint, new_checkpoint());
        let replacements = self.disks().flat_map(|node| {
            let [_, pending] = node.bitmap_names(&self.checkpoint);
            let data =
                json!({ "node": node.name, "target": pending, "bitmaps": node.bitmap_names(&previous) });
            let merge = json!({ "type": "block-dirty-bitmap-merge", "data": data });
            node.add_bitmaps(&self.checkpoint).into_iter().chain([merge])
        });
        transact(source, replacements)?;
        // Both sets of bitmaps are valid until the pool has the new name, so an interruption here costs nothing.
        pass.flush(&self.checkpoint)?;
        let removals =
            self.disks().flat_map(|node| node.bitmap_names(&previous).map(|name| node.remove_bitmap(&name)));
        transact(source, removals)
    }

    /// Exports a disk read-only for the duration of `consume`; with a bitmap, only its dirty blocks.
    fn read(
        &self,
        source: &mut Hypervisor,
        node: &Node,
        bitmap: Option<&str>,
        consume: impl FnOnce(DiskFile) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        source.qmp(
            "nbd-server-start",
            json!({ "addr": { "type": "unix", "data": { "path": self.socket } } }),
        )?;
        let export = json!({ "type": "nbd", "id": "poold-import", "name": "disk", "node-name": node.name, "bitmaps": bitmap.as_slice() });
        source.qmp("block-export-add", export)?;
        source.run(&["forward", &self.socket])?;
        consume(source.open_export(
            &node.key,
            "disk",
            bitmap.map(|name| format!("qemu:dirty-bitmap:{name}")).as_deref(),
        )?)?;
        source.qmp("nbd-server-stop", json!({})).map(drop)
    }

    /// Copies the blocks that are dirty now, and returns their bytes.
    fn round(&mut self, source: &mut Hypervisor, pass: &mut Pass) -> Result<u64, Failure> {
        let before = pass.sent_bytes;
        self.next_checkpoint(source, pass)?;
        for node in self.disks() {
            let [_, pending] = node.bitmap_names(&self.checkpoint);
            self.read(source, node, Some(&pending), |changes| pass.copy(node.index, changes))?;
            pass.flush(&self.checkpoint)?;
            source.qmp("block-dirty-bitmap-clear", json!({ "node": node.name, "name": pending }))?;
        }
        Ok(pass.sent_bytes - before)
    }

    /// Starts the mirrors. QEMU refuses one if its node is no longer the top image, or has another size.
    ///
    /// A log needs no record of discards: the mirror's filter node ignores them, so they don't reach the disk either.
    fn start_logs(&self, source: &mut Hypervisor) -> Result<(), Failure> {
        for node in self.disks() {
            let log = node.log();
            let path = source.run(&["create_log", &log, &node.size.to_string()])?;
            // libvirt's AppArmor profile allows no locks there.
            let file = json!({ "driver": "file", "filename": path, "locking": "off" });
            source.qmp(
                "blockdev-add",
                json!({ "driver": "qcow2", "node-name": log, "file": file, "cache": { "no-flush": true } }),
            )?;
            // QEMU stores this bitmap when it closes the file, so it marks a log as complete.
            source.qmp(
                "block-dirty-bitmap-add",
                json!({ "node": log, "name": "closed", "persistent": true, "granularity": 1 << 30 }),
            )?;
            let mirror = json!({
                "job-id": log, "device": node.name, "target": log,
                "sync": "none", "copy-mode": "write-blocking", "auto-dismiss": false,
            });
            source.qmp("blockdev-mirror", mirror)?;
        }
        self.wait_for_logs(source, "ready")
    }

    fn wait_for_logs(&self, source: &mut Hypervisor, state: &str) -> Result<(), Failure> {
        wait(source, JOB_TIMEOUT, "a step of the write logs", |source| {
            let jobs = source.qmp("query-jobs", json!({}))?;
            let error = jobs
                .as_array()
                .into_iter()
                .flatten()
                .filter(|job| self.disks().any(|it| job["id"] == it.log()))
                .find_map(|job| job["error"].as_str());
            match error {
                Some(error) => Err(source
                    .failed(format!("a write log has failed: {error}"))
                    .with_remedy("free some space in its /var")),
                None => Ok(count_logs(&jobs, &[state]) == self.disks().count()),
            }
        })
    }

    fn open_logs(&self, source: &mut Hypervisor) -> Result<Vec<DiskFile>, Failure> {
        let open = |node: &Node| {
            source.run(&["serve_log", &node.log()])?;
            source.open_export(&node.key, "", Some("qemu:allocation-depth"))
        };
        self.disks().map(open).collect()
    }

    fn stop_logs(&self, source: &mut Hypervisor) -> Result<Vec<DiskFile>, Failure> {
        self.wait_for_logs(source, "ready")?;
        for node in self.disks() {
            source.qmp("block-job-cancel", json!({ "device": node.log() }))?;
        }
        self.wait_for_logs(source, "concluded")?;
        source.run(&["await", "has_no_log"])?;
        self.open_logs(source)
    }

    /// Shuts the guest down, and returns the logs if they are certainly complete.
    fn stop_guest(&self, source: &mut Hypervisor) -> Result<Option<Vec<DiskFile>>, Failure> {
        self.wait_for_logs(source, "ready")?;
        source.check_stays_off()?;
        source.run(&["shut_down"])?;
        warning("the source is shutting down; if its guest ignores the request, power it off from within");
        wait(source, SHUTDOWN_TIMEOUT, "the shutdown", |source| Ok(!source.is_running()?))?;
        warning("the source is off");
        let logs = match logs_outlived_guest(&source.run(&["events"])?, self.disks().count()) {
            true => self.open_logs(source).map_err(|failure| failure.cause),
            false => Err("QEMU did not report a clean end".to_owned()),
        };
        Ok(logs
            .inspect_err(|cause| {
                warning(&format!("the last writes are unknown ({cause}); comparing all blocks"))
            })
            .ok())
    }
}
