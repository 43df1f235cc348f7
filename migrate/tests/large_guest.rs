//! Measures the heap that both ends need for a large, idle guest. It is the only test of its process.

use migrate::{
    Identity, PAGE_BYTES, PageBitmap, PauseMode, PausedVm, Rehash, SourceConfig, SourcePhase, SourceTask,
    SourceVm, TargetConfig, TargetTask, TargetVm, TrackedSince, VmError,
};
use std::{net::Ipv4Addr, ops::Range, sync::Arc};
use types::{MigrationId, PageIndex, VmId};

/// A guest that has touched none of its pages.
struct Untouched {
    page_count: u64,
}

impl SourceVm for Untouched {
    fn page_count(&self) -> u64 {
        self.page_count
    }
    fn resident(&self, _: Range<PageIndex>) -> Result<Vec<Range<PageIndex>>, VmError> {
        Ok(Vec::new())
    }
    fn read_pages(&self, _: PageIndex, _: &mut [u8]) -> Result<(), VmError> {
        unreachable!("no page is resident")
    }
    fn start_dirty_tracking(&self) -> Result<TrackedSince, VmError> {
        Ok(TrackedSince::Now)
    }
    fn fetch_dirty(&self, _: &mut PageBitmap) -> Result<(), VmError> {
        Ok(())
    }
    fn clear_dirty(&self, _: usize, _: &[u64]) -> Result<(), VmError> {
        Ok(())
    }
    fn stop_dirty_tracking(&self) -> Result<(), VmError> {
        Ok(())
    }
    fn throttle(&self, _: &[u8]) -> Result<(), VmError> {
        Ok(())
    }
    async fn pause_and_drain(&self, _: PauseMode) -> Result<PausedVm, VmError> {
        Ok(PausedVm::default())
    }
    fn save_state(&self) -> Result<Vec<u8>, VmError> {
        Ok(vec![1])
    }
    fn resume(&self) -> Result<(), VmError> {
        Ok(())
    }
}

impl TargetVm for Untouched {
    fn page_count(&self) -> u64 {
        self.page_count
    }
    fn write_pages(&self, _: PageIndex, _: &[u8]) -> Result<(), VmError> {
        unreachable!("no page has content")
    }
    fn zero_pages(&self, _: Range<PageIndex>) -> Result<(), VmError> {
        unreachable!("no page was written")
    }
    fn read_pages(&self, _: PageIndex, _: &mut [u8]) -> Result<(), VmError> {
        unreachable!("no page was written")
    }
    fn load_state(&self, _: &[u8]) -> Result<(), VmError> {
        Ok(())
    }
}

fn peak_resident_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1).unwrap().parse().unwrap()
}

#[tokio::test]
async fn the_tables_of_both_ends_take_less_than_half_a_mib_per_gib() {
    let gib: u64 = std::env::var("GUEST_GIB").map_or(128, |text| text.parse().unwrap());
    let vm = Arc::new(Untouched { page_count: (gib << 30) / PAGE_BYTES as u64 });
    let (identity, before) = (Identity::generate().unwrap(), peak_resident_kib());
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
    let target = TargetTask::listen(Identity::generate().unwrap(), config, vm.clone()).unwrap();
    let config = SourceConfig::new(MigrationId(1), VmId(1), target.address(), target.fingerprint());
    let mut progress = SourceTask::spawn(identity, config, vm).unwrap().progress();
    let end = progress
        .wait_for(|it| matches!(it.phase, SourcePhase::Paused { .. }) || it.phase.is_final())
        .await
        .unwrap()
        .clone();
    assert!(!end.phase.is_final(), "{:?}", end.phase);
    let kib_per_gib = (peak_resident_kib() - before) / gib;
    eprintln!("{gib} GiB: {kib_per_gib} KiB per GiB, {:?} in the pause", end.stats.downtime.total());
    assert!(kib_per_gib < 512);
}
