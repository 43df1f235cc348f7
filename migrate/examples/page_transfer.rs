//! Measures the page transfer between two real guest memories, without vCPUs and therefore without KVM.
//!
//! Arguments: connections, MiB of random content, and one or more memory sizes in GiB. The first size is the reference.
//! Both ends run in this process and use loopback. The pause covers the last pages and their verification.

#![expect(clippy::print_stdout, reason = "the figures are the output")]

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use guest_memory::{Memory, MemoryError, MemoryPrefaulter};
use migrate::{
    Identity, PAGE_BYTES, PageBitmap, PauseMode, PausedVm, Rehash, SourceConfig, SourcePhase, SourceTask,
    SourceVm, TargetConfig, TargetTask, TargetVm, TrackedSince, VmError,
};
use std::{
    collections::BTreeMap,
    fs,
    net::Ipv4Addr,
    ops::Range,
    path::PathBuf,
    sync::{Arc, Mutex},
};
use types::{ByteCount, MigrationId, PageIndex, VmId};

const RUNS: usize = 7;

/// Number of scattered pages that the guest writes just before the pause.
const LAST_PAGES: u64 = 64;

/// The content begins after a hole, as on a PC.
const FIRST_PAGE: u64 = 256;

struct IdleGuest {
    memory: Memory,
    content_pages: u64,
    /// One bit for each page, as KVM returns it.
    dirty: Mutex<Vec<u64>>,
}

impl IdleGuest {
    fn new(gib: u64, content_mib: u64) -> Result<Self> {
        let (memory, content_pages) =
            (Memory::new(ByteCount(gib << 30))?, (content_mib << 20) / PAGE_BYTES as u64);
        let (mut random, mut content) = (blake3::Hasher::new().finalize_xof(), [0; PAGE_BYTES]);
        for page in [0].into_iter().chain(FIRST_PAGE..FIRST_PAGE + content_pages) {
            random.fill(&mut content);
            memory.write_pages(PageIndex(page), &content)?;
        }
        let dirty = Mutex::new(vec![u64::MAX; memory.page_count() as usize / 64]);
        Ok(Self { memory, content_pages, dirty })
    }
}

fn failed(error: MemoryError) -> VmError {
    VmError::new("access its memory", error)
}

impl SourceVm for IdleGuest {
    fn page_count(&self) -> u64 {
        self.memory.page_count()
    }
    fn resident(&self, range: Range<PageIndex>) -> Result<Vec<Range<PageIndex>>, VmError> {
        self.memory.resident(range).map_err(failed)
    }
    fn first_resident(&self, range: Range<PageIndex>) -> Result<Option<PageIndex>, VmError> {
        self.memory.first_resident(range).map_err(failed)
    }
    fn read_pages(&self, first: PageIndex, out: &mut [u8]) -> Result<(), VmError> {
        self.memory.read_pages(first, out).map_err(failed)
    }
    fn start_dirty_tracking(&self) -> Result<TrackedSince, VmError> {
        Ok(TrackedSince::Now)
    }
    fn fetch_dirty(&self, into: &mut PageBitmap) -> Result<(), VmError> {
        into.merge(0, &self.dirty.lock().expect("no thread panics"));
        Ok(())
    }
    fn clear_dirty(&self, first_word: usize, words: &[u64]) -> Result<(), VmError> {
        let mut dirty = self.dirty.lock().expect("no thread panics");
        dirty[first_word..].iter_mut().zip(words).for_each(|(dirty, word)| *dirty &= !word);
        Ok(())
    }
    fn stop_dirty_tracking(&self) -> Result<(), VmError> {
        Ok(())
    }
    fn throttle(&self, _: &[u8]) -> Result<(), VmError> {
        Ok(())
    }
    async fn pause_and_drain(&self, _: PauseMode) -> Result<PausedVm, VmError> {
        for page in (0..LAST_PAGES).map(|index| index * self.content_pages / LAST_PAGES) {
            self.memory.write_pages(PageIndex(page), &page.to_le_bytes()).map_err(failed)?;
            self.dirty.lock().expect("no thread panics")[page as usize / 64] |= 1 << (page % 64);
        }
        Ok(PausedVm::default())
    }
    fn save_state(&self) -> Result<Vec<u8>, VmError> {
        Ok(vec![1])
    }
    fn resume(&self) -> Result<(), VmError> {
        Ok(())
    }
}

struct EmptyGuest {
    memory: Arc<Memory>,
    prefaulter: Option<MemoryPrefaulter>,
}

impl TargetVm for EmptyGuest {
    fn page_count(&self) -> u64 {
        self.memory.page_count()
    }
    fn prefault(&self, pages: Range<PageIndex>) {
        if let Some(prefaulter) = &self.prefaulter {
            prefaulter.prefault(pages);
        }
    }
    fn write_pages(&self, first: PageIndex, data: &[u8]) -> Result<(), VmError> {
        self.memory.fill_pages(first, data).map_err(failed)
    }
    fn write_pieces(&self, first: PageIndex, pieces: &[Bytes]) -> Result<(), VmError> {
        self.memory.fill_pages_vectored(first, pieces).map_err(failed)
    }
    fn zero_pages(&self, range: Range<PageIndex>) -> Result<(), VmError> {
        self.memory.zero_pages(range).map_err(failed)
    }
    fn read_pages(&self, first: PageIndex, out: &mut [u8]) -> Result<(), VmError> {
        self.memory.read_pages(first, out).map_err(failed)
    }
    fn load_state(&self, _: &[u8]) -> Result<(), VmError> {
        Ok(())
    }
}

/// Returns the name and the CPU time in milliseconds of each thread.
fn threads() -> Result<BTreeMap<PathBuf, (String, f64)>> {
    let read = |task: fs::DirEntry| {
        let [name, times] = ["comm", "schedstat"].map(|file| fs::read_to_string(task.path().join(file)).ok());
        Some((task.path(), (name?.trim().to_owned(), times?.split(' ').next()?.parse::<f64>().ok()? / 1e6)))
    };
    Ok(fs::read_dir("/proc/self/task")?.flatten().filter_map(read).collect())
}

/// Migrates the guest up to the end of its pause, and returns named times in milliseconds.
async fn measure(guest: Arc<IdleGuest>, connections: u8) -> Result<BTreeMap<String, f64>> {
    let memory = Arc::new(Memory::new(guest.memory.size())?);
    let empty = Arc::new(EmptyGuest { prefaulter: MemoryPrefaulter::of(memory.clone()), memory });
    let (identity, before) = (Identity::generate()?, threads()?);
    let config = TargetConfig {
        migration: MigrationId(1),
        vm: VmId(1),
        listen_ip: Ipv4Addr::LOCALHOST.into(),
        paths: Vec::new(),
        listen_ports: None,
        source_fingerprint: identity.fingerprint(),
        rehash: Rehash::Incremental,
        kept: None,
    };
    let target = TargetTask::listen(Identity::generate()?, config, empty.clone())?;
    let config = SourceConfig::new(MigrationId(1), VmId(1), target.address(), target.fingerprint());
    let source = SourceTask::spawn(identity, config.with_connections(connections), guest)?;
    let has_ended = |phase: &SourcePhase| matches!(phase, SourcePhase::Paused { .. }) || phase.is_final();
    let end = source.progress().wait_for(|it| has_ended(&it.phase)).await?.clone();
    ensure!(!end.phase.is_final(), "the migration failed: {:?}", end.phase);
    let times = [
        ("time", end.stats.total),
        ("pause", end.stats.downtime.total()),
        ("CPU, source", end.stats.source_cpu),
    ];
    let mut times = BTreeMap::from(times.map(|(name, time)| (name.to_owned(), time.as_secs_f64() * 1e3)));
    let mut target_cpu = -times["CPU, source"];
    for (_, (name, ms)) in threads()?.into_iter().filter(|(thread, _)| !before.contains_key(thread)) {
        let busiest = times.entry(format!("busiest {name}")).or_default();
        *busiest = busiest.max(ms);
        target_cpu += ms;
    }
    times.insert("CPU, target".to_owned(), target_cpu);
    source.cancel().await?;
    empty.memory.file().set_len(0)?;
    Ok(times)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let numbers: Vec<u64> = std::env::args().skip(1).map(|text| text.parse()).collect::<Result<_, _>>()?;
    let [connections @ 1..=4, content_mib, sizes @ ..] = &numbers[..] else {
        bail!("expected 1 to 4 connections, the content in MiB, and memory sizes in GiB");
    };
    let mut reference = BTreeMap::new();
    for gib in sizes {
        let guest = Arc::new(IdleGuest::new(*gib, *content_mib)?);
        let mut series: BTreeMap<String, Vec<f64>> = BTreeMap::new();
        for _ in 0..RUNS {
            for (name, ms) in measure(guest.clone(), *connections as u8).await? {
                series.entry(name).or_default().push(ms);
            }
        }
        println!("{gib} GiB, medians of {RUNS} runs");
        for (name, mut values) in series {
            values.sort_by(f64::total_cmp);
            let median = values[values.len() / 2];
            let ratio = median / *reference.entry(name.clone()).or_insert(median);
            println!("  {name:<24} {median:9.1} ms {ratio:7.2} ×");
        }
    }
    Ok(())
}
