//! Observations of a run as plain data; the only input of the checkers.

use anyhow::Context;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use crate::fault::Fault;

/// Identifies one instance of a VM: a single process over its whole lifetime.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CopyId {
    /// Numeric id of the VM.
    pub vm: u64,
    /// The VM's placement epoch for which this process was started.
    pub epoch: u64,
    /// Name of the host on which the VM instance runs.
    pub host: String,
    /// Identifies this VM instance's process uniquely within the chaos run, even if its pid is reused.
    pub process: u64,
}

/// An event that the chaos harness observed during a run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "seen", rename_all = "kebab-case")]
pub enum Seen {
    /// The parameters of the run; the first entry of a timeline.
    Started { seed: u64, hosts: usize, lost_ms: u64 },
    /// The chaos run enters its next phase.
    Part { part: Part },
    /// The chaos run starts monitoring this VM, and expects it to keep running until the pool has healed.
    Watched { vm: u64, name: String },
    /// An injected fault begins; `struck` describes the affected component.
    FaultBegins { number: usize, fault: Fault, struck: String },
    /// A fault was undone, for example by restarting the daemon or restoring the network.
    FaultEnds { number: usize },
    /// A host's port of the rebooted switch works again.
    PortReturned { host: String },
    /// A VM instance was first seen, was paused because its lease had ended, or resumed.
    Lease { copy: CopyId, is_fenced: bool },
    /// A scan of the hosts' processes found an instance of a VM. `vcpu_ns` is the guest's total CPU time, read between
    /// `from_ms` and the time of this observation.
    Copy { copy: CopyId, from_ms: u64, vcpu_ns: u64 },
    /// A VM instance reported its epoch and write counters as the owner of a volume.
    Owner {
        copy: CopyId,
        volume: u64,
        epoch: u64,
        /// Version of the in-sync set that the owner uses; 0 in older timelines.
        #[serde(default)]
        isr_version: u64,
        active: bool,
        issued: u64,
        acknowledged: u64,
        /// The last write that every in-sync replica has flushed; 0 in older timelines.
        #[serde(default)]
        durable: u64,
    },
    /// A guest printed `line` at `offset` in the console output of VM instance `copy`.
    Guest { copy: CopyId, offset: u64, line: GuestLine },
    /// The pool reported a volume's in-sync replicas and epoch as of `revision`. `id` identifies the volume, since its
    /// name may be reused.
    InSync { volume: String, revision: u64, hosts: Vec<String>, id: u64, epoch: u64, isr_version: u64 },
    /// The epoch that a host has promised for each volume, read from its disk while its daemon is down. Stored as
    /// (volume, epoch) pairs, since JSON map keys can't be numbers.
    Promises { host: String, promises: Vec<(u64, u64)> },
    /// An operator replaced a host's store with an empty one, so its promises are gone.
    NewStore { host: String },
    /// The pool refused a command. `before` and `after` list the objects that no other client changes, so that a
    /// checker can verify that the command had no effect.
    Refused { command: String, said: String, before: Vec<String>, after: Vec<String> },
    /// The pool reported `host` as its Raft leader.
    Leader { host: String },
    /// A host reported a VM's placement, as of the given revision of the VM.
    Placement { vm: u64, name: String, revision: u64, epoch: u64, host: String, state: String },
    /// A quorum read returned a VM's placement. The request was sent at `from_ms` and answered at the time of the
    /// observation.
    Located { vm: u64, from_ms: u64, revision: u64, epoch: u64, host: String },
    /// A client's API request about a pool object. It was sent at `from_ms`, and answered or abandoned at the time of
    /// this observation.
    Call { object: String, client: u64, from_ms: u64, asked: Asked, answer: Answer },
    /// A client's read or write of one block of an exported volume. It was sent at `from_ms`, and answered or abandoned
    /// at the time of this observation.
    Block { volume: String, block: u64, client: u64, from_ms: u64, call: BlockCall },
    /// The workload whose results are checked against a reference model changed or read a volume.
    Model { event: ModelEvent },
    /// The pool acknowledged that the object was created (or deleted).
    Acknowledged { object: String, exists: bool },
    /// A change of the object was requested but its outcome is unknown, so the object may or may not exist.
    Unknown { object: String },
    /// The objects that the pool lists at the end of the run.
    FinalObjects { objects: Vec<String> },
    /// The pool reported a task's state.
    Task { id: String, kind: String, state: String },
    /// A pool with a quorum showed these objects, and no others, as not being in their wanted state.
    Waits { waits: Vec<Wait> },
    /// A migration ended or was refused.
    Migration { vm: String, outcome: String, blackout_ms: Option<f64>, total_ms: Option<f64> },
    /// The number of probes so far that a network's router answered, and that a second one answered too.
    Router { network: String, answered: usize, twice: u32 },
    /// A daemon, a host or the whole pool uses this amount of a resource.
    Usage { resource: Resource, user: String, amount: u64 },
    /// An object, process or file remains after everything was deleted.
    Leftover { kind: String, name: String },
    /// A program exited unexpectedly or reported a broken invariant.
    Crash { program: String, text: String },
    /// An operation missed its deadline.
    Stuck { what: String },
    /// A process's log shows that memory verification found a mismatch in a migration.
    MemoryDiffers { text: String },
    /// A free-text annotation in the chaos run's timeline, meant for a human reader.
    Note { text: String },
}

/// An object that may not have reached its wanted state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wait {
    pub object: String,
    /// How far it has come. Any change is progress.
    pub step: String,
    /// The ID of a VM that is shown as running. It waits only while its vCPUs stand still.
    pub running_vm: Option<u64>,
    pub problem: String,
    /// Whether an alert is pending or raised for it or its host.
    pub has_alert: bool,
}

/// Something of which a pool under constant load must not use more and more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Resource {
    /// Anonymous resident memory.
    MemoryKib,
    Descriptors,
    Threads,
    Processes,
    LogBytesPerSecond,
    /// Serialised size of a part of the pool state.
    StateKib,
    /// Usage as `disk list` reports it.
    LiveDataKib,
    /// The block store's files, including garbage.
    StoreKib,
    /// The rest of the data directory, such as the Raft log, log files and consoles.
    OtherFilesKib,
}

/// A phase of a chaos run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Part {
    /// The main phase, in which faults are injected.
    Faults,
    /// Fault injection has ended, and the pool is expected to recover.
    Healing,
    /// The pool has recovered, or the wait timed out. From here on the harness itself stops and deletes objects.
    Healed,
}

/// A client's read or write of one block, with its outcome. Each write stores a unique number, its stamp; stamp 0 is
/// the initial content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "block-call", rename_all = "kebab-case")]
pub enum BlockCall {
    /// The write with this stamp was acknowledged as durable.
    Wrote { stamp: u64 },
    /// The write got no reply: it may have taken effect, may do so later, or never.
    MayHaveWritten { stamp: u64 },
    /// A read returned the data of the write that `stamp` identifies.
    Read { stamp: u64 },
    /// A read returned data that is not the content of any single write.
    ReadTorn,
}

/// A run of consecutive sectors whose data comes from the same write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// Length of the run in 512-byte sectors.
    pub sectors: usize,
    /// The unique value that the write stored in these sectors; 0 if they hold zeros.
    pub stamp: u64,
}

/// A step of the model-checked workload. Snapshots are named `VOLUME@NAME`. `is_sure` is false for a change that got no
/// answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "kebab-case")]
pub enum ModelEvent {
    /// The workload asked the pool to create a volume, which initially reads as zeros.
    Created { volume: String, sectors: usize },
    /// A volume was resized.
    Resized { volume: String, sectors: usize },
    /// A snapshot, clone or import created the object named `to` with the content of the object named `from`.
    Copied { from: String, to: String },
    /// A run of a volume's sectors, starting at `first`, was written, zeroed or discarded.
    Wrote { volume: String, first: usize, run: Run, is_sure: bool },
    /// A volume was reverted to a snapshot.
    Reverted { volume: String, snapshot: String, is_sure: bool },
    /// A volume or snapshot was read in full. `runs` is empty if the pool answered that it does not exist.
    Read { object: String, runs: Vec<Run> },
    /// A volume's replica counts after the pool has healed. `requested` is `None` if a request to change the count got
    /// no response.
    Replicas { volume: String, requested: Option<u64>, wanted: u64, in_sync: u64 },
    /// A pool task is still running. `obstacle` describes what blocks it, and is empty if the task reports no obstacle.
    Running { task: String, progress: String, obstacle: String },
    /// Data that nobody has deleted can't be reached under its name.
    Unreachable { text: String },
    /// A volume has the expected data under its name.
    Reached { volume: String },
}

/// The operation that a chaos client requested on a pool object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Asked {
    /// Creates the object.
    Create,
    /// Deletes the named VM or volume.
    Delete,
    /// Checks whether the object exists.
    Look,
}

/// The response that a client received.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Answer {
    /// The client's request succeeded.
    Done,
    /// The object exists: either a create call failed for that reason, or a lookup found the object.
    Exists,
    /// The object that the call named does not exist.
    Missing,
    /// The call got no response, or an inconclusive one, so it may or may not take effect later.
    Unknown,
}

/// A console line of the probe guest, reduced to what the checkers need.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "line", rename_all = "kebab-case")]
pub enum GuestLine {
    /// The guest has booted and read the write counter `disk_counter` from its disk.
    Boot {
        disk_counter: u64,
        errors: u64,
        #[serde(default)]
        id: u64,
    },
    /// The disk has acknowledged the guest's writes up to this counter.
    Acked { counter: u64, errors: u64 },
    /// The guest found its memory or disk inconsistent.
    Error { text: String },
}

/// An observed event with its timestamp.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Observation {
    /// Time of the observation, in milliseconds since the chaos run started.
    pub at_ms: u64,
    #[serde(flatten)]
    pub seen: Seen,
}

/// Collects the observations of all threads and appends each to the timeline file, so that a killed run still leaves a
/// record.
#[derive(Debug)]
pub struct Recorder {
    start: Instant,
    inner: Mutex<Inner>,
}

#[derive(Debug)]
struct Inner {
    all: Vec<Observation>,
    file: BufWriter<File>,
}

impl Recorder {
    /// Creates a recorder that writes to `dir/timeline.jsonl`.
    ///
    /// # Errors
    /// Fails if the file can't be created.
    pub fn new(dir: &Path) -> anyhow::Result<Self> {
        let file = BufWriter::new(File::create(dir.join("timeline.jsonl"))?);
        Ok(Self { start: Instant::now(), inner: Mutex::new(Inner { all: Vec::new(), file }) })
    }

    /// Records an event with the current time.
    ///
    /// # Panics
    /// Panics if the timeline can't be written, since a run without a record proves nothing.
    pub fn add(&self, seen: Seen) {
        // Take the timestamp under the lock, so that the timeline is in chronological order.
        let mut inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        let observation = Observation { at_ms: self.now_ms(), seen };
        let line = serde_json::to_string(&observation).expect("an observation is plain data");
        writeln!(inner.file, "{line}").expect("the timeline can be written");
        inner.all.push(observation);
    }

    /// Returns the milliseconds since the start of the run.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns all observations so far.
    #[must_use]
    pub fn all(&self) -> Vec<Observation> {
        let mut inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        inner.file.flush().ok();
        inner.all.clone()
    }

    /// Reads all observations back from the timeline in `dir`, so that a run is checked on the same data as its replay.
    ///
    /// # Errors
    /// See [`read_timeline`].
    pub fn read_back(&self, dir: &Path) -> anyhow::Result<Vec<Observation>> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner).file.flush()?;
        read_timeline(dir)
    }
}

/// Reads the timeline of a run.
///
/// # Errors
/// Fails if the file can't be read or a line can't be parsed. A truncated last line is ignored.
pub fn read_timeline(dir: &Path) -> anyhow::Result<Vec<Observation>> {
    let path = dir.join("timeline.jsonl");
    let text = std::fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
    let complete = text.rfind('\n').map_or("", |end| &text[..end]);
    let parse = |(number, line)| {
        serde_json::from_str(line).with_context(|| format!("{} line {}", path.display(), number + 1))
    };
    complete.lines().enumerate().map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeline_reads_back_as_it_was_seen() {
        let copy = CopyId { vm: 1, epoch: 2, host: "h1".to_owned(), process: 3 };
        let line = GuestLine::Boot { disk_counter: 4, errors: 0, id: 1 };
        let promises = vec![(30, 3), (35, 1)];
        for seen in
            [Seen::Guest { copy, offset: 0, line }, Seen::Promises { host: "h1".to_owned(), promises }]
        {
            let observation = Observation { at_ms: 5, seen };
            let text = serde_json::to_string(&observation).unwrap();
            assert_eq!(serde_json::from_str::<Observation>(&text).unwrap(), observation);
        }
    }
}
