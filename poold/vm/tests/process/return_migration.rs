//! Return migration: a guest migrates back to a host that has retained its memory, and only the changed pages are sent.

use crate::migration::{LONG, MIGRATION, Pair, wait_phase};
use crate::support::VmProcess;
use proto::v1;
use std::fs::File;

/// Id of the second migration, which returns the VM to its original host.
const BACK: u64 = 10;

/// Migrates a guest from `source` to the prepared `target` and returns the migration record.
async fn carry_on(
    source: &VmProcess,
    target: &VmProcess,
    outgoing: v1::StartOutgoingRequest,
    outcome: impl FnOnce() -> v1::MigrationOutcomeRequest,
) -> v1::MigrationRecord {
    let (mut of_source, mut of_target) = (source.client.clone(), target.client.clone());
    let migration_id = outgoing.migration_id;
    of_source.start_outgoing(outgoing).await.unwrap();
    wait_phase(source, "paused").await;
    of_source.commit_proposed(v1::MigrationStepRequest { migration_id }).await.unwrap();
    let outcome = outcome();
    of_source.migration_outcome(outcome.clone()).await.unwrap();
    of_target.migration_outcome(outcome).await.unwrap();
    let done = wait_phase(source, "done").await;
    done.migration.unwrap().record.unwrap()
}

/// Message that a migration source logs when it reads only the pages written since the VM arrived on its host.
const READS_WRITTEN: &str = "reading only the pages written since the VM arrived on this host";

/// Runs the first migration. Returns the process pair, the migration's request and record, and the memory and index
/// files that the source retained.
async fn there(cmdline: &str) -> (Pair, v1::StartOutgoingRequest, v1::MigrationRecord, [File; 2]) {
    // Give the guest 32 MiB of incompressible memory that it never changes, as an initrd. It writes only a few other
    // pages.
    let mut content = vec![0; 32 << 20];
    blake3::Hasher::new().finalize_xof().fill(&mut content);
    let (pair, outgoing) = Pair::with_initrd(cmdline, Some(&content)).await;
    let record = carry_on(&pair.source, &pair.target, outgoing.clone(), || {
        pair.host.next_epoch();
        pair.outcome(true)
    })
    .await;
    let request = v1::KeepMemoryRequest { migration_id: MIGRATION };
    let kept = pair.source.client.clone().keep_memory(request).await.unwrap().into_inner();
    assert_eq!(pair.source.client.clone().keep_memory(request).await.unwrap().into_inner(), kept);
    let files = [pair.source.file(kept.memory_fd), pair.source.file(kept.index_fd)];
    (pair, outgoing, record, files)
}

/// Starts a target process for the return migration, and returns it with the request that migrates to it.
async fn wait_for_guest(
    pair: &Pair,
    (name, migration_id): (&str, u64),
    kept: Option<[File; 2]>,
    outgoing: &v1::StartOutgoingRequest,
) -> (VmProcess, v1::StartOutgoingRequest) {
    let back = pair.host.spawn_with(name, kept).await;
    let config = v1::MachineConfig { kernel_path: String::new(), ..pair.host.config(3, "") };
    back.client.clone().configure(config).await.unwrap();
    back.extend_lease(LONG, false).await;
    let request = v1::PrepareIncomingRequest {
        migration_id,
        source_certificate_sha256: pair.target.status().await.certificate_sha256,
        prove_memory: true,
        paths: Vec::new(),
    };
    let endpoint = back.client.clone().prepare_incoming(request).await.unwrap().into_inner();
    let outgoing = v1::StartOutgoingRequest {
        migration_id,
        address: endpoint.address,
        target_certificate_sha256: endpoint.certificate_sha256,
        ..outgoing.clone()
    };
    (back, outgoing)
}

/// Runs the return migration, checks the guest and returns the migration record.
async fn come_back(pair: &Pair, back: &VmProcess, outgoing: v1::StartOutgoingRequest) -> v1::MigrationRecord {
    let migration_id = outgoing.migration_id;
    let record = carry_on(&pair.target, back, outgoing, || {
        pair.host.next_epoch();
        v1::MigrationOutcomeRequest {
            migration_id,
            committed: true,
            volumes: vec![pair.host.attachment()],
            epoch: 3,
            paused: false,
            ..Default::default()
        }
    })
    .await;
    assert!(record.memory_proved, "{record:?}");
    assert!(record.pages.as_ref().is_some_and(|pages| pages.reference > 7_000), "{record:?}");
    back.wait_beats(3).await;
    let console = back.console().await;
    assert!(!console.contains("PROBE ERROR") && console.contains(" errors=0"), "{console}");
    record
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guest_that_comes_back_brings_only_what_has_changed() {
    let (pair, outgoing, there, kept) = there("wss=1M rate=1M disk=1").await;
    let (back, outgoing) = wait_for_guest(&pair, ("vm-7-e3", BACK), Some(kept), &outgoing).await;
    let record = come_back(&pair, &back, outgoing).await;
    assert!(record.bytes_sent * 10 < there.bytes_sent, "{} of {}", record.bytes_sent, there.bytes_sent);
    assert!(pair.target.log().contains(READS_WRITTEN), "all of its memory was read");
}

/// Checks that after an aborted migration the next one compares all memory. The aborted one has cleared the dirty bits
/// that recorded which pages the VM wrote since it arrived on this host.
#[tokio::test(flavor = "multi_thread")]
async fn after_an_attempt_that_was_given_up_all_memory_is_compared() {
    let (pair, outgoing, _, kept) = there("wss=1M rate=1M disk=1").await;
    let (_elsewhere, attempt) = wait_for_guest(&pair, ("vm-7-e4", BACK), None, &outgoing).await;
    let mut source = pair.target.client.clone();
    source.start_outgoing(attempt).await.unwrap();
    wait_phase(&pair.target, "paused").await;
    source.commit_proposed(v1::MigrationStepRequest { migration_id: BACK }).await.unwrap();
    let aborted = v1::MigrationOutcomeRequest { migration_id: BACK, ..pair.outcome(false) };
    source.migration_outcome(aborted).await.unwrap();
    wait_phase(&pair.target, "aborted").await;
    pair.target.wait_beats(1).await;
    let (back, outgoing) = wait_for_guest(&pair, ("vm-7-e3", BACK + 1), Some(kept), &outgoing).await;
    come_back(&pair, &back, outgoing).await;
    assert!(!pair.target.log().contains(READS_WRITTEN), "it relies on marks that were cleared");
}
