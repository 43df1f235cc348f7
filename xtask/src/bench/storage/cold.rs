//! The cost of a write beside 6.7 TB of cold data, which is emulated by empty segments that the checkpoint counts as live.

use super::servers::cpu_of;
use super::{Options, aged, fio};
use crate::bench::report::quantile;
use ::tests::Pool;
use ::tests::wait::{PATIENCE, wait_for};
use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use std::fs;

const SEGMENTS: u64 = 100_000;
const SEGMENT_BLOCKS: u64 = 16_384;
const VOLUME_MIB: u64 = 128;

/// The start of a checkpoint: the end of the log, and the next segment.
type Head = ((Option<u64>, u64, u64, [u8; 32]), u64);

fn edit_checkpoint(pool: &Pool, edit: impl FnOnce(&[u8]) -> Result<Vec<u8>>) -> Result<()> {
    let daemon = pool.host(0).daemon().context("the daemon has ended")?;
    daemon.signal(Signal::SIGTERM)?;
    daemon.wait_gone(PATIENCE)?;
    let path = pool.host(0).data_dir().join("store/checkpoints/checkpoint");
    let old = fs::read(&path)?;
    let body = edit(&old[36..])?;
    fs::write(path, [&old[..4], blake3::hash(&body).as_bytes(), &body].concat())?;
    pool.host(0).restart_daemon()?;
    wait_for(PATIENCE, "the daemon answers", || Ok(pool.json(&["host", "list"]).is_ok()))
}

fn prepare(pool: &Pool, segments: u64) -> Result<fio::Target> {
    let cold = 1000..1000 + segments;
    edit_checkpoint(pool, |body| {
        let ((end, _), rest) = postcard::take_from_bytes::<Head>(body)?;
        Ok([&postcard::to_vec(&(end, cold.end))?, rest].concat())
    })?;
    // A snapshot moves the end of the log past the cold segments, and adds no live block.
    pool.create_volume("empty", "1MiB", 1)?;
    pool.json(&["volume", "snapshot", "empty", "first"])?;
    edit_checkpoint(pool, |body| {
        ensure!(body.ends_with(&[0]), "the checkpoint does not end with an empty list of live segments");
        for segment in cold.clone() {
            fs::File::create(pool.host(0).data_dir().join(format!("store/segments/{segment:016x}.seg")))?;
        }
        let live: Vec<_> = cold.map(|segment| (segment, SEGMENT_BLOCKS)).collect();
        Ok([&body[..body.len() - 1], &postcard::to_vec(&live)?].concat())
    })?;
    let target = aged::export(pool, VOLUME_MIB)?;
    fio::fill(&target, VOLUME_MIB << 20)?;
    Ok(target)
}

/// Returns the daemon's CPU time for a write beside cold data, as a multiple of that on an empty disk.
pub(super) fn cost(start: &dyn Fn(usize) -> Result<Pool>, options: &Options) -> Result<f64> {
    let (empty, full) = (start(1)?, start(1)?);
    let targets = (prepare(&empty, 0)?, prepare(&full, SEGMENTS)?);
    let cpu_us = |pool: &Pool, target| {
        let daemon = pool.host(0).daemon().context("the daemon has ended")?.pid;
        let before = cpu_of(daemon)?;
        let requests = fio::trickle(target, VOLUME_MIB << 20, options.seconds)?.requests;
        anyhow::Ok((cpu_of(daemon)? - before).as_secs_f64() * 1e6 / requests)
    };
    let ratio = |_| {
        let (without, with) = (cpu_us(&empty, &targets.0)?, cpu_us(&full, &targets.1)?);
        println!("  {with:.0} µs; {without:.0} µs on an empty disk");
        Ok(with / without)
    };
    Ok(quantile((0..options.pairs).map(ratio).collect::<Result<_>>()?, 0.5))
}
