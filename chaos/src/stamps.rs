//! NBD clients that write unique stamps to the blocks of an exported volume and read them back.
//!
//! ```text
//!  mover: serves the volume by NBD, now and then at another host
//!  two clients ──write(block, stamp, durable) / read(block)──▶ NBD server ──▶ replicas
//!      └── every call with its times and its answer ──▶ checkers::blocks
//! ```
//! Each stamp is written only once, so a stamp that is read identifies its write. An unanswered write may have taken
//! effect, may do so later, or never.

use anyhow::{Result, ensure};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tests::Pool;
use tests::nbd::socket_of;
use tests::wait::wait_until;

use crate::nbd::Export;
use crate::observation::{BlockCall, Recorder, Seen};
use crate::pace;

/// Name of the volume reserved for the clients that write stamped blocks.
pub const VOLUME: &str = "chaos-stamped";
/// Number of volume blocks that the clients use; few, so that their reads and writes contend.
const BLOCKS: u64 = 6;
pub(crate) const BLOCK_BYTES: usize = 4096;
/// Number of concurrent clients.
pub const CLIENTS: u64 = 2;
/// Pause between two calls of a client.
const CALL_EVERY: Duration = Duration::from_millis(120);
/// Interval at which the workload decides at random whether to move the volume's NBD export to another host.
const MOVE_EVERY: Duration = Duration::from_secs(4);
/// Deadline for exporting the volume once the pool has healed.
const SERVED_DEADLINE: Duration = Duration::from_secs(60);

/// The socket of the volume's current NBD export, if any.
type Served = Mutex<Option<PathBuf>>;

/// The NBD clients of a chaos run, which write uniquely identifiable values (stamps) to an exported volume.
#[derive(Debug)]
pub struct Stamps<'a> {
    pool: &'a Pool,
    recorder: &'a Recorder,
    stop: &'a AtomicBool,
    seed: u64,
    served: Served,
}

impl<'a> Stamps<'a> {
    /// Creates the workload whose clients write and read stamped blocks until `stop` is set.
    #[must_use]
    pub fn new(pool: &'a Pool, recorder: &'a Recorder, stop: &'a AtomicBool, seed: u64) -> Self {
        Self { pool, recorder, stop, seed, served: Served::default() }
    }

    /// Creates the volume and exports it over NBD, occasionally switching to another host.
    pub fn serve(&self) {
        let mut random = StdRng::seed_from_u64(self.seed ^ 0x57A1);
        pace::every(MOVE_EVERY, self.stop, || {
            let host = self.pool.host(random.random_range(0..self.pool.hosts().len())).name();
            let moves = random.random_bool(0.4);
            if !moves && self.served.lock().is_ok_and(|served| served.is_some()) {
                return;
            }
            let socket = serve(self.pool, host).ok();
            if let Ok(mut served) = self.served.lock() {
                *served = socket;
            }
        });
    }

    /// Runs one client, which writes and reads blocks and records the responses.
    pub fn call(&self, client: u64) {
        let mut random = StdRng::seed_from_u64(self.seed ^ (0xB10C + client));
        let mut export: Option<(PathBuf, Export)> = None;
        let mut next = 0;
        pace::every(CALL_EVERY, self.stop, || {
            let Some(socket) = self.served.lock().ok().and_then(|served| served.clone()) else { return };
            if export.as_ref().is_none_or(|(open, _)| *open != socket) {
                export = Export::open(&socket, VOLUME).ok().map(|export| (socket.clone(), export));
            }
            let Some((_, open)) = &mut export else { return };
            let block = random.random_range(0..BLOCKS);
            let is_well = if random.random_bool(0.5) {
                next += 1;
                // Stamp the block with a unique, non-zero value made of the client id and a counter; 0 marks a block
                // that was never written.
                write(self.recorder, open, client, block, (client + 1) << 32 | next)
            } else {
                read(self.recorder, open, client, block)
            };
            if !is_well {
                export = None;
            }
        });
    }
}

/// Writes a stamp, records the call, and returns whether it was acknowledged.
pub(crate) fn write(recorder: &Recorder, export: &mut Export, client: u64, block: u64, stamp: u64) -> bool {
    let from_ms = recorder.now_ms();
    let is_done = export.write(block * BLOCK_BYTES as u64, &content(stamp)).is_ok();
    let call = if is_done { BlockCall::Wrote { stamp } } else { BlockCall::MayHaveWritten { stamp } };
    record(recorder, client, block, from_ms, call);
    is_done
}

fn read(recorder: &Recorder, export: &mut Export, client: u64, block: u64) -> bool {
    let (from_ms, mut data) = (recorder.now_ms(), vec![0; BLOCK_BYTES]);
    if export.read(block * BLOCK_BYTES as u64, &mut data).is_err() {
        return false;
    }
    record(recorder, client, block, from_ms, seen_in(&data));
    true
}

fn record(recorder: &Recorder, client: u64, block: u64, from_ms: u64, call: BlockCall) {
    recorder.add(Seen::Block { volume: VOLUME.to_owned(), block, client, from_ms, call });
}

/// Creates the volume if necessary, moves its NBD export to `host`, and returns the path of the NBD socket.
fn serve(pool: &Pool, host: &str) -> Result<PathBuf> {
    let replicas = pool.hosts().len().min(3).to_string();
    // Ignore errors: the volume may already exist or be impossible to create now, and there may be no export to
    // stop.
    pool.poolctl(&["volume", "create", VOLUME, "--size", "1MiB", "--replicas", &replicas]).ok();
    pool.poolctl(&["volume", "nbd", VOLUME, "--stop"]).ok();
    let uri = pool.serve_nbd(VOLUME, host)?;
    socket_of(&uri).map(ToOwned::to_owned)
}

/// Moves the export to `host`, and connects to it.
pub(crate) fn open_at(pool: &Pool, host: &str) -> Result<Export> {
    Export::open(&serve(pool, host)?, VOLUME)
}

/// Reads every block from every replica after the pool has healed, then stops the export.
///
/// # Errors
/// Fails if the volume can't be served or read, which means that acknowledged writes are unavailable.
pub fn read_back(pool: &Pool, recorder: &Recorder) -> Result<()> {
    if !pool.items(&["volume", "list"])?.iter().any(|volume| volume["name"] == VOLUME) {
        return Ok(());
    }
    let hosts = wait_until(SERVED_DEADLINE, "the stamped volume is healthy", || {
        let volume = pool.json(&["volume", "show", VOLUME])?;
        ensure!(volume["health"] == "healthy", "{volume}");
        pool.replica_hosts(VOLUME).map(Some)
    })?;
    // An export reads from its local replica. The first one is read twice, because an unanswered write on the others
    // would otherwise pass for one that took effect late.
    for host in hosts.iter().chain(hosts.first()).map(|host| host.name()) {
        wait_until(SERVED_DEADLINE, &format!("the stamped volume is read at {host}"), || {
            let mut export = open_at(pool, host)?;
            for block in 0..BLOCKS {
                ensure!(read(recorder, &mut export, u64::MAX, block), "block {block} is not read");
            }
            Ok(Some(()))
        })?;
    }
    pool.json(&["volume", "nbd", VOLUME, "--stop"]).map(drop)
}

/// Returns the content of a block written with the given stamp. All its words differ, so that a torn block is detected.
pub(crate) fn content(stamp: u64) -> Vec<u8> {
    let words = 0..(BLOCK_BYTES / size_of::<u64>()) as u64;
    words.flat_map(|word| if stamp == 0 { 0 } else { stamp.wrapping_add(word << 48) }.to_le_bytes()).collect()
}

/// Identifies the write whose stamp a block's data carries, or reports a torn read if the data matches no write.
fn seen_in(data: &[u8]) -> BlockCall {
    let stamp = data.first_chunk().map_or(0, |first| u64::from_le_bytes(*first));
    if content(stamp) == data { BlockCall::Read { stamp } } else { BlockCall::ReadTorn }
}

#[cfg(test)]
mod unit_tests {
    use super::*;

    #[test]
    fn a_block_shows_its_stamp_and_whether_it_is_whole() {
        for stamp in [0, 1, (2 << 32) | 77] {
            assert_eq!(seen_in(&content(stamp)), BlockCall::Read { stamp });
        }
        let mut torn = content(5);
        torn[2048..].copy_from_slice(&content(6)[2048..]);
        assert_eq!(seen_in(&torn), BlockCall::ReadTorn);
        torn[2048..].fill(0);
        assert_eq!(seen_in(&torn), BlockCall::ReadTorn);
    }
}
