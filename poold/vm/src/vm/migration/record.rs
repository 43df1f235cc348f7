//! Converts migration statistics to the API's migration record.

use migrate::{
    proof::MemoryHash,
    stats::{DowntimeParts, MigrationStats, PageCounts, RoundStats},
};
use proto::v1;
use std::time::Duration;

fn ms(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

fn pages(counts: &PageCounts) -> v1::PageCounts {
    let PageCounts { zero, raw, compressed, delta, reference, faulted } = *counts;
    v1::PageCounts { zero, raw, compressed, delta, reference, faulted }
}

fn downtime_parts(parts: &DowntimeParts) -> v1::BlackoutParts {
    v1::BlackoutParts {
        pause: ms(parts.pause),
        drain: ms(parts.drain),
        last_pages: ms(parts.last_pages),
        state: ms(parts.state),
        proof: ms(parts.proof),
        commit: ms(parts.commit),
        activate: ms(parts.activate),
        resume: ms(parts.resume),
    }
}

fn round(round: &RoundStats) -> v1::RoundRecord {
    v1::RoundRecord {
        round: round.round,
        bytes: round.bytes,
        pages: Some(pages(&round.pages)),
        ms: ms(round.took),
        dirty_pages_after: round.dirty_pages_after,
    }
}

/// Builds the API's migration record from the engine's statistics.
pub fn record(stats: &MigrationStats) -> v1::MigrationRecord {
    let hex = |hash: &MemoryHash| hash.iter().map(|byte| format!("{byte:02x}")).collect();
    v1::MigrationRecord {
        total_ms: ms(stats.total),
        blackout_ms: ms(stats.downtime.total()),
        blackout_parts: Some(downtime_parts(&stats.downtime)),
        rounds: stats.rounds,
        bytes_sent: stats.bytes_sent,
        pages: Some(pages(&stats.pages)),
        per_round: stats.per_round.iter().map(round).collect(),
        memory_proved: stats.memory_hash.is_some(),
        memory_proved_fully: stats.memory_hash_is_full,
        memory_hash: stats.memory_hash.as_ref().map(hex).unwrap_or_default(),
        pages_remaining: stats.pages_remaining,
        bytes_per_s: stats.bytes_per_s,
        dirty_bytes_per_s: stats.dirty_bytes_per_s,
        source_cpu_ms: ms(stats.source_cpu),
        target_cpu_ms: ms(stats.target_cpu),
        blackout_expected_ms: ms(stats.downtime_expected),
        throttle_percent: u32::from(stats.throttle_percent),
        eta_ms: stats.eta.map(ms),
        eta_error_percent: u32::from(stats.eta_error_percent),
        fault_mean_ms: ms(stats.faults.mean()),
        connections: u32::from(stats.connections),
        huge_pages: stats.memory_pages.is_huge(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_of_a_record_add_up_to_its_blackout() {
        let part = Duration::from_micros;
        let downtime = DowntimeParts {
            pause: part(1),
            drain: part(20),
            last_pages: part(300),
            state: part(4000),
            proof: part(50_000),
            commit: part(600_000),
            activate: part(7_000_000),
            resume: part(80_000_000),
        };
        let stats = MigrationStats { downtime, memory_hash: Some([0xab; 32]), ..MigrationStats::default() };
        let record = record(&stats);
        let parts = record.blackout_parts.unwrap();
        let sum = parts.pause + parts.drain + parts.last_pages + parts.state + parts.proof;
        let sum = sum + parts.commit + parts.activate + parts.resume;
        assert!((sum - record.blackout_ms).abs() < 1e-6);
        assert!((record.blackout_ms - 87_654.321).abs() < 1e-6);
        assert!(record.memory_proved && record.memory_hash == "ab".repeat(32));
    }
}
