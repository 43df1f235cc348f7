//! The bounded event log, which clients can watch.

use crate::form::is_default;
use crate::limits::EVENTS_MAX;
use imbl::Vector;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::sync::Arc;
use types::labels::Labels;

/// An event caused by a log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Log index of the entry that caused the event.
    pub revision: u64,
    /// Position of the event among those caused by the same Raft entry, starting at 0.
    pub ordinal: u32,
    /// Time of the log entry that caused the event, in Unix milliseconds by the proposing host's clock.
    pub time_ms: u64,
    pub kind: EventKind,
    /// The object that the event concerns, such as `vm web1`.
    pub object: String,
    /// One-sentence description of the event, for operators.
    pub message: String,
    /// The access labels that the object had.
    #[serde(default, skip_serializing_if = "is_default")]
    pub labels: Labels,
    /// Set from level 8 on. Read it with [`PoolState::cause_of`](crate::PoolState::cause_of).
    #[serde(default, skip_serializing_if = "is_default")]
    pub cause: Option<EventCause>,
    /// From level 8 on, the user whose request caused the event.
    #[serde(default, skip_serializing_if = "is_default")]
    pub user: String,
    /// From level 8 on, the settings that the user changed, each with its old and new value.
    #[serde(default, skip_serializing_if = "is_default")]
    pub changes: Vec<String>,
}

impl Event {
    /// Returns whether the event is one of the many that scheduled snapshots, backups and scrubs cause.
    fn is_routine(&self) -> bool {
        use EventKind::{Backup, Snapshot, Task, VolumeScrubbed, VolumeService};
        let is_settings = !self.changes.is_empty() || (self.kind == Backup && !self.user.is_empty());
        matches!(self.kind, Backup | Snapshot | Task | VolumeScrubbed | VolumeService) && !is_settings
    }
}

/// The cause of an event. Alerts and the recovery hold use it to find events in the event log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventCause {
    /// A recovery hold was set.
    HoldSet,
    /// A VM failed because its host went down.
    HostDown,
    /// The pool had no quorum for a while.
    Outage,
}

/// Returns the error of an operation that ended because a host went down.
pub(crate) fn host_down_text(host: &str) -> String {
    format!("host {host} went down")
}

/// The kind of change that an event reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum EventKind {
    /// The pool was created or recovered.
    PoolCreated,
    /// The recovery hold was set or released.
    #[serde(rename = "PoolBrake")]
    PoolRecoveryHold,
    /// A join token was created or revoked.
    Token,
    /// A host joined.
    HostJoined,
    /// A host came up or reported new details about itself.
    HostUp,
    /// A host was declared down.
    HostLost,
    /// A host that was down came back.
    HostReturned,
    /// A host was removed from the pool.
    HostRemoved,
    /// An image was created, deleted or copied to another host.
    Image,
    /// A volume was created.
    VolumeCreated,
    /// A volume's size or limits changed.
    VolumeChanged,
    /// A snapshot was requested, taken or deleted.
    Snapshot,
    /// A volume was deleted.
    VolumeDeleted,
    /// A volume's in-sync set or replica set changed.
    VolumeIsr,
    /// A volume process was requested, started serving or ended.
    VolumeService,
    /// A scrub verified a volume's replicas against their checksums.
    VolumeScrubbed,
    /// A VM was created.
    VmCreated,
    /// Settings of a VM were changed.
    VmChanged,
    /// A VM was deleted.
    VmDeleted,
    /// A VM was placed on a host.
    VmPlaced,
    /// A VM started running.
    VmRunning,
    /// A VM was asked to stop, pause or resume.
    VmDesired,
    /// A VM stopped.
    VmStopped,
    /// The pool gave up on a VM, or the VM's host went down.
    VmFailed,
    /// A migration entered a new phase.
    Migration,
    /// A task has ended.
    Task,
    /// An operator changed a host's maintenance state or labels.
    #[serde(rename = "HostDuty")]
    HostMaintenanceChanged,
    /// A group was created, changed or deleted.
    Group,
    /// A cluster or its membership changed.
    Cluster,
    /// A network was created or deleted.
    Network,
    /// A user was created, changed or deleted.
    User,
    /// The pool's settings, feature level or certificate authority changed.
    PoolChanged,
    /// A host disk was added, came up, failed or was removed.
    Disk,
    /// A template was created or deleted, or got a new version.
    Template,
    /// An alert was raised or ended.
    Alert,
    /// A backup target or plan changed, or a backup was saved, skipped or retried.
    Backup,
    /// A host's memory is nearly used up.
    HostLowMemory,
    /// A fault of a host that is up began or ended, or the fencing of its guests changed.
    HostHealth,
    /// A firewall rule set was created, changed or deleted.
    Firewall,
}

impl EventKind {
    /// Returns the event kind's stable name, by which watch clients filter events.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::PoolCreated => "pool.created",
            Self::PoolRecoveryHold => "pool.brake",
            Self::Token => "token.changed",
            Self::HostJoined => "host.joined",
            Self::HostUp => "host.up",
            Self::HostLost => "host.lost",
            Self::HostReturned => "host.returned",
            Self::HostRemoved => "host.removed",
            Self::Image => "image.changed",
            Self::VolumeCreated => "volume.created",
            Self::VolumeChanged => "volume.changed",
            Self::Snapshot => "snapshot.changed",
            Self::VolumeDeleted => "volume.deleted",
            Self::VolumeIsr => "volume.isr",
            Self::VolumeService => "volume.service",
            Self::VolumeScrubbed => "volume.scrubbed",
            Self::VmCreated => "vm.created",
            Self::VmChanged => "vm.changed",
            Self::VmDeleted => "vm.deleted",
            Self::VmPlaced => "vm.placed",
            Self::VmRunning => "vm.running",
            Self::VmDesired => "vm.desired",
            Self::VmStopped => "vm.stopped",
            Self::VmFailed => "vm.failed",
            Self::Migration => "migration.phase",
            Self::Task => "task.ended",
            Self::HostMaintenanceChanged => "host.duty",
            Self::HostLowMemory => "host.low-memory",
            Self::HostHealth => "host.health",
            Self::Group => "group.changed",
            Self::Cluster => "cluster.changed",
            Self::Network => "network.changed",
            Self::User => "user.changed",
            Self::PoolChanged => "pool.changed",
            Self::Disk => "disk.changed",
            Self::Template => "template.changed",
            Self::Alert => "alert.changed",
            Self::Backup => "backup.changed",
            Self::Firewall => "firewall.changed",
        }
    }
}

/// A bounded log of the most recent events.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct EventLog {
    /// Each change copies whole chunks of the vector, so the events themselves are shared.
    #[serde(serialize_with = "serialize_shared", deserialize_with = "deserialize_shared")]
    events: Vector<Arc<Event>>,
    oldest_revision: u64,
}

fn serialize_shared<S: Serializer>(events: &Vector<Arc<Event>>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(events.iter().map(Arc::as_ref))
}

fn deserialize_shared<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vector<Arc<Event>>, D::Error> {
    Ok(Vec::<Event>::deserialize(deserializer)?.into_iter().map(Arc::new).collect())
}

impl FromIterator<Event> for EventLog {
    fn from_iter<I: IntoIterator<Item = Event>>(events: I) -> Self {
        let mut log = Self::default();
        events.into_iter().for_each(|event| log.push(event));
        log
    }
}

impl EventLog {
    /// Returns the oldest revision since which the event log is complete.
    #[must_use]
    pub fn oldest_revision(&self) -> u64 {
        self.oldest_revision
    }

    /// Returns all stored events, oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Event> {
        self.events.iter().map(Arc::as_ref)
    }

    /// Returns the events of `revision` and later, oldest first, or `None` if the log no longer reaches back that far.
    #[must_use]
    pub fn since(&self, revision: u64) -> Option<impl Iterator<Item = &Event>> {
        if revision < self.oldest_revision {
            return None;
        }
        Some(self.iter().skip(self.count_before(revision)))
    }

    /// Returns the events of the newest revision, if that is `revision`, newest first.
    pub(crate) fn of_revision(&self, revision: u64) -> impl Iterator<Item = &Event> {
        self.iter().rev().take_while(move |event| event.revision == revision)
    }

    fn count_before(&self, revision: u64) -> usize {
        let mut low = 0;
        let mut high = self.events.len();
        while low < high {
            let middle = low.midpoint(high);
            if self.events[middle].revision < revision { low = middle + 1 } else { high = middle }
        }
        low
    }

    /// Appends an event. If the log is full, all events of the oldest revision are dropped together.
    pub(crate) fn push(&mut self, event: Event) {
        self.events.push_back(Arc::new(event));
        while self.events.len() > EVENTS_MAX {
            let oldest = self.events[0].revision;
            while self.events.front().is_some_and(|event| event.revision == oldest) {
                self.events.pop_front();
            }
            self.oldest_revision = self.oldest_revision.max(oldest + 1);
        }
    }

    /// Like [`push`](Self::push), but up to half of the log keeps older events that are not routine. They precede
    /// [`oldest_revision`](Self::oldest_revision), so watchers still notice the gap.
    pub(crate) fn push_sparing(&mut self, event: Event) {
        self.events.push_back(Arc::new(event));
        while self.events.len() > EVENTS_MAX {
            let mut spared = self.count_before(self.oldest_revision);
            if spared > EVENTS_MAX / 2 {
                self.events.pop_front();
                continue;
            }
            let oldest = self.events[spared].revision;
            while let Some(event) = self.events.get(spared).filter(|event| event.revision == oldest) {
                if event.is_routine() {
                    self.events.remove(spared);
                } else {
                    spared += 1;
                }
            }
            self.oldest_revision = oldest + 1;
        }
    }

    /// Sets the cause of the newest event.
    pub(crate) fn set_last_cause(&mut self, cause: EventCause) {
        if let Some(event) = self.events.back_mut() {
            Arc::make_mut(event).cause = Some(cause);
        }
    }

    /// Sets the labels of the newest events, those of `revision`, from their objects.
    pub(crate) fn label_revision(&mut self, revision: u64, labels: impl Fn(&str) -> Option<Labels>) {
        self.edit_revision(revision, |event| event.labels = labels(&event.object).unwrap_or_default());
    }

    /// Edits the newest events, those of `revision`, in order.
    pub(crate) fn edit_revision(&mut self, revision: u64, mut edit: impl FnMut(&mut Event)) {
        for position in self.events.len() - self.of_revision(revision).count()..self.events.len() {
            edit(Arc::make_mut(&mut self.events[position]));
        }
    }

    /// Returns a log with edited copies of some events.
    pub(crate) fn filtered(&self, keep: impl Fn(&Event) -> bool, edit: impl Fn(&mut Event)) -> Self {
        let mut events: Vec<Event> = self.iter().filter(|event| keep(event)).cloned().collect();
        events.iter_mut().for_each(edit);
        Self { events: events.into_iter().map(Arc::new).collect(), oldest_revision: self.oldest_revision }
    }
}
