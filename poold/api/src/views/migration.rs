//! Converts migrations and their statistics to API messages.

use pool_state::{
    PoolState,
    state::{Migration, MigrationRecord, PageCounts, RoundRecord},
};
use proto::v1;

/// Builds the API message for a migration.
pub fn migration(state: &PoolState, migration: &Migration) -> v1::Migration {
    let task = state.tasks.get(&migration.task);
    let memory = state.vms.get(&migration.vm).map_or(0, |vm| vm.running_spec().memory.0);
    v1::Migration {
        id: migration.id.0,
        vm: migration.vm_name.clone(),
        source: state.host_name(migration.source),
        target: state.host_name(migration.target),
        outcome: migration.outcome.as_str().to_owned(),
        phase: migration.phase.as_str().to_owned(),
        error: migration.error.clone().unwrap_or_default(),
        policy: migration.options.policy.as_str().to_owned(),
        memory_bytes: memory,
        handed_over: migration.handed_over().is_some(),
        task: migration.task.0,
        record: migration.record.as_ref().map(record),
        revision: state.revision,
        waits_for: state.waits_for(migration).map(|limit| limit.to_string()).unwrap_or_default(),
        started_ms: task.map_or(0, |task| task.created_ms),
        ended_ms: task.and_then(|task| task.ended_ms).unwrap_or(0),
    }
}

/// Converts a migration's statistics record to its API message.
fn record(record: &MigrationRecord) -> v1::MigrationRecord {
    let parts = record.blackout_parts;
    let pages = |pages: PageCounts| v1::PageCounts {
        zero: pages.zero,
        raw: pages.raw,
        compressed: pages.compressed,
        delta: pages.delta,
        reference: pages.reference,
        faulted: pages.faulted,
    };
    let round = |round: &RoundRecord| v1::RoundRecord {
        round: round.round,
        bytes: round.bytes,
        pages: Some(pages(round.pages)),
        ms: round.ms,
        dirty_pages_after: round.dirty_pages_after,
    };
    v1::MigrationRecord {
        total_ms: record.total_ms,
        blackout_ms: record.blackout_ms,
        blackout_parts: Some(v1::BlackoutParts {
            pause: parts.pause,
            drain: parts.drain,
            last_pages: parts.last_pages,
            state: parts.state,
            proof: parts.proof,
            commit: parts.commit,
            activate: parts.activate,
            resume: parts.resume,
        }),
        rounds: record.rounds,
        bytes_sent: record.bytes_sent,
        pages: Some(pages(record.pages)),
        per_round: record.per_round.iter().map(round).collect(),
        memory_proved: record.memory_proved,
        memory_proved_fully: record.memory_proved_fully,
        memory_hash: record.memory_hash.clone(),
        blackout_expected_ms: record.blackout_expected_ms,
        source_cpu_ms: record.source_cpu_ms,
        target_cpu_ms: record.target_cpu_ms,
        fault_mean_ms: record.fault_mean_ms,
        connections: record.connections,
        huge_pages: record.memory_pages.is_huge(),
        ..v1::MigrationRecord::default()
    }
}
