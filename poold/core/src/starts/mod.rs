//! How often each host has started, so that an old copy of a data folder is noticed before it votes or serves.
//!
//! ```text
//!  start ─ask─▶ others: the newest start that they know ─ more than this folder knows ─▶ refused: it is an old copy
//!                                                       └ no more ─▶ counted here ─told─▶ others ─▶ Raft, VMs ─▶ counted in the state
//! ```
//! A host that comes back from last week's backup has forgotten votes that it gave and entries that it acknowledged. Raft can't tell; the
//! number of starts can. Each host keeps the numbers of all in a file beside the log, since a pool that starts as a whole has no leader to
//! ask. The pool's state has them too, for hosts that were away or join later.
//!
//! - [`record`]: the file. [`round`]: what the answers of the others come to. [`ask`]: the questions. [`service`]: the answers.
//! - [`keep`]: what is left to do while the host serves.
//!
//! Invariants: a start is counted, durably, in the host's own folder before anybody hears of it, so a start that is cut short never makes
//! a folder look old. A refused start is not counted: it is refused again.
//!
//! Absent on purpose: a folder that was copied while the daemon ran, and is put back before its next start, knows as many starts as the
//! pool. Nobody can notice that.

mod ask;
mod keep;
mod record;
mod round;
mod service;

pub use ask::{AskOptions, ask, tell};
pub use keep::{Unwanted, keep};
pub use round::{Finding, StartRefused};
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

/// The file in a host's data folder.
const FILE: &str = "starts";

/// A pool that had a leader within this time lives: elections and restarts fit in.
const LEADER_PATIENCE: Duration = Duration::from_secs(60);

/// The numbers of starts that this host knows; clones share them.
#[derive(Debug, Clone)]
pub struct Starts {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    path: PathBuf,
    record: Mutex<Record>,
    /// When this host's pool last had a leader with a majority.
    led: Mutex<Option<Instant>>,
    /// A random number of this daemon.
    attempt: u64,
}

/// What is known of this host's own starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Own {
    /// So many.
    Counted(u64),
    /// Nothing, and that is right: it was recovered, or the file was damaged. The word of the others counts.
    Anew,
}

impl Starts {
    /// What the file in a data folder says; none: no daemon that counts has started with this folder.
    ///
    /// # Errors
    /// It can't be read.
    pub fn open(data_dir: &Path) -> io::Result<(Self, bool)> {
        let path = data_dir.join(FILE);
        let (record, exists) = match std::fs::read_to_string(&path) {
            Ok(text) => (Record::parse(&text), true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => (Some(Record::default()), false),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => (None, true),
            Err(error) => return Err(error),
        };
        let record = record.unwrap_or_else(|| {
            tracing::warn!(path = %path.display(), "the number of starts is damaged: the other hosts are asked for it");
            Record { is_anew: true, ..Record::default() }
        });
        // 0 stands for none.
        let attempt = rand::random::<u64>().max(1);
        let shared = Shared { path, record: Mutex::new(record), led: Mutex::default(), attempt };
        Ok((Self { shared: Arc::new(shared) }, exists))
    }

    /// Takes the word of the other hosts at the next start: the folder was recovered, and is meant to be as it is.
    ///
    /// # Errors
    /// The file can't be written.
    pub fn begin_anew(data_dir: &Path) -> io::Result<()> {
        let (starts, _) = Self::open(data_dir)?;
        starts.change(|record| record.is_anew = true)
    }

    /// What is known of this host's own.
    #[must_use]
    pub fn own(&self) -> Own {
        let record = self.record();
        if record.is_anew { Own::Anew } else { Own::Counted(record.own) }
    }

    /// Number of the present start.
    #[must_use]
    pub fn number(&self) -> u64 {
        self.record().own
    }

    /// Tells the start of this daemon from one with the same number and a copy of its folder.
    #[must_use]
    pub fn attempt(&self) -> u64 {
        self.shared.attempt
    }

    /// Whether the last start was in the present run of the kernel.
    #[must_use]
    pub fn is_restart(&self, boot_id: &str) -> bool {
        self.record().boot_id == boot_id
    }

    /// The other hosts and their addresses.
    #[must_use]
    pub fn others(&self) -> Vec<(HostId, String)> {
        self.record().peers.iter().map(|(host, peer)| (*host, peer.address.clone())).collect()
    }

    /// Notes that this host's pool worked so long ago.
    pub(super) fn note_leader(&self, ago: Duration) {
        *self.shared.led.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now().checked_sub(ago);
    }

    /// Whether this host's pool has worked lately. A restart of the leader is no end of it.
    pub(super) fn has_led(&self) -> bool {
        let led = *self.shared.led.lock().unwrap_or_else(PoisonError::into_inner);
        led.is_some_and(|led| led.elapsed() < LEADER_PATIENCE)
    }

    /// Counts a start of this host after those that are known here and elsewhere, and returns its number.
    ///
    /// # Errors
    /// The file can't be written: nobody may hear of the start.
    pub fn count(&self, known_elsewhere: u64, boot_id: &str) -> io::Result<u64> {
        let start = self.number().max(known_elsewhere) + 1;
        self.change(|record| {
            record.own = start;
            boot_id.clone_into(&mut record.boot_id);
        })?;
        Ok(start)
    }

    /// Takes a start back that was refused when it was told, so that it is refused again.
    ///
    /// # Errors
    /// The file can't be written.
    pub fn take_back(&self, start: u64) -> io::Result<()> {
        self.renumber(start.saturating_sub(1))
    }

    /// Gives the present start another number.
    pub(super) fn renumber(&self, start: u64) -> io::Result<()> {
        self.change(|record| record.own = start)
    }

    /// The pool has counted the present start: from now on this folder's own word counts again.
    ///
    /// # Errors
    /// The file can't be written.
    pub fn confirm(&self) -> io::Result<()> {
        if self.own() == Own::Anew { self.change(|record| record.is_anew = false) } else { Ok(()) }
    }

    /// Another host says that it starts. Returns its newest start that was known before. `in_state`: the start and the attempt that the
    /// pool's state knows.
    ///
    /// # Errors
    /// The file can't be written: nothing may be answered.
    pub fn hear(&self, host: HostId, start: u64, attempt: u64, in_state: (u64, u64)) -> io::Result<u64> {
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

    /// Takes over what the pool's state says of the other members.
    ///
    /// # Errors
    /// The file can't be written.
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
        // Replaced as a whole, so it is sound even after a panic elsewhere.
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
        assert_eq!(open(dir.path()).own(), Own::Counted(1));
    }

    #[test]
    fn a_recovered_folder_goes_on_after_what_the_others_know() {
        let dir = tempfile::tempdir().unwrap();
        open(dir.path()).count(0, "a").unwrap();
        Starts::begin_anew(dir.path()).unwrap();
        assert_eq!(open(dir.path()).own(), Own::Anew);
        assert_eq!(open(dir.path()).count(40, "a").unwrap(), 41);
        assert_eq!(open(dir.path()).own(), Own::Anew, "perhaps nobody was there who knows more");
        open(dir.path()).confirm().unwrap();
        assert_eq!(open(dir.path()).own(), Own::Counted(41));
    }

    #[test]
    fn a_start_that_is_told_twice_is_one_and_two_copies_that_start_at_once_are_two() {
        let dir = tempfile::tempdir().unwrap();
        let starts = open(dir.path());
        assert_eq!(starts.hear(OTHER, 5, 1, (0, 0)).unwrap(), 0);
        assert_eq!(starts.hear(OTHER, 5, 1, (0, 0)).unwrap(), 4, "its answer was lost");
        assert_eq!(open(dir.path()).hear(OTHER, 5, 2, (0, 0)).unwrap(), 5, "another one counts the same");
        assert_eq!(starts.hear(OTHER, 0, 0, (0, 0)).unwrap(), 5, "only asked");
        assert_eq!(starts.hear(OTHER, 3, 3, (0, 0)).unwrap(), 5);
        assert_eq!(starts.hear(OTHER, 0, 0, (9, 4)).unwrap(), 9, "the state knows more");
        assert_eq!(starts.hear(OTHER, 9, 4, (9, 4)).unwrap(), 8, "told once more after it was counted");
        assert_eq!(starts.hear(OTHER, 9, 5, (9, 4)).unwrap(), 9, "a copy of the folder");
    }

    #[test]
    fn a_damaged_file_does_not_keep_a_host_away() {
        let dir = tempfile::tempdir().unwrap();
        open(dir.path()).count(0, "a").unwrap();
        std::fs::write(dir.path().join(FILE), b"starts 1\nown \xff").unwrap();
        assert_eq!(open(dir.path()).own(), Own::Anew);
    }
}
