//! Migrations of a model hypervisor that writes its own stream, with a fault at each step.

use crate::harness::{Pair, STATE, source_phase, target_config, target_phase};
use crate::support::ModelGuest;
use migrate::stream::{FinishedStream, StreamLimits, StreamProgress, StreamSource, StreamTarget};
use migrate::{
    AbortCause, Identity, Outcome, Rehash, ResumedParts, SourceConfig, SourceHandle, SourcePhase, SourceTask,
    TargetHandle, TargetPhase, TargetTask, VmError,
};
use std::{
    io::{Read, Write},
    num::NonZeroU64,
    os::unix::net::UnixStream,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    thread::JoinHandle,
    time::Duration,
};
use types::{MemoryPages, MigrationId, VmId};

const PAGES: u64 = 512;
const ROUND_BYTES: usize = 2 << 20;

/// Returns the bytes of a round, in which any change of order shows.
fn content(round: u64) -> Vec<u8> {
    let mut bytes = vec![0; ROUND_BYTES];
    blake3::Hasher::new().update(&round.to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

/// Writes two pre-copy rounds and a final one, or loads them.
#[derive(Default)]
struct Hypervisor {
    /// Name of the step that goes wrong.
    fault: &'static str,
    socket: Mutex<Option<UnixStream>>,
    reader: Mutex<Option<JoinHandle<Vec<u8>>>>,
    rounds: AtomicU64,
    is_paused: AtomicBool,
    interrupted: OnceLock<()>,
}

impl Hypervisor {
    fn step(&self, name: &'static str) -> Result<(), VmError> {
        if self.fault == name { Err(VmError::new(name, "injected")) } else { Ok(()) }
    }

    fn write_round(&self) -> Result<StreamProgress, VmError> {
        let rounds = self.rounds.fetch_add(1, SeqCst) + 1;
        let bytes = &content(rounds)[usize::from(self.fault == "truncate")..];
        let written = self.socket.lock().unwrap().as_mut().unwrap().write_all(bytes);
        written.map_err(|error| VmError::new("write", error))?;
        let has_converged = rounds >= 2;
        self.is_paused.store(has_converged, SeqCst);
        let data_pages = rounds * PAGES;
        Ok(StreamProgress { rounds, data_pages, pages_remaining: PAGES, has_converged, ..Default::default() })
    }
}

impl StreamSource for Hypervisor {
    fn page_count(&self) -> u64 {
        PAGES
    }

    fn memory_pages(&self) -> MemoryPages {
        MemoryPages::Small
    }

    fn layout(&self) -> Result<Vec<u8>, VmError> {
        self.step("describe").map(|()| b"devices".to_vec())
    }

    fn start(&self, _: StreamLimits) -> Result<UnixStream, VmError> {
        self.step("start")?;
        let (ours, theirs) = UnixStream::pair().unwrap();
        *self.socket.lock().unwrap() = Some(ours);
        Ok(theirs)
    }

    fn progress(&self, _: Duration) -> Result<StreamProgress, VmError> {
        self.step("copy")?;
        self.write_round()
    }

    fn set_limits(&self, _: StreamLimits) -> Result<(), VmError> {
        self.step("limit")
    }

    fn finish(&self, _: migrate::PauseMode) -> Result<FinishedStream, VmError> {
        self.step("finish")?;
        self.step("hang").inspect_err(|_| *self.interrupted.wait())?;
        let progress = self.write_round()?;
        self.socket.lock().unwrap().take();
        self.step("drain")?;
        Ok(FinishedStream { progress, last_pages: Duration::from_millis(70), ..Default::default() })
    }

    fn save_state(&self) -> Vec<u8> {
        STATE.to_vec()
    }

    fn interrupt(&self) {
        let _ = self.interrupted.set(());
    }

    fn resume(&self) -> Result<(), VmError> {
        self.step("resume").map(|()| self.is_paused.store(false, SeqCst))
    }
}

impl StreamTarget for Hypervisor {
    fn page_count(&self) -> u64 {
        PAGES
    }

    fn launch(&self, layout: &[u8]) -> Result<UnixStream, VmError> {
        assert_eq!(layout, b"devices");
        self.step("launch")?;
        let (ours, theirs) = UnixStream::pair().unwrap();
        let mut ours = ours.take(if self.fault == "read" { 1000 } else { u64::MAX });
        *self.reader.lock().unwrap() = Some(std::thread::spawn(move || {
            let mut bytes = Vec::new();
            ours.read_to_end(&mut bytes).unwrap();
            bytes
        }));
        Ok(theirs)
    }

    fn wait_loaded(&self) -> Result<(), VmError> {
        let bytes = self.reader.lock().unwrap().take().unwrap().join().unwrap();
        if bytes != [1, 2, 3].map(content).concat() {
            return Err(VmError::new(self.fault, "the stream is incomplete"));
        }
        self.step("load")
    }

    fn load_state(&self, state: &[u8]) -> Result<(), VmError> {
        assert_eq!(state, STATE);
        self.step("restore")
    }
}

fn migrate(
    fault: &'static str,
    bytes_per_s: u64,
    connections: u8,
) -> (Arc<Hypervisor>, SourceHandle, TargetHandle) {
    let [source, target] = [(); 2].map(|()| Arc::new(Hypervisor { fault, ..Hypervisor::default() }));
    let [ours, theirs] = [(); 2].map(|()| Identity::generate().unwrap());
    let incoming =
        TargetTask::listen_shared(theirs, target_config(&ours), Arc::new(ModelGuest::new(1)), target)
            .unwrap();
    let mut config = SourceConfig::new(MigrationId(5), VmId(4), incoming.address(), incoming.fingerprint());
    config.bandwidth_bytes_per_s = NonZeroU64::new(bytes_per_s);
    // No round meets this limit, so the hypervisor decides when to pause.
    config.downtime_limit = Duration::from_nanos(1);
    (
        source.clone(),
        SourceTask::spawn_shared(ours, config.with_connections(connections), None::<Arc<ModelGuest>>, source)
            .unwrap(),
        incoming,
    )
}

async fn propose(outgoing: &SourceHandle) {
    source_phase(outgoing, |phase| matches!(phase, SourcePhase::Paused { .. })).await;
    outgoing.commit_proposed().await.unwrap();
}

async fn abort_cause(outgoing: &SourceHandle) -> AbortCause {
    match source_phase(outgoing, SourcePhase::is_final).await.phase {
        SourcePhase::Aborted { cause } => cause,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_stream_arrives_complete_counted_and_within_its_bandwidth() {
    for connections in 1..=4 {
        let (source, outgoing, incoming) = migrate("", 16 << 20, connections);
        propose(&outgoing).await;
        outgoing.outcome(Outcome::Committed).await.unwrap();
        incoming.send_resumed(ResumedParts::default()).await;
        let done = source_phase(&outgoing, SourcePhase::is_final).await;
        assert_eq!(done.phase, SourcePhase::Done { resumed: true });
        assert!(source.is_paused.load(SeqCst));
        let stats = done.stats;
        assert_eq!((stats.rounds, stats.pages.raw, stats.memory_hash), (3, 3 * PAGES, None));
        assert!(
            stats.bytes_sent > 3 * ROUND_BYTES as u64 && stats.total > Duration::from_millis(200),
            "{stats:?}"
        );
        assert!(stats.downtime.last_pages >= Duration::from_millis(70), "{stats:?}");
        assert_eq!(outgoing.take_index().await, None);
        assert_eq!(stats.connections, connections);
    }
}

#[tokio::test]
async fn a_fault_at_any_step_of_a_stream_is_named_and_resumes_the_source() {
    for fault in [
        "describe", "start", "copy", "limit", "finish", "drain", "truncate", "launch", "read", "load",
        "restore",
    ] {
        for connections in [1, 4] {
            let (source, outgoing, incoming) = migrate(fault, 0, connections);
            let cause = abort_cause(&outgoing).await.to_string();
            assert!(cause.contains(&format!("failed to {fault}")), "{fault}: {cause}");
            assert!(!source.is_paused.load(SeqCst), "{fault}");
            let end = target_phase(&incoming, |phase| matches!(phase, TargetPhase::Ready { .. })).await;
            assert!(matches!(end, TargetPhase::Failed { .. }), "{fault}: {end:?}");
        }
    }
}

#[tokio::test]
async fn a_stream_that_hangs_in_the_pause_ends_at_the_downtime_deadline() {
    let (source, outgoing, _incoming) = migrate("hang", 0, 4);
    assert!(matches!(abort_cause(&outgoing).await, AbortCause::DowntimeDeadline { .. }));
    assert!(!source.is_paused.load(SeqCst));
}

#[tokio::test]
async fn only_the_pool_resumes_a_streamed_vm_after_the_proposal() {
    for fault in ["", "resume"] {
        let (source, outgoing, incoming) = migrate(fault, 0, 2);
        propose(&outgoing).await;
        incoming.discard().await;
        outgoing.cancel().await.unwrap_err();
        assert!(source.is_paused.load(SeqCst));
        outgoing.outcome(Outcome::Aborted).await.unwrap();
        let end = source_phase(&outgoing, SourcePhase::is_final).await.phase;
        let expected = if fault.is_empty() { ("aborted", false) } else { ("lost", true) };
        assert_eq!((end.name(), source.is_paused.load(SeqCst)), expected);
    }
}

#[tokio::test]
async fn a_target_that_expects_pages_refuses_a_stream() {
    let pair = Pair::new(PAGES as usize, Rehash::Incremental);
    let source = Arc::new(Hypervisor::default());
    let outgoing = SourceTask::spawn_shared(
        pair.source_identity.clone(),
        pair.config(),
        None::<Arc<ModelGuest>>,
        source,
    )
    .unwrap();
    abort_cause(&outgoing).await;
    let end = target_phase(&pair.incoming, TargetPhase::is_final).await;
    assert!(format!("{end:?}").contains("different engines"), "{end:?}");
}
