//! Baseline for an encrypted migration: the guest's random bytes are encrypted, sent through a socket, and decrypted
//! into newly allocated memory. No page is tracked, compared or sent twice. This is a reference, not a lower bound: a
//! program that starved the guest could be faster.
//!
//! The baseline runs in place of a migration, next to a freshly booted guest. That guest occupies one CPU and has
//! already taken the free memory that was cheapest to allocate.

use super::PAGE_BYTES;
use crate::bench::memory::FreeMemory;
use ::tests::{Pool, links};
use anyhow::{Context as _, Result, anyhow, ensure};
use memmap2::{Advice, MmapMut};
use nix::time::{ClockId, clock_gettime};
use ring::aead::{AES_128_GCM, Aad, LessSafeKey, MAX_TAG_LEN, NONCE_LEN, Nonce, Tag, UnboundKey};
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

/// Bytes encrypted at a time; small enough to stay in the CPU cache until they are sent.
const PIECE_BYTES: usize = 256 << 10;

/// Number of connections of the baseline transfer, each with a thread at both ends. A live migration uses the same
/// number on a two-CPU host.
const LANES: usize = 2;

/// Wall-clock and CPU time of the baseline transfer against which the benchmark compares live migration.
#[derive(Debug, Clone, Copy)]
pub struct BaselineCost {
    pub total_ms: f64,
    /// CPU seconds used by sender and receiver together.
    pub cpu_s: f64,
}

/// Transfers `content` into small pages and again into huge pages, and returns the lower cost; which is faster depends
/// on the machine. `written_bytes` is additional guest memory that needs almost no bandwidth but must be allocated on
/// the target.
pub fn measure(
    pool: &Pool,
    content: &[u8],
    written_bytes: usize,
    memory: FreeMemory,
) -> Result<BaselineCost> {
    let bytes = content.len() + written_bytes;
    let (source, address) = (pool.namespaces(0)?.0, pool.host(1).address().ip());
    let listener = links::within(&pool.namespaces(1)?.0, || Ok(TcpListener::bind((address, 0))?))?;
    // Keep both target buffers mapped until the end; otherwise the second would reuse memory that the first has faulted
    // in.
    let mut targets = [MmapMut::map_anon(bytes)?, MmapMut::map_anon(bytes)?];
    let mut least = BaselineCost { total_ms: f64::MAX, cpu_s: f64::MAX };
    memory.prepare(2 * bytes)?;
    for (target, advice) in targets.iter_mut().zip([Advice::NoHugePage, Advice::HugePage]) {
        // Ignore the error: a kernel without huge pages uses small pages.
        let _ = target.advise(advice);
        let took = links::within(&source, || transfer(&listener, content, target))?;
        ensure!(target.starts_with(content), "the target's content differs from the source");
        println!("baseline, {advice:?}: {:.0} ms, CPU {:.2} s", took.total_ms, took.cpu_s);
        least =
            BaselineCost { total_ms: least.total_ms.min(took.total_ms), cpu_s: least.cpu_s.min(took.cpu_s) };
    }
    Ok(least)
}

fn transfer(listener: &TcpListener, content: &[u8], target: &mut [u8]) -> Result<BaselineCost> {
    let (for_content, written) = target.split_at_mut(content.len());
    let share = |bytes: usize| bytes.div_ceil(LANES).next_multiple_of(PAGE_BYTES as usize).max(1);
    let mut written = written.chunks_mut(share(written.len()));
    let shares = content.chunks(share(content.len())).zip(for_content.chunks_mut(share(content.len())));
    let begun = Instant::now();
    let cpu = thread::scope(|scope| {
        let mut ends = Vec::new();
        for (content, target) in shares {
            let out = TcpStream::connect(listener.local_addr()?)?;
            let (into, written) = (listener.accept()?.0, written.next().unwrap_or_default());
            ends.push(scope.spawn(|| cpu_of(|| send(content, out))));
            ends.push(scope.spawn(|| cpu_of(|| receive(into, target).map(|()| touch(written)))));
        }
        let spent = ends
            .into_iter()
            .map(|end| end.join().unwrap_or_else(|_| Err(anyhow!("a transfer thread panicked"))));
        spent.sum::<Result<Duration>>()
    })?;
    Ok(BaselineCost { total_ms: begun.elapsed().as_secs_f64() * 1e3, cpu_s: cpu.as_secs_f64() })
}

fn touch(memory: &mut [u8]) {
    memory.chunks_mut(PAGE_BYTES as usize).for_each(|page| page[0] = 1);
}

/// Runs `work` and returns the CPU time that the calling thread spent on it.
fn cpu_of(work: impl FnOnce() -> Result<()>) -> Result<Duration> {
    let spent = || clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map(Duration::from);
    let before = spent()?;
    work()?;
    Ok(spent()?.saturating_sub(before))
}

fn send(content: &[u8], mut out: TcpStream) -> Result<()> {
    let (key, mut sealed) = (key()?, Vec::with_capacity(PIECE_BYTES + MAX_TAG_LEN));
    for piece in content.chunks(PIECE_BYTES) {
        sealed.clear();
        sealed.extend_from_slice(piece);
        key.seal_in_place_append_tag(nonce(), Aad::empty(), &mut sealed).ok().context("encrypt")?;
        out.write_all(&sealed)?;
    }
    Ok(())
}

fn receive(mut into: TcpStream, target: &mut [u8]) -> Result<()> {
    let (key, mut tag) = (key()?, [0; MAX_TAG_LEN]);
    for piece in target.chunks_mut(PIECE_BYTES) {
        into.read_exact(piece)?;
        into.read_exact(&mut tag)?;
        key.open_in_place_separate_tag(nonce(), Aad::empty(), Tag::from(tag), piece, 0..)
            .ok()
            .context("decrypt")?;
    }
    Ok(())
}

fn key() -> Result<LessSafeKey> {
    UnboundKey::new(&AES_128_GCM, &[7; 16]).map(LessSafeKey::new).ok().context("invalid AES key length")
}

/// Returns a constant nonce, which is acceptable because the data is not secret.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_of_a_content_arrives_whatever_its_length() {
        let content: Vec<u8> = (0..2 * PIECE_BYTES + 5).map(|at| (at % 251) as u8).collect();
        let mut target = vec![0; content.len() + PAGE_BYTES as usize + 1];
        transfer(&TcpListener::bind("127.0.0.1:0").unwrap(), &content, &mut target).unwrap();
        let (arrived, written) = target.split_at(content.len());
        assert!(arrived == content);
        assert_eq!(written.iter().filter(|byte| **byte != 0).count(), 2, "one byte per additional page");
    }
}
