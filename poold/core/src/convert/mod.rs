//! Conversions between API messages and the pool state.
//!
//! - [`spec`], [`pc`] and [`container`] convert VM settings, and [`guest`] validates guest settings. This module converts the reports
//!   of VM processes.

pub mod container;
pub mod container_status;
pub mod guest;
pub mod metadata;
mod names;
mod nic_options;
pub mod pc;
pub mod spec;

use pool_state::state::{self, MigrationRecord, PageCounts, RoundRecord};
use proto::{MemoryPages, v1};

/// Converts the migration record reported by a VM process to its form in the pool state.
pub fn record_of_message(record: &v1::MigrationRecord) -> MigrationRecord {
    let pages = |pages: Option<v1::PageCounts>| {
        let pages = pages.unwrap_or_default();
        PageCounts {
            zero: pages.zero,
            raw: pages.raw,
            compressed: pages.compressed,
            delta: pages.delta,
            reference: pages.reference,
            faulted: pages.faulted,
        }
    };
    let parts = record.blackout_parts.unwrap_or_default();
    let round = |round: &v1::RoundRecord| RoundRecord {
        round: round.round,
        bytes: round.bytes,
        pages: pages(round.pages),
        ms: round.ms,
        dirty_pages_after: round.dirty_pages_after,
    };
    // Keep only the newest pre-copy rounds, so that the log entry stays small.
    let skipped = record.per_round.len().saturating_sub(pool_state::limits::ROUNDS_MAX);
    MigrationRecord {
        total_ms: record.total_ms,
        blackout_ms: record.blackout_ms,
        blackout_parts: state::BlackoutParts {
            pause: parts.pause,
            drain: parts.drain,
            last_pages: parts.last_pages,
            state: parts.state,
            proof: parts.proof,
            commit: parts.commit,
            activate: parts.activate,
            resume: parts.resume,
        },
        rounds: record.rounds,
        bytes_sent: record.bytes_sent,
        pages: pages(record.pages),
        per_round: record.per_round.iter().skip(skipped).map(round).collect(),
        memory_proved: record.memory_proved,
        memory_proved_fully: record.memory_proved_fully,
        memory_hash: record.memory_hash.clone(),
        blackout_expected_ms: record.blackout_expected_ms,
        source_cpu_ms: record.source_cpu_ms,
        target_cpu_ms: record.target_cpu_ms,
        fault_mean_ms: record.fault_mean_ms,
        connections: record.connections,
        memory_pages: MemoryPages::of_flag(record.huge_pages),
    }
}
