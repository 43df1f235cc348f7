//! The `poolctl vm stats` command: a VM's counters, the rates between two samples, and its metrics history.

use crate::{
    cells::{bytes, timestamp},
    client::call,
    failure::Failure,
    output::{Object, warning},
    session::Session,
};
use proto::{
    VmId,
    v1::{
        self, FiguresHistoryRequest, VmRef, figures_service_client::FiguresServiceClient,
        vm_service_client::VmServiceClient,
    },
};
use serde::Serialize;
use std::{
    fmt::Write as _,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// Number of rows that `--since` aims for: about one screen.
const LINES: u64 = 24;

/// Shows a VM's counters and their rates over `interval`.
///
/// # Errors
/// Fails if the pool is unreachable or rejects a request.
pub async fn run(vm: &str, interval: Duration, session: &mut Session) -> Result<(), Failure> {
    let reference = || VmRef { r#ref: vm.to_owned() };
    let first = call!(session.client, VmServiceClient, stats, reference()).await?;
    tokio::time::sleep(interval).await;
    let last = call!(session.client, VmServiceClient, stats, reference()).await?;
    let view = VmStatsView::new(&first, last);
    if session.output.is_human_readable() {
        return session.output.raw(view.text().as_bytes());
    }
    session.output.show(&view)
}

/// Shows a VM's metrics history, one row per time step.
///
/// # Errors
/// Fails if the pool is unreachable or rejects a request.
pub async fn history(vm: &str, since: Duration, session: &mut Session) -> Result<(), Failure> {
    let found = call!(session.client, VmServiceClient, show, VmRef { r#ref: vm.to_owned() }).await?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let since_ms = u64::try_from(now.saturating_sub(since).as_millis()).unwrap_or(u64::MAX).max(1);
    let step = since.as_millis() / u128::from(LINES);
    let request = FiguresHistoryRequest {
        object: format!("vm {}", found.name),
        since_ms,
        step_ms: u64::try_from(step).unwrap_or(u64::MAX),
    };
    let history = call!(session.client, FiguresServiceClient, history, request).await?;
    if !history.missing_hosts.is_empty() {
        let hosts = history.missing_hosts.join(", ");
        warning(&format!("warning: {hosts} did not answer; the VM's metrics recorded there are missing"));
    }
    session.output.list(found.revision, &history.points)
}

impl Object for v1::FiguresPoint {
    const KIND: &'static str = "Figures";
    const COLUMNS: &'static [&'static str] =
        &["TIME", "HOST", "CPU", "PEAK", "MEMORY", "READ", "WRITTEN", "RECEIVED", "SENT"];
    const WIDE: &'static [&'static str] = &["READS", "WRITES"];

    fn name(&self) -> String {
        timestamp(self.time_ms)
    }

    fn cells(&self) -> Vec<String> {
        let (mean, peak) = (self.mean.unwrap_or_default(), self.peak.unwrap_or_default());
        let percent = |permille: u32| format!("{:.1} %", f64::from(permille) / 10.0);
        let rate = |count: u64| format!("{}/s", bytes(count));
        vec![
            timestamp(self.time_ms),
            self.host.clone(),
            percent(mean.cpu_permille),
            percent(peak.cpu_permille),
            bytes(mean.memory_bytes),
            rate(mean.disk_read_bytes_per_s),
            rate(mean.disk_written_bytes_per_s),
            rate(mean.received_bytes_per_s),
            rate(mean.sent_bytes_per_s),
            format!("{}/s", mean.disk_reads_per_s),
            format!("{}/s", mean.disk_writes_per_s),
        ]
    }
}

/// Output of `poolctl vm stats`: a VM's counters and rates.
#[derive(Debug, Serialize)]
pub struct VmStatsView {
    id: String,
    vm: String,
    host: String,
    epoch: u64,
    state: String,
    interval_ms: f64,
    vcpus: Vec<VcpuView>,
    memory_bytes: u64,
    memory_resident_bytes: u64,
    disks: Vec<DiskView>,
    nics: Vec<NicView>,
    migration: Option<MigrationStatsView>,
}

#[derive(Debug, Serialize)]
struct VcpuView {
    cpu_ms: f64,
    cpu_percent: f64,
    faults: u64,
}

#[derive(Debug, Serialize)]
struct DiskView {
    volume: String,
    reads: CountsView,
    writes: CountsView,
    discards: CountsView,
    flushes: CountsView,
}

/// Traffic of one NIC, from the guest's point of view.
#[derive(Debug, Serialize)]
struct NicView {
    network: String,
    mac: String,
    received_bytes: u64,
    received_packets: u64,
    received_bytes_per_s: f64,
    sent_bytes: u64,
    sent_packets: u64,
    sent_bytes_per_s: f64,
}

/// Totals and per-second rates for one kind of disk operation.
#[derive(Debug, Serialize)]
struct CountsView {
    operations: u64,
    bytes: u64,
    errors: u64,
    operations_per_s: f64,
    bytes_per_s: f64,
    mean_us: f64,
}

/// Progress of a live migration that is under way.
#[derive(Debug, Serialize)]
struct MigrationStatsView {
    rounds: u32,
    bytes_sent: u64,
    pages_remaining: u64,
    bytes_per_s: u64,
    dirty_bytes_per_s: u64,
    throttle_percent: u32,
    eta_ms: Option<f64>,
    eta_error_percent: u32,
}

/// Returns the increase of a counter. Counters restart at zero when the VM restarts or migrates.
fn counter_delta(first: u64, last: u64) -> f64 {
    last.checked_sub(first).unwrap_or(last) as f64
}

impl VmStatsView {
    /// Builds the view from the sample `last`, with rates computed over the time since the sample `first`.
    #[must_use]
    pub fn new(first: &v1::VmStats, last: v1::VmStats) -> Self {
        // The two samples' timestamps are comparable only if both come from the same host and VM epoch.
        let same = first.host == last.host && first.epoch == last.epoch;
        let us = if same { last.read_at_us.saturating_sub(first.read_at_us) } else { 0 };
        let seconds = us as f64 / 1e6;
        let rate =
            |first: u64, last: u64| if seconds > 0.0 { counter_delta(first, last) / seconds } else { 0.0 };
        let counts = |first: Option<v1::DiskCounts>, last: Option<v1::DiskCounts>| {
            let (first, last) = (first.unwrap_or_default(), last.unwrap_or_default());
            let operations = counter_delta(first.operations, last.operations);
            CountsView {
                operations: last.operations,
                bytes: last.bytes,
                errors: last.errors,
                operations_per_s: rate(first.operations, last.operations),
                bytes_per_s: rate(first.bytes, last.bytes),
                mean_us: if operations > 0.0 {
                    counter_delta(first.total_us, last.total_us) / operations
                } else {
                    0.0
                },
            }
        };
        let vcpus = last.vcpus.iter().enumerate().map(|(index, vcpu)| {
            let before = first.vcpus.get(index).map_or(0, |vcpu| vcpu.cpu_us);
            VcpuView {
                cpu_ms: vcpu.cpu_us as f64 / 1e3,
                cpu_percent: rate(before, vcpu.cpu_us) / 1e4,
                faults: vcpu.faults,
            }
        });
        let disks = last.disks.iter().map(|disk| {
            let before = first.disks.iter().find(|other| other.volume == disk.volume);
            let before = before.cloned().unwrap_or_default();
            DiskView {
                volume: disk.volume.clone(),
                reads: counts(before.reads, disk.reads),
                writes: counts(before.writes, disk.writes),
                discards: counts(before.discards, disk.discards),
                flushes: counts(before.flushes, disk.flushes),
            }
        });
        let nics = last.nics.iter().map(|nic| {
            let before = first.nics.iter().find(|other| other.mac == nic.mac).cloned().unwrap_or_default();
            NicView {
                network: nic.network.clone(),
                mac: nic.mac.clone(),
                received_bytes: nic.received_bytes,
                received_packets: nic.received_packets,
                received_bytes_per_s: rate(before.received_bytes, nic.received_bytes),
                sent_bytes: nic.sent_bytes,
                sent_packets: nic.sent_packets,
                sent_bytes_per_s: rate(before.sent_bytes, nic.sent_bytes),
            }
        });
        let migration = last.migration.as_ref().map(|record| MigrationStatsView {
            rounds: record.rounds,
            bytes_sent: record.bytes_sent,
            pages_remaining: record.pages_remaining,
            bytes_per_s: record.bytes_per_s,
            dirty_bytes_per_s: record.dirty_bytes_per_s,
            throttle_percent: record.throttle_percent,
            eta_ms: record.eta_ms,
            eta_error_percent: record.eta_error_percent,
        });
        Self {
            id: VmId(last.id).to_string(),
            vcpus: vcpus.collect(),
            disks: disks.collect(),
            nics: nics.collect(),
            migration,
            interval_ms: us as f64 / 1e3,
            vm: last.vm,
            host: last.host,
            epoch: last.epoch,
            state: last.state,
            memory_bytes: last.memory_bytes,
            memory_resident_bytes: last.memory_resident_bytes,
        }
    }

    /// Formats the VM's CPU, memory and I/O statistics as human-readable text.
    #[must_use]
    pub fn text(&self) -> String {
        let mut text = format!("{} is {} on {}\n", self.vm, self.state, self.host);
        let resident = bytes(self.memory_resident_bytes);
        // Writing to a string does not fail.
        let _ = writeln!(text, "memory    {resident} resident of {}", bytes(self.memory_bytes));
        for (index, vcpu) in self.vcpus.iter().enumerate() {
            let _ =
                writeln!(text, "vcpu {index:<4} {:.1} %, {:.1} s total", vcpu.cpu_percent, vcpu.cpu_ms / 1e3);
        }
        for disk in &self.disks {
            let _ = writeln!(text, "disk {}", disk.volume);
            let kinds = [("reads", &disk.reads), ("writes", &disk.writes), ("flushes", &disk.flushes)];
            for (kind, counts) in kinds {
                let rate = bytes(counts.bytes_per_s as u64);
                let _ = writeln!(
                    text,
                    "  {kind:<8}{:.0}/s, {rate}/s, {:.0} us each; {} total, {} errors",
                    counts.operations_per_s, counts.mean_us, counts.operations, counts.errors
                );
            }
        }
        for nic in &self.nics {
            let rate = |bytes_per_s: f64| bytes(bytes_per_s as u64);
            let (received, sent) = (rate(nic.received_bytes_per_s), rate(nic.sent_bytes_per_s));
            let _ = writeln!(text, "nic {}  {received}/s received, {sent}/s sent", nic.network);
        }
        if let Some(moves) = &self.migration {
            let _ = writeln!(
                text,
                "migration round {}, {} sent, {} pages left, {}/s; the guest writes {}/s and is throttled by {} %",
                moves.rounds,
                bytes(moves.bytes_sent),
                moves.pages_remaining,
                bytes(moves.bytes_per_s),
                bytes(moves.dirty_bytes_per_s),
                moves.throttle_percent
            );
        }
        text
    }
}

impl Object for VmStatsView {
    const KIND: &'static str = "VmStats";
    const COLUMNS: &'static [&'static str] = &["VM", "HOST", "STATE", "CPU", "MEMORY"];
    const WIDE: &'static [&'static str] = &[];

    fn name(&self) -> String {
        self.vm.clone()
    }

    fn cells(&self) -> Vec<String> {
        let percent: f64 = self.vcpus.iter().map(|vcpu| vcpu.cpu_percent).sum();
        let memory = bytes(self.memory_resident_bytes);
        vec![self.vm.clone(), self.host.clone(), self.state.clone(), format!("{percent:.1} %"), memory]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn reading(read_at_us: u64, cpu_us: u64, operations: u64) -> v1::VmStats {
        let writes =
            v1::DiskCounts { operations, bytes: operations * 4096, errors: 0, total_us: operations * 50 };
        v1::VmStats {
            id: 7,
            vm: "web".into(),
            host: "h1".into(),
            epoch: 3,
            state: "running".into(),
            read_at_us,
            vcpus: vec![v1::VcpuStats { cpu_us, faults: 5 }],
            memory_bytes: 64 << 20,
            memory_resident_bytes: 8 << 20,
            disks: vec![v1::DiskStats {
                volume: "data".into(),
                writes: Some(writes),
                ..v1::DiskStats::default()
            }],
            migration: None,
            nics: vec![v1::NicStats {
                network: "lan".into(),
                mac: "0a:00:00:00:00:01".into(),
                received_bytes: operations * 1000,
                ..v1::NicStats::default()
            }],
        }
    }

    #[test]
    fn rates_are_of_the_time_between_two_readings() {
        let view = VmStatsView::new(&reading(1_000_000, 100_000, 10), reading(3_000_000, 1_100_000, 30));
        let json = serde_json::to_value(&view).unwrap();
        assert_eq!(json["vcpus"], json!([{"cpu_ms": 1100.0, "cpu_percent": 50.0, "faults": 5}]));
        assert_eq!(
            json["disks"][0]["writes"],
            json!({"operations": 30, "bytes": 30 * 4096, "errors": 0, "operations_per_s": 10.0,
                "bytes_per_s": 40960.0, "mean_us": 50.0})
        );
        assert_eq!(
            (&json["nics"][0]["network"], &json["nics"][0]["received_bytes_per_s"]),
            (&json!("lan"), &json!(10_000.0))
        );
        assert_eq!((&json["interval_ms"], &json["migration"]), (&json!(2000.0), &json!(null)));
        assert!(view.text().contains("8 MiB resident of 64 MiB") && view.text().contains("50.0 %"));
    }

    #[test]
    fn a_vm_that_has_moved_in_between_has_sums_and_no_rates() {
        let moved = v1::VmStats { host: "h2".into(), epoch: 4, ..reading(10, 7, 2) };
        let view = VmStatsView::new(&reading(1_000_000, 100_000, 10), moved);
        let json = serde_json::to_value(&view).unwrap();
        assert_eq!((&json["vcpus"][0]["cpu_percent"], &json["host"]), (&json!(0.0), &json!("h2")));
    }

    #[test]
    fn a_move_under_way_is_told() {
        let record = v1::MigrationRecord { dirty_bytes_per_s: 3 << 20, rounds: 2, ..Default::default() };
        let moving = v1::VmStats { migration: Some(record), ..reading(2_000_000, 1, 1) };
        let view = VmStatsView::new(&reading(1_000_000, 0, 0), moving);
        assert!(view.text().contains("the guest writes 3 MiB/s"), "{}", view.text());
        assert_eq!(serde_json::to_value(&view).unwrap()["migration"]["dirty_bytes_per_s"], 3 << 20);
    }
}
