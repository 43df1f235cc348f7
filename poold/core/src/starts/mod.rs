//! Start counters: each host counts its daemon starts, so that a stale copy of a data directory is detected before it
//! votes or serves.
//!
//! ```text
//!  start ─ask─▶ peers: the newest start that they know ─ more than this host counted ─▶ refused: stale data directory
//!                                                      └ no more ─▶ counted here ─announce─▶ peers ─▶ Raft, VMs ─▶ counted in the state
//! ```
//! A host restored from last week's backup has forgotten votes that it cast and entries that it acknowledged. Raft
//! can't detect that, but the start counter can. Each host keeps the counters of all hosts in a file beside the log,
//! since there is no leader to ask when the whole pool starts. The pool state has them too, for hosts that were away or
//! join later.
//!
//! - [`record`]: the file format. [`round`]: evaluation of the peers' answers. [`ask`]: the client side. [`service`]:
//!   the server side.
//! - [`monitor`]: the checks that continue while the host serves.
//!
//! Invariants: a start is durably counted in the host's own data directory before it is announced, so an interrupted
//! start never makes the directory look stale. A refused start is not counted, so it is refused again.
//!
//! Known limit: a directory that was copied while the daemon ran, and restored before its next start, has the current
//! count and can't be detected.

mod ask;
mod monitor;
mod record;
mod round;
mod service;

pub use ask::{AskOptions, announce, ask, ask_releases};
pub use monitor::{MustStop, monitor_starts};
pub use round::{RoundResult, StartRefused};
pub use service::StartApi;

use crate::identity::write_private;
use pool_state::{PoolState, state::Host};
use proto::HostId;
use record::{Peer, Record};
use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

/// Name of the start counter file in a host's data directory.
const FILE: &str = "starts";

/// A pool counts as alive if it has had a leader within this period, which is long enough to cover elections and daemon
/// restarts.
const LEADER_GRACE: Duration = Duration::from_secs(60);

/// The daemon start counters that this host knows: its own and those of its peers. Clones share the counters.
#[derive(Debug, Clone)]
pub struct Starts {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    path: PathBuf,
    record: Mutex<Record>,
    /// The last time at which this host's pool had a leader with a quorum.
    led: Mutex<Option<Instant>>,
    /// Random ID of this daemon's start attempt.
    attempt: u64,
}

/// The number of times that this host's daemon has started, if known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OwnStarts {
    /// The number of daemon starts that this host has recorded.
    Counted(u64),
    /// The daemon's start count is unknown, after a pool recovery or because its file was damaged. The host adopts the
    /// count that its peers recorded for it.
    Unknown,
}

impl Starts {
    /// Loads the daemon start counters from a data directory. Also returns whether their file exists; if not, no daemon
    /// that counts its starts has run there.
    ///
    /// # Errors
    /// The file can't be read.
    pub fn open(data_dir: &Path) -> io::Result<(Self, bool)> {
        let path = data_dir.join(FILE);
        let (record, exists) = match std::fs::read_to_string(&path) {
            Ok(text) => (Record::parse(&text), true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => (Some(Record::default()), false),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => (None, true),
            Err(error) => return Err(error),
        };
        let record = record.unwrap_or_else(|| {
            tracing::warn!(path = %path.display(), "the start counter is damaged; querying the other hosts for it");
            Record { own_is_unknown: true, ..Record::default() }
        });
        // Pick a random id for this attempt to start the daemon; 0 is reserved for "no attempt".
        let attempt = rand::random::<u64>().max(1);
        let shared = Shared { path, record: Mutex::new(record), led: Mutex::default(), attempt };
        Ok((Self { shared: Arc::new(shared) }, exists))
    }

    /// Marks this host's start counter as unknown, so that the next start adopts the value that its peers know. Used
    /// after a recovery, when the data directory is intentionally older.
    ///
    /// # Errors
    /// The file can't be written.
    pub fn reset_own_count(data_dir: &Path) -> io::Result<()> {
        let (starts, _) = Self::open(data_dir)?;
        starts.change(|record| record.own_is_unknown = true)
    }

    /// Returns how often this host's daemon has started, according to the host's own record.
    #[must_use]
    pub fn own(&self) -> OwnStarts {
        let record = self.record();
        if record.own_is_unknown { OwnStarts::Unknown } else { OwnStarts::Counted(record.own) }
    }

    /// Returns this daemon's start count, which identifies its current start.
    #[must_use]
    pub fn number(&self) -> u64 {
        self.record().own
    }

    /// Returns this daemon start's random ID. It tells this start apart from one with the same start number on a copy
    /// of the data directory.
    #[must_use]
    pub fn attempt(&self) -> u64 {
        self.shared.attempt
    }

    /// Returns whether the last start had the same boot ID, so the machine has not rebooted since.
    #[must_use]
    pub fn is_restart(&self, boot_id: &str) -> bool {
        self.record().boot_id == boot_id
    }

    /// Returns the other hosts and their addresses.
    #[must_use]
    pub fn others(&self) -> Vec<(HostId, String)> {
        self.record().peers.iter().map(|(host, peer)| (*host, peer.address.clone())).collect()
    }

    /// Records that this host's pool had a leader with a quorum at the time `ago` before now.
    pub(super) fn note_leader(&self, ago: Duration) {
        *self.shared.led.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now().checked_sub(ago);
    }

    /// Returns whether this host's pool has had a leader recently; a brief leader restart is tolerated.
    pub(super) fn has_led(&self) -> bool {
        let led = *self.shared.led.lock().unwrap_or_else(PoisonError::into_inner);
        led.is_some_and(|led| led.elapsed() < LEADER_GRACE)
    }

    /// Durably increments this host's daemon start counter, past both its own value and `known_elsewhere`, and returns
    /// it.
    ///
    /// # Errors
    /// The counter file can't be written. The new value must then not be announced to other hosts.
    pub fn count(&self, known_elsewhere: u64, boot_id: &str) -> io::Result<u64> {
        let start = self.number().max(known_elsewhere) + 1;
        self.change(|record| {
            record.own = start;
            boot_id.clone_into(&mut record.boot_id);
        })?;
        Ok(start)
    }

    /// Rolls back the daemon's start counter after other hosts have refused this start, so that they refuse the next
    /// one too.
    ///
    /// # Errors
    /// The counter's file can't be written.
    pub fn take_back(&self, start: u64) -> io::Result<()> {
        self.renumber(start.saturating_sub(1))
    }

    /// Sets this host's start count to `start` and saves it.
    pub(super) fn renumber(&self, start: u64) -> io::Result<()> {
        self.change(|record| record.own = start)
    }

    /// Notes that this daemon's start is recorded in the pool state, so that the host's local start counter can be
    /// trusted again.
    ///
    /// # Errors
    /// The file can't be written.
    pub fn confirm(&self) -> io::Result<()> {
        if self.own() == OwnStarts::Unknown {
            self.change(|record| record.own_is_unknown = false)
        } else {
            Ok(())
        }
    }

    /// Records a daemon start that another host has announced, and returns the highest start counter previously known
    /// for that host. `in_state` is that host's start counter and attempt ID in the pool state.
    ///
    /// # Errors
    /// The start counter file can't be written; the announcement must then not be answered.
    pub fn record_peer_start(
        &self,
        host: HostId,
        start: u64,
        attempt: u64,
        in_state: (u64, u64),
    ) -> io::Result<u64> {
        let peer = self.record().peers.get(&host).cloned().unwrap_or_default();
        let is_same = start > 0 && [(peer.start, peer.attempt), in_state].contains(&(start, attempt));
        let newest = peer.start.max(in_state.0);
        let known = if is_same && newest == start { start - 1 } else { newest };
        if start > known && (peer.start, peer.attempt) != (start, attempt) {
            self.change(|record| {
                let peer = record.peers.entry(host).or_default();
                (peer.start, peer.attempt) = (start, attempt);
            })?;
        }
        Ok(known)
    }

    /// Updates the recorded daemon start counters and addresses of the other hosts from the pool state.
    ///
    /// # Errors
    /// The start counter file can't be written.
    pub fn learn(&self, state: &PoolState, me: HostId) -> io::Result<()> {
        if !state.settings.is_initialised() {
            return Ok(());
        }
        let before = self.record().clone();
        let peer = |host: &Host| {
            let known = before.peers.get(&host.id).cloned().unwrap_or_default();
            let attempt = if host.starts > known.start { host.start_attempt } else { known.attempt };
            (host.id, Peer { start: known.start.max(host.starts), attempt, address: host.address.clone() })
        };
        let peers = state.members().filter(|host| host.id != me).map(peer).collect();
        if before.peers == peers { Ok(()) } else { self.change(|record| record.peers = peers) }
    }

    fn record(&self) -> MutexGuard<'_, Record> {
        // Lock poisoning is harmless, because the start counter record is only ever replaced as a whole.
        self.shared.record.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn change(&self, change: impl FnOnce(&mut Record)) -> io::Result<()> {
        let mut record = self.record();
        let mut next = record.clone();
        change(&mut next);
        write_private(&self.shared.path, next.text().as_bytes())?;
        *record = next;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OTHER: HostId = HostId(7);

    fn open(dir: &Path) -> Starts {
        Starts::open(dir).unwrap().0
    }

    #[test]
    fn starts_are_counted_over_all_daemons_and_one_that_was_refused_is_not() {
        let dir = tempfile::tempdir().unwrap();
        assert!(!Starts::open(dir.path()).unwrap().1);
        assert_eq!(open(dir.path()).count(0, "a").unwrap(), 1);
        assert!(open(dir.path()).is_restart("a") && !open(dir.path()).is_restart("b"));
        assert_eq!(open(dir.path()).count(0, "b").unwrap(), 2);
        open(dir.path()).take_back(2).unwrap();
        assert_eq!(open(dir.path()).own(), OwnStarts::Counted(1));
    }

    #[test]
    fn a_recovered_folder_goes_on_after_what_the_others_know() {
        let dir = tempfile::tempdir().unwrap();
        open(dir.path()).count(0, "a").unwrap();
        Starts::reset_own_count(dir.path()).unwrap();
        assert_eq!(open(dir.path()).own(), OwnStarts::Unknown);
        assert_eq!(open(dir.path()).count(40, "a").unwrap(), 41);
        assert_eq!(open(dir.path()).own(), OwnStarts::Unknown, "perhaps nobody was there who knows more");
        open(dir.path()).confirm().unwrap();
        assert_eq!(open(dir.path()).own(), OwnStarts::Counted(41));
    }

    #[test]
    fn a_start_that_is_told_twice_is_one_and_two_copies_that_start_at_once_are_two() {
        let dir = tempfile::tempdir().unwrap();
        let starts = open(dir.path());
        assert_eq!(starts.record_peer_start(OTHER, 5, 1, (0, 0)).unwrap(), 0);
        assert_eq!(starts.record_peer_start(OTHER, 5, 1, (0, 0)).unwrap(), 4, "its answer was lost");
        assert_eq!(
            open(dir.path()).record_peer_start(OTHER, 5, 2, (0, 0)).unwrap(),
            5,
            "another one counts the same"
        );
        assert_eq!(starts.record_peer_start(OTHER, 0, 0, (0, 0)).unwrap(), 5, "only asked");
        assert_eq!(starts.record_peer_start(OTHER, 3, 3, (0, 0)).unwrap(), 5);
        assert_eq!(starts.record_peer_start(OTHER, 0, 0, (9, 4)).unwrap(), 9, "the state knows more");
        assert_eq!(
            starts.record_peer_start(OTHER, 9, 4, (9, 4)).unwrap(),
            8,
            "told once more after it was counted"
        );
        assert_eq!(starts.record_peer_start(OTHER, 9, 5, (9, 4)).unwrap(), 9, "a copy of the folder");
    }

    #[test]
    fn a_damaged_file_does_not_keep_a_host_away() {
        let dir = tempfile::tempdir().unwrap();
        open(dir.path()).count(0, "a").unwrap();
        std::fs::write(dir.path().join(FILE), b"starts 1\nown \xff").unwrap();
        assert_eq!(open(dir.path()).own(), OwnStarts::Unknown);
    }
}
