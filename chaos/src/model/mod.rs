//! A random workload on volumes, checked byte for byte against a model.
//!
//! ```text
//!  seed ─▶ steps ──poolctl, NBD──▶ pool ──exports──▶ stamps of all sectors
//!            └─────── changes and reads ───────▶ timeline ─▶ checkers::i9_model
//! ```
//! - `steps` has the operations, `content` maps stamps to bytes, and [`crate::model_campaign`] runs this workload on its own.
//!
//! A failed command may still take effect later. So a failed write leaves two possible stamps, and after any other
//! failed change the volume is *retired*: it is only read and deleted, and its name is not reused. Failures are not
//! violations while faults are active, but at the end every volume and snapshot must be readable.

mod content;
mod estate;
mod steps;

pub(crate) use estate::Estate;

use anyhow::{Context as _, Result, ensure};
use rand::SeedableRng;
use rand::rngs::StdRng;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;
use tests::Pool;
use tests::wait::{wait_for, wait_until};

use crate::observation::{ModelEvent, Recorder, Seen};

/// Timeout of each command: several times the host-down timeout at fast timing, yet short enough not to delay the end
/// of a campaign.
const COMMAND_TIMEOUT: &str = "10s";

/// Time after the last fault within which VMs run, replicas are in sync and volumes are readable. It covers failure
/// detection, recovery and resync at default timings, with a margin.
pub(crate) const HEALED_DEADLINE: Duration = Duration::from_secs(90);

/// Whether a chaos campaign runs on the pool alongside the volume workload that is checked against the model.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OtherLoad {
    /// No other load runs, so the volume workload may also drain hosts and disks, and create volumes with one replica.
    Alone,
    /// A chaos campaign runs alongside the model workload, which must not drain the hosts that the campaign's VMs need.
    Campaign,
}

/// The expected state of a volume, as tracked by the test workload.
#[derive(Debug, Clone, Default)]
struct Volume {
    sectors: usize,
    /// The requested number of replicas; `None` if a request to change it got no answer, so the number is unknown.
    replicas: Option<u64>,
    /// The volume's snapshots with their sizes in sectors, oldest first.
    snapshots: Vec<(String, usize)>,
    /// Whether the workload has stopped using the volume, because its existence is uncertain or a failed command may
    /// still change it.
    is_retired: bool,
    /// Whether a failed command on this volume may still take effect later. If so, the volume's name is not reused.
    has_late_calls: bool,
    /// Whether the volume may be exported over NBD, in which case an unanswered write may still take effect.
    is_served: bool,
}

/// A random volume workload, together with the model of the volumes that its results are checked against.
#[derive(Debug)]
pub struct Model<'a> {
    pool: &'a Pool,
    recorder: &'a Recorder,
    company: OtherLoad,
    random: StdRng,
    volumes: BTreeMap<String, Volume>,
    /// Names of deleted volumes, available for reuse.
    free_names: Vec<String>,
    /// Last value of the counter that makes object names and the stamps in written data unique.
    serial: u64,
}

impl<'a> Model<'a> {
    /// Creates a workload without volumes. The seed determines its choices, but which commands fail may differ between
    /// runs.
    #[must_use]
    pub fn new(pool: &'a Pool, recorder: &'a Recorder, company: OtherLoad, seed: u64) -> Self {
        let random = StdRng::seed_from_u64(seed ^ 0x30DE1);
        Self { pool, recorder, company, random, volumes: BTreeMap::new(), free_names: Vec::new(), serial: 0 }
    }

    /// Verifies the model's volumes after the last fault: their replicas, and every byte of each volume and snapshot.
    /// Then deletes the volumes.
    pub fn finish(mut self) {
        let names: Vec<String> = self.volumes.keys().cloned().collect();
        for name in names {
            if let Err(error) = self.verify(&name) {
                self.recorder.add(Seen::Stuck { what: format!("volume {name} of the model: {error:#}") });
            }
            self.delete(&name);
        }
    }

    fn verify(&mut self, name: &str) -> Result<()> {
        let volume = self.volumes[name].clone();
        if volume.is_retired {
            self.read(name, None);
            return Ok(());
        }
        wait_for(HEALED_DEADLINE, "it is not served", || Ok(self.unserve(name)))?;
        let mut shown = Value::Null;
        let is_settled = wait_for(HEALED_DEADLINE, "its replicas are in sync", || {
            self.record_tasks();
            shown = self.pool.json(&["volume", "show", name])?;
            Ok(Some(in_sync(&shown)) == shown["replicas_wanted"].as_u64())
        });
        if is_settled.is_err() {
            self.note(self.pool.poolctl(&["volume", "explain", name])?.stdout);
        }
        let wanted = shown["replicas_wanted"].as_u64().context("it is gone")?;
        let (requested, in_sync) = (volume.replicas, in_sync(&shown));
        self.record(ModelEvent::Replicas { volume: name.to_owned(), requested, wanted, in_sync });
        for snapshot in volume.snapshots.iter().map(|(name, _)| Some(name.as_str())).chain([None]) {
            wait_until(HEALED_DEADLINE, "it is exported", || {
                ensure!(
                    self.read(name, snapshot),
                    "the export of {snapshot:?} fails; the timeline has the cause"
                );
                Ok(Some(()))
            })?;
        }
        Ok(())
    }

    /// Exports a volume or one of its snapshots, and records the content.
    fn read(&mut self, name: &str, snapshot: Option<&str>) -> bool {
        let file = self.file("read.raw");
        let mut export = vec!["volume", "export", name, &file];
        export.extend(snapshot.iter().flat_map(|snapshot| ["--snapshot", snapshot]));
        if !self.run(&export) {
            // A delayed request may have restarted the volume's NBD export, which would block this read. Stop the NBD
            // export again.
            self.volume(name).is_served = true;
            self.unserve(name);
            return false;
        }
        let object = snapshot.map_or_else(|| name.to_owned(), |snapshot| format!("{name}@{snapshot}"));
        self.record(ModelEvent::Read { object, runs: content::runs(&fs::read(file).unwrap_or_default()) });
        true
    }

    /// Stops a volume's NBD export, if one may exist. Returns true if none is left, so no delayed write can still
    /// arrive.
    fn unserve(&mut self, name: &str) -> bool {
        if self.volume(name).is_served && self.change(name, &["volume", "nbd", name, "--stop"]) {
            self.volume(name).is_served = false;
        }
        !self.volume(name).is_served
    }

    /// Deletes a volume with its snapshots. If that fails, the workload stops using the volume.
    fn delete(&mut self, name: &str) {
        self.unserve(name);
        let shown = self.pool.poolctl(&["--timeout", COMMAND_TIMEOUT, "volume", "show", name, "-o", "json"]);
        let Ok(shown) = shown else { return };
        let is_absent = shown.code == NOT_FOUND && self.volume(name).is_retired;
        if shown.code == NOT_FOUND && !is_absent {
            self.record(ModelEvent::Read { object: name.to_owned(), runs: Vec::new() });
        }
        let snapshots = shown.json().unwrap_or_default()["snapshots"].as_array().cloned().unwrap_or_default();
        for snapshot in snapshots.iter().filter_map(Value::as_str) {
            self.change(name, &["snapshot", "delete", &format!("{name}@{snapshot}")]);
        }
        self.volume(name).snapshots.clear();
        if shown.code == NOT_FOUND || self.change(name, &["volume", "delete", name]) {
            let volume = self.volumes.remove(name);
            self.free_names.extend(volume.filter(|it| !it.has_late_calls).map(|_| name.to_owned()));
        } else {
            self.volume(name).is_retired = true;
        }
    }

    /// Records the progress of each running volume, disk or host task, and what is blocking it, if anything.
    fn record_tasks(&self) {
        let tasks = self.pool.items(&["--timeout", COMMAND_TIMEOUT, "task", "list", "--state", "running"]);
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        for task in tasks.into_iter().flatten().filter(|task| !text(&task["operation"]).starts_with("vm.")) {
            self.record(ModelEvent::Running {
                task: format!("{} ({})", text(&task["id"]), text(&task["operation"])),
                progress: format!("{} {}", text(&task["phase"]), task["progress"]["done_bytes"]),
                obstacle: text(&task["obstacle"]),
            });
        }
    }

    /// Runs a command that changes a volume. Returns whether it succeeded.
    fn change(&mut self, name: &str, arguments: &[&str]) -> bool {
        let is_done = self.run(arguments);
        self.volume(name).has_late_calls |= !is_done;
        is_done
    }

    /// Runs a `poolctl` command and records its result in the chaos run's timeline. Returns whether it succeeded.
    fn run(&self, arguments: &[&str]) -> bool {
        let output = self.pool.poolctl(&[&["--timeout", COMMAND_TIMEOUT], arguments].concat());
        let failure = match &output {
            Ok(output) if output.code == 0 => None,
            Ok(output) => Some(format!("exit code {}: {}", output.code, output.stderr.trim())),
            Err(error) => Some(format!("{error:#}")),
        };
        self.note(format!("poolctl {}: {}", arguments.join(" "), failure.as_deref().unwrap_or("done")));
        failure.is_none()
    }

    fn volume(&mut self, name: &str) -> &mut Volume {
        self.volumes.entry(name.to_owned()).or_default()
    }

    /// Returns the path of a scratch file, removing any existing file there.
    fn file(&self, name: &str) -> String {
        let path: PathBuf = self.pool.dir().join(format!("model-{name}"));
        fs::remove_file(&path).ok();
        path.display().to_string()
    }

    fn record(&self, event: ModelEvent) {
        self.recorder.add(Seen::Model { event });
    }

    fn note(&self, text: String) {
        self.recorder.add(Seen::Note { text });
    }
}

/// Exit code of `poolctl` for an object that does not exist.
const NOT_FOUND: i32 = 3;

fn in_sync(volume: &Value) -> u64 {
    let replicas = volume["replicas"].as_array().into_iter().flatten();
    replicas.filter(|replica| replica["state"] == "in-sync").count() as u64
}
