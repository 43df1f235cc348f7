//! Measures the minimum work of a sequential write with three replicas on one machine: a checksum per block, encryption
//! and decryption for two remote replicas, and three disk writes. Nothing is copied, sent or indexed.
//!
//! ```sh
//! cargo run --release -p storage --example least_work -- 4          # seconds; 768 MiB in the temporary directory
//! ```
//! `cargo xtask bench storage --only least-work` runs this next to a raw disk benchmark. The result is an upper bound
//! for any block store on that machine.

use anyhow::{Context, Result, anyhow};
use bytes::BytesMut;
use ring::aead::{AES_128_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use std::fs::{File, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread;
use std::time::{Duration, Instant};
use storage::log::block_checksum;
use storage::log::disk::aligned;
use types::limits::BLOCK_BYTES;
use types::{BlockIndex, VolumeId};

/// Size of each write in bytes, and the queue depth.
const WRITE_BYTES: usize = 1 << 20;
const DEPTH: usize = 8;

/// Number of writes after which a replica wraps around to the start of its preallocated file.
const FILE_WRITES: u64 = 256;

/// Whether a replica is on the owner's host or on a remote one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReplicaLocation {
    Local,
    Remote,
}

const REPLICAS: [ReplicaLocation; 3] =
    [ReplicaLocation::Local, ReplicaLocation::Remote, ReplicaLocation::Remote];

fn main() -> Result<()> {
    let seconds = std::env::args().nth(1).context("usage: least_work SECONDS")?;
    let time =
        Duration::from_secs(seconds.parse::<u64>().with_context(|| format!("`{seconds}` is no number"))?);
    let dir = tempfile::tempdir()?;
    let files = [0, 1, 2].map(|index| prepare(&dir.path().join(format!("{index}"))));
    let (begun, mut written) = (Instant::now(), 0_u64);
    thread::scope(|scope| {
        let (mut queues, mut replicas) = (Vec::new(), Vec::new());
        for (place, file) in REPLICAS.into_iter().zip(files) {
            let file = file?;
            let (queue, writes) = sync_channel(DEPTH);
            queues.push(queue);
            replicas.push(scope.spawn(move || replicate(&file, place, &writes)));
        }
        let (key, mut data) = (key()?, buffer());
        while begun.elapsed() < time {
            for (block, content) in (0..).zip(data.chunks_exact(BLOCK_BYTES)) {
                std::hint::black_box(block_checksum(VolumeId(1), BlockIndex(block), content));
            }
            for (place, queue) in REPLICAS.into_iter().zip(&queues) {
                if place == ReplicaLocation::Remote {
                    encrypt(&key, &mut data)?;
                }
                queue.send(()).context("a replica has ended")?;
            }
            written += 1;
        }
        drop(queues);
        let ended = replicas.into_iter().map(|replica| replica.join().expect("a replica does not panic"));
        ended.collect::<Result<()>>()
    })?;
    let mb_per_s = (written * WRITE_BYTES as u64) as f64 / 1e6 / begun.elapsed().as_secs_f64();
    writeln!(std::io::stdout(), "least-work-mb-per-second {mb_per_s:.1}")?;
    Ok(())
}

/// Allocates a write buffer in huge pages, as the block store does.
fn buffer() -> BytesMut {
    let mut buffer = aligned(WRITE_BYTES);
    buffer.resize(WRITE_BYTES, 7);
    buffer
}

/// Creates a file with `O_DIRECT` and preallocates it by writing it once.
fn prepare(path: &Path) -> Result<File> {
    let mut options = OpenOptions::new();
    let file = options.write(true).create_new(true).custom_flags(libc::O_DIRECT).open(path)?;
    let data = buffer();
    (0..FILE_WRITES).try_for_each(|write| file.write_all_at(&data, write * WRITE_BYTES as u64))?;
    file.sync_all()?;
    Ok(file)
}

fn replicate(file: &File, place: ReplicaLocation, writes: &Receiver<()>) -> Result<()> {
    let (key, mut data) = (key()?, buffer());
    for (write, ()) in writes.iter().enumerate() {
        if place == ReplicaLocation::Remote {
            // Simulate the cost of a remote replica's decryption by encrypting, which takes as long.
            encrypt(&key, &mut data)?;
        }
        file.write_all_at(&data, write as u64 % FILE_WRITES * WRITE_BYTES as u64)?;
    }
    Ok(())
}

fn key() -> Result<LessSafeKey> {
    let key = UnboundKey::new(&AES_128_GCM, &[7; 16]).map_err(|_| anyhow!("16 bytes are no key"))?;
    Ok(LessSafeKey::new(key))
}

/// Encrypts `data` in place to measure the cost. The ciphertext is never used, so reusing the nonce is harmless.
fn encrypt(key: &LessSafeKey, data: &mut [u8]) -> Result<()> {
    let nonce = Nonce::assume_unique_for_key([0; NONCE_LEN]);
    let sealed = key.seal_in_place_separate_tag(nonce, Aad::empty(), data);
    sealed.map(drop).map_err(|_| anyhow!("1 MiB can't be encrypted"))
}
