//! Live migration of the probe guest between two real processes, driven as two daemons would.

use crate::post_copy;
use crate::support::{Host, VmProcess, until};
use proto::v1;
use std::path::Path;
use std::time::Duration;

pub const LONG: Duration = Duration::from_secs(600);
pub const MIGRATION: u64 = 9;
/// Sending more than this is no progress, so that a migration which does not converge times out.
const PROGRESS_MIB_MAX: u64 = 256;
const CMDLINE: &str = "wss=16M rate=0 disk=1";

pub struct Pair {
    pub host: Host,
    pub source: VmProcess,
    pub target: VmProcess,
}

impl Pair {
    /// Starts a running source and a listening target.
    pub async fn new() -> (Self, v1::StartOutgoingRequest) {
        Self::with_guest(CMDLINE).await
    }

    /// Like `new`, with the given command line for the probe guest.
    pub async fn with_guest(cmdline: &str) -> (Self, v1::StartOutgoingRequest) {
        Self::with_initrd(cmdline, None).await
    }

    /// Like `with_guest`, and loads `initrd` into the guest's memory.
    pub async fn with_initrd(cmdline: &str, initrd: Option<&[u8]>) -> (Self, v1::StartOutgoingRequest) {
        let host = Host::new().await;
        let source = host.spawn("vm-7-e1").await;
        let mut config = host.config(1, cmdline);
        if let Some(content) = initrd {
            // Put the initrd next to the kernel, because the sandboxed process sees no other directory.
            let path = Path::new(&config.kernel_path).with_file_name("initrd");
            std::fs::write(&path, content).unwrap();
            config.initrd_path = path.display().to_string();
        }
        source.boot(config, LONG).await;
        source.wait_beats(3).await;
        let target = host.spawn("vm-7-e2").await;
        let config = v1::MachineConfig { kernel_path: String::new(), ..host.config(2, "") };
        let outgoing = prepare(&source, &target, config).await;
        (Self { host, source, target }, outgoing)
    }

    pub fn outcome(&self, committed: bool) -> v1::MigrationOutcomeRequest {
        v1::MigrationOutcomeRequest {
            migration_id: MIGRATION,
            committed,
            volumes: vec![self.host.attachment()],
            epoch: 2,
            paused: false,
            ..Default::default()
        }
    }
}

/// Configures `target` and prepares it for a migration from `source`. Returns the request that starts the migration.
pub async fn prepare(
    source: &VmProcess,
    target: &VmProcess,
    config: v1::MachineConfig,
) -> v1::StartOutgoingRequest {
    prepare_as(MIGRATION, source, target, config).await
}

/// Like [`prepare`], with the migration's ID.
pub async fn prepare_as(
    migration_id: u64,
    source: &VmProcess,
    target: &VmProcess,
    config: v1::MachineConfig,
) -> v1::StartOutgoingRequest {
    target.client.clone().configure(config).await.unwrap();
    target.extend_lease(LONG, false).await;
    let request = v1::PrepareIncomingRequest {
        migration_id,
        source_certificate_sha256: source.status().await.certificate_sha256,
        prove_memory: true,
        paths: Vec::new(),
    };
    let endpoint = target.client.clone().prepare_incoming(request.clone()).await.unwrap().into_inner();
    let again = target.client.clone().prepare_incoming(request).await.unwrap().into_inner();
    assert_eq!(endpoint, again, "a daemon that asks again gets the same answer");
    target.wait_state("incoming").await;
    v1::StartOutgoingRequest {
        migration_id,
        address: endpoint.address,
        target_certificate_sha256: endpoint.certificate_sha256,
        policy: "must-finish".to_owned(),
        bandwidth_bytes_per_s: 0,
        downtime_ms: 300,
        prove_memory: true,
        paths: Vec::new(),
        prove_all_memory: true,
        connections: 1,
        target_cpu: None,
    }
}

/// Watches the migration to its end as a daemon does, and collects all reported phases.
async fn watch(process: &VmProcess) -> tokio::task::JoinHandle<Vec<String>> {
    let request = v1::WatchMigrationRequest { migration_id: MIGRATION };
    let mut stream = process.client.clone().watch_migration(request).await.unwrap().into_inner();
    tokio::spawn(async move {
        let mut phases = Vec::new();
        while let Some(status) = stream.message().await.unwrap() {
            phases.extend(status.migration.map(|migration| migration.phase));
        }
        phases
    })
}

/// Waits for a phase of the migration. The deadline restarts whenever the migration advances, because the time for
/// encrypting and hashing memory differs a hundredfold between a real and an emulated CPU.
pub async fn wait_phase(process: &VmProcess, word: &str) -> v1::MachineStatus {
    let mut reached = None;
    loop {
        let (status, progress) = until(&format!("{word}, after {reached:?}"), || async {
            let status = process.status().await;
            let migration = status.migration.as_ref()?;
            let sent_mib = migration.record.as_ref().map_or(0, |record| record.bytes_sent >> 20);
            let progress = (migration.phase.clone(), sent_mib.min(PROGRESS_MIB_MAX));
            assert!(migration.phase == word || migration.phase != "failed", "{status:?}");
            (reached.as_ref() != Some(&progress)).then_some((status, progress))
        })
        .await;
        if progress.0 == word {
            return status;
        }
        reached = Some(progress);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "an end-to-end test moves such a guest there and back: `cargo xtask test --long`"]
async fn a_running_guest_moves_with_its_memory_and_its_disk() {
    let (mut pair, outgoing) = Pair::new().await;
    let (mut source, mut target) = (pair.source.client.clone(), pair.target.client.clone());
    source.start_outgoing(outgoing.clone()).await.unwrap();
    source.start_outgoing(outgoing).await.unwrap();
    let watched = watch(&pair.source).await;
    let paused = wait_phase(&pair.source, "paused").await;
    assert_eq!(paused.state, "paused");
    let last = &paused.migration.unwrap().last_sequences;
    assert_eq!(last.len(), 1);
    assert!(last[0].sequence > 0, "the guest has written to its disk");
    let step = v1::MigrationStepRequest { migration_id: MIGRATION };
    source.commit_proposed(step).await.unwrap();
    source.commit_proposed(step).await.unwrap();
    // Check that the guest has not run on the target: the console buffer migrates with the VM state, and a running
    // guest would have added output.
    let said = pair.source.console().await;
    assert_eq!(pair.target.console().await, said, "nothing ran at the target before the commit");
    // Simulate the pool's commit of the migration, which starts a new epoch with a new attachment secret.
    pair.host.next_epoch();
    source.migration_outcome(pair.outcome(true)).await.unwrap();
    let answer = target.migration_outcome(pair.outcome(true)).await.unwrap().into_inner();
    assert_eq!((answer.state.as_str(), answer.epoch), ("running", 2));
    target.migration_outcome(pair.outcome(true)).await.unwrap();
    pair.target.wait_beats(5).await;
    assert_eq!(wait_phase(&pair.target, "resumed").await.volumes[0].state, "active");
    let console = pair.target.console().await;
    // The guest continues without rebooting, and finds every page and block as it left them.
    let here = console.strip_prefix(&said).expect("the console goes on where it was");
    assert!(!here.contains("PROBE boot") && !here.contains("PROBE ERROR"), "{console}");
    assert!(here.contains("PROBE disk acked=") && here.contains(" errors=0"), "{console}");

    let done = wait_phase(&pair.source, "done").await;
    assert_eq!(done.state, "paused", "the source never runs again");
    let record = done.migration.unwrap().record.unwrap();
    assert!(record.memory_proved && record.memory_hash.len() == 64, "{record:?}");
    assert!(record.blackout_ms > 0.0 && record.rounds >= 1, "{record:?}");
    eprintln!(
        "moved in {:.0} ms, downtime {:.1} ms: {:?}",
        record.total_ms, record.blackout_ms, record.blackout_parts
    );
    let phases = watched.await.unwrap();
    assert_eq!(phases.last().map(String::as_str), Some("done"), "{phases:?}");
    source
        .stop(v1::MachineStopRequest { force: true, power_button: false, ..Default::default() })
        .await
        .unwrap();
    assert!(pair.source.wait_exit().await.success());
    target
        .stop(v1::MachineStopRequest { force: false, power_button: true, ..Default::default() })
        .await
        .unwrap();
    assert!(pair.target.wait_exit().await.success());
}

/// Tests post-copy with a guest that dirties memory much faster than the link can carry it. The guest must resume on
/// the target before most of its working set has arrived, and find every page intact.
#[tokio::test(flavor = "multi_thread")]
async fn a_guest_that_outruns_the_link_runs_before_its_pages_are_there() {
    // userfaultfd needs root.
    skip::require(skip::Need::Root);
    let (mut pair, outgoing) = post_copy::pair().await;
    let (mut source, mut target) = (pair.source.client.clone(), pair.target.client.clone());
    let onward = v1::StartOutgoingRequest { migration_id: MIGRATION + 1, ..outgoing.clone() };
    source.start_outgoing(outgoing).await.unwrap();
    wait_phase(&pair.source, "paused").await;
    source.commit_proposed(v1::MigrationStepRequest { migration_id: MIGRATION }).await.unwrap();
    pair.host.next_epoch();
    source.migration_outcome(pair.outcome(true)).await.unwrap();
    let answer = target.migration_outcome(pair.outcome(true)).await.unwrap().into_inner();
    assert_eq!(answer.state, "running");
    // Another migration is refused during post-copy, because it would read pages that have not arrived.
    let refused = target.start_outgoing(onward).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::FailedPrecondition, "{refused}");
    pair.target.wait_beats(5).await;
    let done = wait_phase(&pair.source, "done").await;
    // Let the guest check its whole working set again, now that all pages have arrived.
    pair.target.wait_beats(5).await;
    let console = pair.target.console().await;
    assert!(!console.contains("PROBE ERROR") && console.contains(" errors=0"), "{console}");
    post_copy::assert_unstamped_bytes_intact(&pair.target);
    let record = done.migration.unwrap().record.unwrap();
    let faulted = record.pages.as_ref().map_or(0, |pages| pages.faulted);
    assert!(!record.memory_proved, "it did not go over on demand: {record:?}");
    // Check that a faulted page is sent ahead of the background transfer. Otherwise the mean wait would be about half
    // the duration of the last round.
    let last_round_ms = record.per_round.last().map_or(0.0, |round| round.ms);
    assert!(faulted >= 10 && record.fault_mean_ms < last_round_ms / 4.0, "{record:?}");
    eprintln!(
        "on demand: moved in {:.0} ms, downtime {:.1} ms, {faulted} pages were waited for, {:.2} ms in the mean",
        record.total_ms, record.blackout_ms, record.fault_mean_ms
    );
    source
        .stop(v1::MachineStopRequest { force: true, power_button: false, ..Default::default() })
        .await
        .unwrap();
    assert!(pair.source.wait_exit().await.success());
    target
        .stop(v1::MachineStopRequest { force: false, power_button: true, ..Default::default() })
        .await
        .unwrap();
    assert!(pair.target.wait_exit().await.success());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_aborted_migration_leaves_the_guest_running_at_the_source() {
    let (mut pair, outgoing) = Pair::new().await;
    let (mut source, mut target) = (pair.source.client.clone(), pair.target.client.clone());
    source.start_outgoing(outgoing).await.unwrap();
    wait_phase(&pair.source, "paused").await;
    source.commit_proposed(v1::MigrationStepRequest { migration_id: MIGRATION }).await.unwrap();
    source.migration_outcome(pair.outcome(false)).await.unwrap();
    target.migration_outcome(pair.outcome(false)).await.unwrap();
    assert!(pair.target.wait_exit().await.success());
    wait_phase(&pair.source, "aborted").await;
    pair.source.wait_state("running").await;
    pair.source.wait_beats(3).await;
    let console = pair.source.console().await;
    assert!(!console.contains("PROBE ERROR"), "{console}");
    let late =
        source.commit_proposed(v1::MigrationStepRequest { migration_id: MIGRATION }).await.unwrap_err();
    assert_eq!(late.code(), tonic::Code::FailedPrecondition, "{late}");
}
