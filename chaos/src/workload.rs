//! The background load of a campaign: continuous migrations, creation and deletion of objects, and state queries.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::collections::VecDeque;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use tests::vms::{PROBE_IMAGE, vm_number};
use tests::{Output, Pool};

use crate::observation::{Answer, Asked, Recorder, Seen};
use crate::pace;

/// Pause between two migrations, so that the guest also runs undisturbed for a moment.
pub const MIGRATE_EVERY: Duration = Duration::from_millis(700);
/// Pause between two API calls with which a workload client creates or deletes objects.
const CHANGE_EVERY: Duration = Duration::from_millis(1500);
/// Kernel command line of the short-lived VMs that clients race to create and delete; a near-idle workload.
const RACER_CMDLINE: &str = "wss=1M rate=1M busy=1";
/// Lets an emulated guest spin just enough for every scan to see it, which leaves the CPUs to the hosts.
pub(crate) const EMULATED_WAIT: &str = "busy=0 spin=8";
/// Maximum number of objects that an API client keeps at once; the oldest is deleted first.
const OBJECTS_MAX: usize = 4;

/// One in this many state queries lists all tasks. A full history would otherwise make up most of a long timeline.
const ALL_TASKS_EVERY: usize = 30;

/// The objects that several clients create and delete concurrently; few, so that calls contend.
const RACED: [&str; 4] = ["volume chaos-race1", "volume chaos-race2", "vm chaos-racer1", "vm chaos-racer2"];
/// Prefix of every name that the clients use, so that no other object is ever touched.
pub const PREFIX: &str = "chaos-";
/// The `poolctl` exit codes that tell a call's outcome for certain: success, no such object, and blocked by the current
/// state.
const DONE: i32 = 0;
const NOT_FOUND: i32 = 3;
const BLOCKED: i32 = 4;

/// The clients of one campaign.
#[derive(Debug, Clone, Copy)]
pub struct Workload<'a> {
    /// The pool that the workload runs against.
    pub pool: &'a Pool,
    /// Receives the results of all calls.
    pub recorder: &'a Recorder,
    /// Names of the VMs in the pool under load.
    pub vms: &'a [String],
    /// Flag that stops the workload when set.
    pub stop: &'a AtomicBool,
    /// Seed for all of the workload's random choices.
    pub seed: u64,
}

impl Workload<'_> {
    /// Repeatedly migrates a random VM to a random host.
    pub fn migrate(self, pause: Duration) {
        let mut random = StdRng::seed_from_u64(self.seed ^ 1);
        pace::every(pause, self.stop, || {
            let Some(vm) = self.vms.choose(&mut random) else { return };
            let target = self.pool.host(random.random_range(0..self.pool.hosts().len())).name();
            let Ok(output) = self.pool.poolctl(&["vm", "migrate", vm, "--to", target, "-o", "json"]) else {
                return;
            };
            self.recorder.add(migration_seen(vm, &output));
        });
    }

    /// Creates and deletes volumes, and records which operations were acknowledged.
    pub fn change_objects(self) {
        let name = |number| format!("{PREFIX}object{number}");
        self.change(
            |number| {
                let create = ["volume", "create", &name(number), "--size", "1MiB", "--replicas", "2"];
                (format!("volume {}", name(number)), self.pool.poolctl(&create).ok())
            },
            |number| {
                (
                    format!("volume {}", name(number)),
                    self.pool.poolctl(&["volume", "delete", &name(number)]).ok(),
                )
            },
        );
    }

    /// Creates and deletes snapshots of the guests' disks while the VMs run, migrate and crash, and records which
    /// operations were acknowledged.
    pub fn change_snapshots(self) {
        let place = |number: usize| {
            let volume = format!("{}-disk", self.vms[number % self.vms.len()]);
            (volume, format!("{PREFIX}snapshot{number}"))
        };
        self.change(
            |number| {
                let (volume, name) = place(number);
                let output = self.pool.poolctl(&["volume", "snapshot", &volume, &name]);
                (format!("snapshot {volume}@{name}"), output.ok())
            },
            |number| {
                let (volume, name) = place(number);
                let whole = format!("{volume}@{name}");
                let output = self.pool.poolctl(&["snapshot", "delete", &whole]);
                (format!("snapshot {whole}"), output.ok())
            },
        );
    }

    /// Creates numbered objects, and deletes the oldest when there are too many.
    fn change(
        self,
        create: impl Fn(usize) -> (String, Option<Output>),
        delete: impl Fn(usize) -> (String, Option<Output>),
    ) {
        let (mut existing, mut next) = (VecDeque::new(), 0);
        pace::every(CHANGE_EVERY, self.stop, || {
            let oldest = if existing.len() >= OBJECTS_MAX { existing.pop_front() } else { None };
            let deletes = oldest.is_some();
            let (object, output) = oldest.map_or_else(|| create(next), &delete);
            // A failed deletion is repeated later, so that objects don't pile up in a long run.
            if !deletes || !output.as_ref().is_some_and(|it| [DONE, NOT_FOUND].contains(&it.code)) {
                existing.push_back(oldest.unwrap_or(next));
            }
            next += usize::from(!deletes);
            // A command that didn't succeed may still take effect, so record its outcome as unknown.
            self.recorder.add(match output {
                Some(output) if output.code == DONE => Seen::Acknowledged { object, exists: !deletes },
                _ => Seen::Unknown { object },
            });
        });
    }

    /// Runs one of several clients that race to create, start, stop, migrate and delete the same VMs and volumes, and
    /// records the responses.
    pub fn race(self, client: u64) {
        let mut random = StdRng::seed_from_u64(self.seed ^ (2 + client));
        pace::every(CHANGE_EVERY, self.stop, || {
            let object = RACED[random.random_range(0..RACED.len())];
            let choice = random.random_range(0..6);
            let (kind, name) = object.split_once(' ').unwrap_or_default();
            let asked = match choice {
                0..2 => Asked::Delete,
                2..4 => Asked::Create,
                _ if kind == "vm" => return self.disturb(name, choice == 4, &mut random),
                _ => Asked::Create,
            };
            self.call(client, kind, name, asked);
        });
    }

    /// Starts, force-stops or migrates the named VM and ignores the result, since the VM may not exist.
    fn disturb(self, name: &str, starts: bool, random: &mut StdRng) {
        let target = self.pool.host(random.random_range(0..self.pool.hosts().len())).name();
        let arguments = match (starts, random.random_bool(0.5)) {
            (true, _) => vec!["vm", "start", name],
            (false, true) => vec!["vm", "stop", name, "--force"],
            (false, false) => vec!["vm", "migrate", name, "--to", target],
        };
        self.pool.poolctl(&arguments).ok();
    }

    fn call(self, client: u64, kind: &str, name: &str, asked: Asked) {
        let from_ms = self.recorder.now_ms();
        let volume = ["volume", "create", name, "--size", "1MiB", "--replicas", "2"];
        let vm = ["vm", "create", name, "--vcpus", "1", "--memory", "32MiB", "--kernel", PROBE_IMAGE];
        let wait = if self.pool.is_emulated() { EMULATED_WAIT } else { "" };
        let cmdline = format!("{RACER_CMDLINE} {wait}");
        let output = match asked {
            Asked::Create if kind == "vm" => self
                .pool
                .poolctl(&[&vm[..], &["--cmdline", cmdline.trim_end()], self.pool.probe_machine()].concat()),
            Asked::Create => self.pool.poolctl(&volume),
            Asked::Delete => self.pool.poolctl(&[kind, "delete", name]),
            Asked::Look => return,
        };
        let answer = match &output {
            Ok(output) if output.code == DONE => Answer::Done,
            Ok(output) if output.code == NOT_FOUND && asked == Asked::Delete => Answer::Missing,
            // The outcome is unknown: the request was retried after another change had replaced its recorded result.
            Ok(output) if output.stderr.contains("already used for another change") => Answer::Unknown,
            Ok(output) if output.code == BLOCKED => {
                if asked == Asked::Create && !output.stderr.contains("exists") {
                    return;
                }
                // The call was refused either because the name is taken or because the object can't be deleted now
                // (e.g. a running VM). Both show that the object exists.
                Answer::Exists
            }
            _ => Answer::Unknown,
        };
        self.recorder.add(Seen::Call { object: format!("{kind} {name}"), client, from_ms, asked, answer });
    }

    /// Periodically records tasks, volume epochs and VM placements.
    pub fn watch_state(self) {
        let mut rounds = (0..ALL_TASKS_EVERY).cycle();
        pace::every(CHANGE_EVERY, self.stop, || {
            let tasks = if rounds.next() == Some(0) { "task list" } else { "task list --last 30" };
            record_state_with(self.pool, self.recorder, tasks);
            record_placements(self.pool, self.recorder, self.vms);
        });
    }
}

/// Records the pool's tasks, volume epochs and leader, as reported by whichever host answers.
pub fn record_state(pool: &Pool, recorder: &Recorder) {
    record_state_with(pool, recorder, "task list");
}

fn record_state_with(pool: &Pool, recorder: &Recorder, task_list: &str) {
    let text =
        |value: &serde_json::Value| value.as_str().map_or_else(|| value.to_string(), ToOwned::to_owned);
    if let Ok(list) = pool.run(task_list) {
        for task in list["items"].as_array().into_iter().flatten() {
            recorder.add(Seen::Task {
                id: text(&task["id"]),
                kind: text(&task["operation"]),
                state: text(&task["state"]),
            });
        }
    }
    if let Ok(list) = pool.json(&["volume", "list"]) {
        for volume in list["items"].as_array().into_iter().flatten() {
            let revision = volume["revision"].as_u64().or_else(|| list["revision"].as_u64());
            if let Some(seen) = revision.and_then(|revision| in_sync_seen(volume, revision)) {
                recorder.add(seen);
            }
        }
    }
    if let Ok(status) = pool.json(&["pool", "show"])
        && let Some(leader) = status["leader"].as_str()
    {
        recorder.add(Seen::Leader { host: leader.to_owned() });
    }
}

fn in_sync_seen(volume: &serde_json::Value, revision: u64) -> Option<Seen> {
    let replicas = volume["replicas"].as_array().into_iter().flatten();
    let hosts = replicas
        .filter(|replica| replica["state"] == "in-sync")
        .filter_map(|replica| Some(replica["host"].as_str()?.to_owned()))
        .collect();
    let id = volume["id"].as_str()?.strip_prefix("vol-")?.parse().ok()?;
    let name = volume["name"].as_str()?.to_owned();
    let (epoch, isr_version) = (volume["epoch"].as_u64()?, volume["isr_version"].as_u64()?);
    Some(Seen::InSync { volume: name, revision, hosts, id, epoch, isr_version })
}

/// Records the VMs' placements, both as an arbitrary host reports them and by a quorum read.
fn record_placements(pool: &Pool, recorder: &Recorder, vms: &[String]) {
    for vm in pool.items(&["vm", "list"]).into_iter().flatten() {
        if let Some((id, revision, epoch, host)) = placement(&vm) {
            let text = |key: &str| vm[key].as_str().unwrap_or_default().to_owned();
            let (name, state) = (text("name"), text("state"));
            recorder.add(Seen::Placement { vm: id, name, revision, epoch, host, state });
        }
    }
    for name in vms {
        let from_ms = recorder.now_ms();
        if let Some((vm, revision, epoch, host)) =
            pool.json(&["vm", "where", name]).ok().as_ref().and_then(placement)
        {
            recorder.add(Seen::Located { vm, from_ms, revision, epoch, host });
        }
    }
}

fn placement(vm: &serde_json::Value) -> Option<(u64, u64, u64, String)> {
    let id = vm_number(vm)?;
    let host = vm["host"].as_str().unwrap_or_default().to_owned();
    Some((id, vm["revision"].as_u64()?, vm["epoch"].as_u64()?, host))
}

/// Records which of the objects that the clients raced to create and delete still exist, once all clients have stopped.
///
/// # Errors
/// Fails if the pool is unreachable.
pub fn record_raced(pool: &Pool, recorder: &Recorder) -> anyhow::Result<()> {
    for object in RACED {
        let (kind, name) = object.split_once(' ').unwrap_or_default();
        let from_ms = recorder.now_ms();
        let exists = pool.items(&[kind, "list"])?.iter().any(|item| item["name"] == name);
        let answer = if exists { Answer::Exists } else { Answer::Missing };
        recorder.add(Seen::Call {
            object: object.to_owned(),
            client: u64::MAX,
            from_ms,
            asked: Asked::Look,
            answer,
        });
    }
    Ok(())
}

fn migration_seen(vm: &str, output: &Output) -> Seen {
    let record = output.json().unwrap_or_default();
    let outcome = match record["outcome"].as_str() {
        Some(outcome) => outcome.to_owned(),
        None => format!("exit code {}", output.code),
    };
    let number = |key: &str| record[key].as_f64();
    Seen::Migration {
        vm: vm.to_owned(),
        outcome,
        blackout_ms: number("blackout_ms"),
        total_ms: number("total_ms"),
    }
}
