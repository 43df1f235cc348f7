//! Tests of the JSON output of migrations.

use super::shape;
use crate::commands::migration;
use proto::v1;
use serde_json::{Value, json};

fn migration() -> v1::Migration {
    let pages = v1::PageCounts { zero: 1, raw: 2, compressed: 3, delta: 4, reference: 5, faulted: 6 };
    v1::Migration {
        id: 21,
        vm: "a".into(),
        source: "h1".into(),
        target: "h2".into(),
        outcome: "done".into(),
        phase: "done".into(),
        policy: "default".into(),
        memory_bytes: 512 << 20,
        task: 20,
        record: Some(v1::MigrationRecord {
            total_ms: 900.5,
            blackout_ms: 12.5,
            blackout_parts: Some(v1::BlackoutParts {
                pause: 1.0,
                drain: 2.0,
                last_pages: 3.0,
                state: 0.5,
                proof: 1.5,
                commit: 2.5,
                activate: 1.25,
                resume: 0.75,
            }),
            rounds: 2,
            bytes_sent: 1 << 20,
            pages: Some(pages),
            per_round: vec![v1::RoundRecord {
                round: 0,
                bytes: 10,
                pages: Some(pages),
                ms: 1.5,
                dirty_pages_after: 7,
            }],
            memory_proved: true,
            memory_proved_fully: false,
            memory_hash: "ef".into(),
            pages_remaining: 0,
            bytes_per_s: 5,
            dirty_bytes_per_s: 6,
            source_cpu_ms: 7.5,
            target_cpu_ms: 8.5,
            blackout_expected_ms: 11.5,
            throttle_percent: 20,
            eta_ms: Some(250.0),
            eta_error_percent: 15,
            fault_mean_ms: 0.25,
            connections: 2,
            huge_pages: true,
        }),
        revision: 30,
        started_ms: 4,
        ended_ms: 5,
        ..v1::Migration::default()
    }
}

#[test]
fn a_migration_that_waits_says_for_what() {
    let waits_for = "host h1 already sends 2 VMs".to_owned();
    let queued =
        v1::Migration { outcome: "running".into(), phase: "queued".into(), waits_for, ..migration() };
    assert_eq!(
        migration::sentence(&queued),
        "a is queued to migrate from h1 to h2: host h1 already sends 2 VMs (mig-21)"
    );
    assert_eq!(shape(&queued)["waits_for"], "host h1 already sends 2 VMs");
}

#[test]
fn a_migration_is_one_flat_record() {
    let pages = json!({"zero": 1, "raw": 2, "compressed": 3, "delta": 4, "reference": 5, "faulted": 6});
    let told = migration::sentence(&migration());
    assert!(told.contains("from h1 to h2"), "{told}");
    assert_eq!(
        shape(&migration()),
        json!({"id": "mig-21", "vm": "a", "source": "h1", "target": "h2", "outcome": "done", "phase": "done",
            "started_ms": 4, "ended_ms": 5, "handed_over": false, "waits_for": "", "error": "", "policy": "default", "task": "task-20", "total_ms": 900.5, "blackout_ms": 12.5,
            "blackout_parts": {"pause": 1.0, "drain": 2.0, "last_pages": 3.0, "state": 0.5, "proof": 1.5,
                "commit": 2.5, "activate": 1.25, "resume": 0.75},
            "rounds": 2, "bytes_sent": 1 << 20, "pages": pages, "memory_bytes": 512 << 20, "memory_proved": true,
            "memory_proved_fully": false, "memory_hash": "ef",
            "per_round": [{"round": 0, "bytes": 10, "pages": pages, "ms": 1.5, "dirty_pages_after": 7}],
            "pages_remaining": 0, "bytes_per_s": 5, "dirty_bytes_per_s": 6, "source_cpu_ms": 7.5, "target_cpu_ms": 8.5,
            "blackout_expected_ms": 11.5, "throttle_percent": 20, "eta_ms": 250.0, "eta_error_percent": 15,
            "fault_mean_ms": 0.25, "connections": 2, "huge_pages": true})
    );
}

#[test]
fn a_migration_without_a_record_has_all_fields_all_the_same() {
    let with = shape(&migration());
    let without = shape(&v1::Migration { record: None, ..migration() });
    let keys = |value: &Value| value.as_object().unwrap().keys().cloned().collect::<Vec<_>>();
    assert_eq!(keys(&with), keys(&without));
    assert_eq!(without["blackout_parts"]["commit"], 0.0);
}
