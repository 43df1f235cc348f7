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
    /// Epoch of the placement that the process was started for.
    pub epoch: u64,
    /// Name of the host on which the VM instance runs.
    pub host: String,
    /// Identifies the instance's process uniquely within the chaos run, even if its pid is reused.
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
    /// The VM is monitored: it is expected to keep running until the pool has healed.
    Watched { vm: u64, name: String },
    /// An injected fault begins; `struck` describes the affected component.
    FaultBegins { number: usize, fault: Fault, struck: String },
    /// A fault was undone, for example by restarting the daemon or restoring the network.
    FaultEnds { number: usize },
    /// A scan found a VM instance. `vcpu_ns` is the guest's total CPU time at some instant between `from_ms` and the
    /// observation.
    Copy { copy: CopyId, from_ms: u64, vcpu_ns: u64 },
    /// A VM instance reported its status as a volume's owner.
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
    },
    /// The guest printed a line at `offset` in its instance's console.
    Guest { copy: CopyId, offset: u64, line: GuestLine },
    /// The pool reported a volume's in-sync replicas and epoch as of a revision. Names may be reused, but `id` is
    /// unique.
    InSync { volume: String, revision: u64, hosts: Vec<String>, id: u64, epoch: u64, isr_version: u64 },
    /// The epoch promised for each volume, read from the disk of a host that was down before its daemon restarts.
    /// Stored as pairs, since JSON map keys can't be numbers.
    Promises { host: String, promises: Vec<(u64, u64)> },
    /// An operator replaced a host's store with an empty one, so its promises are gone.
    NewStore { host: String },
    /// The pool refused a command. `before` and `after` list the objects that no other client changes, for comparison.
    Refused { command: String, said: String, before: Vec<String>, after: Vec<String> },
    /// The pool reported its leader.
    Leader { host: String },
    /// A host reported a VM's placement, as of the given revision of the VM.
    Placement { vm: u64, name: String, revision: u64, epoch: u64, host: String, state: String },
    /// A quorum read returned a VM's placement. The request was sent at `from_ms` and answered at the time of the
    /// observation.
    Located { vm: u64, from_ms: u64, revision: u64, epoch: u64, host: String },
    /// A client's call on an object, sent at `from_ms` and answered or abandoned at the time of the observation.
    Call { object: String, client: u64, from_ms: u64, asked: Asked, answer: Answer },
    /// A client's call on a block of an exported volume, sent at `from_ms` and answered or abandoned at the time of the
    /// observation.
    Block { volume: String, block: u64, client: u64, from_ms: u64, call: BlockCall },
    /// The model-checked workload changed or read a volume.
    Model { event: ModelEvent },
    /// The pool acknowledged that the object was created (or deleted).
    Acknowledged { object: String, exists: bool },
    /// A change of the object was requested but its outcome is unknown, so the object may or may not exist.
    Unknown { object: String },
    /// The objects that the pool lists at the end of the run.
    FinalObjects { objects: Vec<String> },
    /// The pool reported a task's state.
    Task { id: String, kind: String, state: String },
    /// A migration ended or was refused.
    Migration { vm: String, outcome: String, blackout_ms: Option<f64>, total_ms: Option<f64> },
    /// An object, process or file remains after everything was deleted.
    Leftover { kind: String, name: String },
    /// A program exited unexpectedly or reported a broken invariant.
    Crash { program: String, text: String },
    /// An operation missed its deadline.
    Stuck { what: String },
    /// A log reports that a migration's memory verification found a mismatch.
    MemoryDiffers { text: String },
    /// A remark for the reader of the timeline.
    Note { text: String },
}

/// A phase of a chaos run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Part {
    /// Faults are being injected.
    Faults,
    /// Fault injection has ended, and the pool is expected to recover.
    Healing,
    /// The pool has recovered, or the wait timed out. From here on the harness itself stops and deletes objects.
    Healed,
}

/// A call on a block and its outcome. Every stamp is written once; stamp 0 is the initial content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "block-call", rename_all = "kebab-case")]
pub enum BlockCall {
    /// The write was acknowledged as durable.
    Wrote { stamp: u64 },
    /// The write got no reply: it may have taken effect, may do so later, or never.
    MayHaveWritten { stamp: u64 },
    /// A read returned the data of the write that `stamp` identifies.
    Read { stamp: u64 },
    /// A read returned data that matches no single stamp.
    ReadTorn,
}

/// Consecutive sectors of one write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// Length of the run in 512-byte sectors.
    pub sectors: usize,
    /// The stamp that identifies the write; 0 for zeros.
    pub stamp: u64,
}

/// A step of the model-checked workload. Snapshots are named `VOLUME@NAME`. `is_sure` is false for a change that got no
/// answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "kebab-case")]
pub enum ModelEvent {
    /// The creation of a zero-filled volume was requested.
    Created { volume: String, sectors: usize },
    /// A volume was resized.
    Resized { volume: String, sectors: usize },
    /// The snapshot, clone or imported volume `to` was created with the content of `from`.
    Copied { from: String, to: String },
    /// A run of a volume's sectors, starting at `first`, was written, zeroed or discarded.
    Wrote { volume: String, first: usize, run: Run, is_sure: bool },
    /// A volume was reverted to a snapshot.
    Reverted { volume: String, snapshot: String, is_sure: bool },
    /// The whole content of a volume or snapshot; empty if the pool says that it does not exist.
    Read { object: String, runs: Vec<Run> },
    /// A volume's replica counts after the pool has healed. `requested` is `None` if a change to it got no response.
    Replicas { volume: String, requested: Option<u64>, wanted: u64, in_sync: u64 },
    /// A task is running; `obstacle` is what blocks it, or empty if it reports nothing.
    Running { task: String, progress: String, obstacle: String },
}

/// The operation that a client requested on an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Asked {
    /// Creates the object.
    Create,
    /// Deletes the object.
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
    /// The object exists: a create failed for that reason, or a lookup found it.
    Exists,
    /// The object that the call named does not exist.
    Missing,
    /// There was no response, or an inconclusive one: the operation may take effect later, or never.
    Unknown,
}

/// A console line of the probe guest, reduced to what the checkers need.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "line", rename_all = "kebab-case")]
pub enum GuestLine {
    /// The guest has booted and read the write counter `disk_counter` from its disk.
    Boot { disk_counter: u64, errors: u64 },
    /// The disk has acknowledged the guest's writes up to this counter.
    Acked { counter: u64, errors: u64 },
    /// The guest found its memory or disk inconsistent.
    Error { text: String },
}

/// An observed event with its timestamp.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Observation {
    /// Milliseconds since the start of the run.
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
        let line = GuestLine::Boot { disk_counter: 4, errors: 0 };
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
