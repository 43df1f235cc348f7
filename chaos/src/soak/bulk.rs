//! Volumes that fill the disks to 70%, and random overwrites that keep the garbage collectors at work.

use super::{Job, usage::disk_bytes};
use crate::model::HEALED_DEADLINE;
use crate::nbd::Export;
use crate::observation::{ModelEvent, Recorder, Seen};
use crate::stamps::{BLOCK_BYTES, content};
use anyhow::Result;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tests::{Pool, nbd::socket_of, wait::wait_for};

const FILL_PERCENT: u64 = 70;
/// With three replicas, the only host of the third zone would get every volume.
const REPLICAS: u32 = 2;
const CHUNK_BYTES: usize = 256 << 10;
const CHUNKS: usize = 384;
const WRITES_PER_STEP: usize = 96;

pub struct Bulk<'a> {
    pool: &'a Pool,
    recorder: &'a Recorder,
    random: StdRng,
    /// By volume and chunk, the stamps of the last acknowledged write and of the unanswered ones since.
    stamps: Vec<Vec<Vec<u64>>>,
    job: Job,
}

fn name(volume: usize) -> String {
    format!("bulk{volume}")
}

impl<'a> Bulk<'a> {
    pub fn fill(pool: &'a Pool, recorder: &'a Recorder, seed: u64) -> Result<Self> {
        let volume_bytes = (CHUNKS * CHUNK_BYTES) as u64;
        let [used, capacity] = disk_bytes(pool)?;
        let missing = (capacity * FILL_PERCENT / 100).saturating_sub(used);
        let count = usize::try_from(missing / volume_bytes / u64::from(REPLICAS))?;
        let (random, stamps) = (StdRng::seed_from_u64(seed), vec![vec![vec![0]; CHUNKS]; count]);
        let mut bulk = Self { pool, recorder, random, stamps, job: Job::new("overwriting") };
        for volume in 0..count {
            pool.create_volume(&name(volume), &volume_bytes.to_string(), REPLICAS)?;
            bulk.each_chunk(volume, Self::write)?;
        }
        Ok(bulk)
    }

    /// Checks and overwrites random chunks of a random volume.
    pub fn step(&mut self) {
        let volume = self.random.random_range(0..self.stamps.len());
        let result = self.with_export(volume, |bulk, export| {
            (0..WRITES_PER_STEP).try_for_each(|_| {
                let chunk = bulk.random.random_range(0..CHUNKS);
                bulk.check(export, volume, chunk)?;
                bulk.write(export, volume, chunk)
            })
        });
        self.job.record(self.recorder, result);
    }

    /// Checks every byte.
    pub fn verify(&mut self) -> Result<()> {
        for volume in 0..self.stamps.len() {
            self.each_chunk(volume, Self::check)?;
            self.recorder.add(Seen::Model { event: ModelEvent::Reached { volume: name(volume) } });
        }
        Ok(())
    }

    fn each_chunk(
        &mut self,
        volume: usize,
        action: fn(&mut Self, &mut Export, usize, usize) -> Result<()>,
    ) -> Result<()> {
        wait_for(HEALED_DEADLINE, &format!("a pass over {}", name(volume)), || {
            self.with_export(volume, |bulk, export| {
                (0..CHUNKS).try_for_each(|chunk| action(bulk, export, volume, chunk))
            })?;
            Ok(true)
        })
    }

    fn with_export(
        &mut self,
        volume: usize,
        work: impl FnOnce(&mut Self, &mut Export) -> Result<()>,
    ) -> Result<()> {
        let (pool, name) = (self.pool, name(volume));
        // After this, no unanswered write of an earlier export can arrive.
        let stop = || pool.run(&format!("volume nbd {name} --stop")).map(drop);
        stop()?;
        let host = pool.host(self.random.random_range(0..pool.hosts().len())).name();
        let result = pool
            .serve_nbd(&name, host)
            .and_then(|uri| work(self, &mut Export::open(socket_of(&uri)?, &name)?));
        result.and(wait_for(HEALED_DEADLINE, "the export stops", || stop().map(|()| true)))
    }

    fn write(&mut self, export: &mut Export, volume: usize, chunk: usize) -> Result<()> {
        let (stamp, possible) = (self.random.random(), &mut self.stamps[volume][chunk]);
        possible.push(stamp);
        export.write((chunk * CHUNK_BYTES) as u64, &content(stamp).repeat(CHUNK_BYTES / BLOCK_BYTES))?;
        *possible = vec![stamp];
        Ok(())
    }

    fn check(&mut self, export: &mut Export, volume: usize, chunk: usize) -> Result<()> {
        let mut data = vec![0; CHUNK_BYTES];
        export.read((chunk * CHUNK_BYTES) as u64, &mut data)?;
        let possible = Vec::from_iter(self.stamps[volume][chunk].iter().copied().map(content));
        if !data.chunks(BLOCK_BYTES).all(|block| possible.iter().any(|it| it == block)) {
            let text = format!("chunk {chunk} of {} lacks its last acknowledged write", name(volume));
            self.recorder.add(Seen::Model { event: ModelEvent::Unreachable { text } });
        }
        Ok(())
    }
}
