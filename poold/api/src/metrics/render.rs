//! Renders the Prometheus metrics of the daemon and the pool.

use super::{page::Page, volumes};
use pool_state::PoolState;
use pool_state::alerts::RULES;
use pool_state::state::{Alert, AlertKind, Host, HostMaintenance, HostState, Store, TaskState, VmState};
use proto::{HostId, v1::AgentFacts};
use std::sync::Arc;
use std::time::Duration;

/// A snapshot of the values from which the metrics are rendered.
pub struct Observation {
    pub state: Arc<PoolState>,
    pub host: HostId,
    pub leads: bool,
    pub has_leader: bool,
    /// Time since this host last reached a quorum.
    pub silence: Duration,
    pub voters: usize,
    pub term: u64,
    pub vm_processes: usize,
    pub resident_bytes: u64,
    /// The latest sample of this host's load.
    pub load: proto::v1::Figures,
    pub filters: poold_host::time_series::FilterStats,
    /// Status of this host's volumes and replicas that is not in the pool state.
    pub facts: AgentFacts,
    /// Number of NBD clients on this host, and number of refused NBD connections.
    pub nbd: (u64, u64),
}

fn count(items: impl Iterator) -> u64 {
    items.count() as u64
}

/// Renders all metrics in the Prometheus text format.
pub fn render(seen: &Observation) -> String {
    let mut page = Page::default();
    daemon(&mut page, seen);
    hosts(&mut page, &seen.state);
    disks(&mut page, &seen.state);
    objects(&mut page, &seen.state);
    work(&mut page, &seen.state);
    backups(&mut page, &seen.state);
    alerts(&mut page, seen);
    dropped_frames(&mut page, seen);
    volumes::render(&mut page, &seen.state, &seen.facts, seen.nbd);
    page.into_text()
}

fn dropped_frames(page: &mut Page, seen: &Observation) {
    let name = "pool_nic_dropped_frames_total";
    page.metric(name, "counter", "Frames that the guard or the firewall of a NIC at this host has dropped.");
    for (vm, nics) in seen.filters.iter().filter_map(|(id, nics)| Some((seen.state.vms.get(id)?, nics))) {
        for mac in vm.running_spec().nics.iter().filter_map(|nic| nic.mac) {
            for dropped in nics.get(&mac.to_string()).iter().flat_map(|it| &it.dropped) {
                page.sample(
                    name,
                    &format!("{{vm=\"{}\",mac=\"{mac}\",reason={:?}}}", vm.name, dropped.reason),
                    dropped.frames,
                );
            }
        }
    }
}

fn backups(page: &mut Page, state: &PoolState) {
    let name = "pool_backup_last_seconds";
    page.metric(
        name,
        "gauge",
        "Unix time of the newest backup of each VM, volume and the pool state; 0 if there is none.",
    );
    // Other repositories have names that come from the target, and that may be neither valid nor unique.
    for repository in state.backup_repositories.values().filter(|repository| repository.source.is_some()) {
        let (target, kind) = (state.backup_target_name(repository.key.target), repository.content.as_str());
        let labels = format!("{{target=\"{target}\",kind=\"{kind}\",name=\"{}\"}}", repository.name);
        page.sample(name, &labels, repository.last_ms / 1000);
    }
}

fn daemon(page: &mut Page, seen: &Observation) {
    page.gauge("pool_raft_is_leader", "Whether this host is the Raft leader.", seen.leads.into());
    page.gauge(
        "pool_raft_has_leader",
        "Whether this host knows a leader that has quorum.",
        seen.has_leader.into(),
    );
    page.gauge(
        "pool_raft_silence_seconds",
        "Time since this host last reached a quorum.",
        seen.silence.as_secs(),
    );
    page.gauge("pool_raft_term", "Raft term at this host.", seen.term);
    page.gauge("pool_raft_voters", "Voters known at this host.", seen.voters as u64);
    page.gauge("pool_revision", "Last log entry applied at this host.", seen.state.revision);
    page.gauge("pool_host_vm_processes", "VM processes at this host.", seen.vm_processes as u64);
    page.gauge("pool_daemon_resident_bytes", "Resident memory of this daemon.", seen.resident_bytes);
    page.gauge("pool_raft_sync_microseconds", "Longest recent sync of the Raft log.", seen.load.raft_sync_us);
    page.gauge(
        "pool_raft_lag_entries",
        "Entries that the leader has applied and this host has not.",
        seen.load.raft_lag_entries,
    );
    page.gauge(
        "pool_host_disk_read_bytes_per_second",
        "Reads from the physical disks.",
        seen.load.device_read_bytes_per_s,
    );
    page.gauge(
        "pool_host_disk_written_bytes_per_second",
        "Writes to the physical disks.",
        seen.load.device_written_bytes_per_s,
    );
    page.gauge(
        "pool_host_disk_latency_microseconds",
        "Mean time of a request on the slowest disk.",
        seen.load.device_latency_us,
    );
    page.gauge(
        "pool_host_network_received_bytes_per_second",
        "Traffic to the physical interfaces.",
        seen.load.link_received_bytes_per_s,
    );
    page.gauge(
        "pool_host_network_sent_bytes_per_second",
        "Traffic from the physical interfaces.",
        seen.load.link_sent_bytes_per_s,
    );
    let here = seen.state.vms_on(seen.host);
    page.gauge("pool_host_vms_placed", "VMs that the pool has placed at this host.", count(here));
}

fn hosts(page: &mut Page, state: &PoolState) {
    let name = "pool_hosts";
    page.metric(name, "gauge", "Members by state.");
    for word in [HostState::Joining, HostState::Up, HostState::Lost] {
        let value = count(state.members().filter(|host| host.state == word));
        page.sample(name, &format!("{{state=\"{word}\"}}"), value);
    }
    let idle = |host: &&Host| host.duty != HostMaintenance::Active;
    page.gauge("pool_hosts_out_of_service", "Members that take no VMs.", count(state.members().filter(idle)));
    let reserved = state.reserved();
    let of = |host: &Host| reserved.get(&host.id).copied().unwrap_or_default();
    let labels = |host: &Host| format!("{{host=\"{}\"}}", host.name);
    page.metric("pool_host_memory_bytes", "gauge", "Memory that VMs may use, by host.");
    for host in state.members() {
        page.sample("pool_host_memory_bytes", &labels(host), host.vm_memory.0);
    }
    page.metric("pool_host_memory_reserved_bytes", "gauge", "Memory that VMs have reserved, by host.");
    for host in state.members() {
        page.sample("pool_host_memory_reserved_bytes", &labels(host), of(host).memory.0);
    }
    page.metric("pool_host_vcpus_reserved", "gauge", "vCPUs of the VMs, by host.");
    for host in state.members() {
        page.sample("pool_host_vcpus_reserved", &labels(host), of(host).vcpus);
    }
    page.gauge("pool_ha_braked", "Whether recovery is on hold.", state.settings.ha_braked.into());
    page.gauge("pool_ha_disarmed", "Whether recovery is disabled.", state.settings.ha_disarmed.into());
}

fn disks(page: &mut Page, state: &PoolState) {
    let labels = |store: &Store<'_>| {
        let (host, disk) = (&store.host.name, quoted(&store.name()));
        format!("{{host=\"{host}\",disk=\"{disk}\"}}")
    };
    page.metric("pool_disk_up", "gauge", "Whether each disk of a host can be used.");
    for store in state.stores() {
        page.sample("pool_disk_up", &labels(&store), (store.is_up() && store.incarnation().is_some()).into());
    }
    page.metric("pool_disk_used_bytes", "gauge", "Space used on each disk.");
    for store in state.stores() {
        page.sample("pool_disk_used_bytes", &labels(&store), store.space().map_or(0, |space| space.used.0));
    }
    page.metric("pool_disk_capacity_bytes", "gauge", "Size of each disk.");
    for store in state.stores() {
        let bytes = store.space().map_or(0, |space| space.capacity.0);
        page.sample("pool_disk_capacity_bytes", &labels(&store), bytes);
    }
}

/// Escapes a path for use as a label value; a path may contain any character except control characters.
fn quoted(text: &str) -> String {
    text.replace('\\', "\\\\").replace('"', "\\\"")
}

fn objects(page: &mut Page, state: &PoolState) {
    let name = "pool_vms";
    page.metric(name, "gauge", "VMs by state.");
    let words = [
        VmState::Starting,
        VmState::Running,
        VmState::Stopping,
        VmState::Stopped,
        VmState::Paused,
        VmState::Suspended,
        VmState::Migrating,
        VmState::Recovering,
        VmState::Failed,
        VmState::Importing,
    ];
    for word in words {
        let value = count(state.vms.values().filter(|vm| state.vm_state(vm) == word));
        page.sample(name, &format!("{{state=\"{word}\"}}"), value);
    }
    page.gauge("pool_volumes", "Volumes.", state.listed_volumes().count() as u64);
    let degraded = state.listed_volumes().filter(|volume| volume.isr.len() < volume.replicas.len());
    page.gauge("pool_volumes_degraded", "Volumes with a replica that is not in sync.", count(degraded));
    let stalled = state.listed_volumes().filter(|volume| volume.isr.len() < volume.min_isr());
    page.gauge(
        "pool_volumes_below_min",
        "Volumes with fewer in-sync replicas than writes need.",
        count(stalled),
    );
    page.gauge("pool_images", "Images.", state.images.len() as u64);
}

fn alerts(page: &mut Page, seen: &Observation) {
    let name = "pool_alerts";
    page.metric(name, "gauge", "Alerts that are raised, by kind.");
    let is_raised = |alert: &&Alert| alert.is_raised();
    for rule in &RULES {
        let of_kind = seen.state.alerts.values().filter(is_raised).filter(|alert| alert.kind == rule.kind);
        let value = match rule.kind {
            AlertKind::NoQuorum => u64::from(seen.silence.as_secs() >= rule.after_s),
            _ => count(of_kind),
        };
        let labels = format!("{{alert=\"{}\",severity=\"{}\"}}", rule.word, rule.severity.as_str());
        page.sample(name, &labels, value);
    }
}

fn work(page: &mut Page, state: &PoolState) {
    let name = "pool_tasks";
    page.metric(name, "gauge", "Tasks in the pool's history, by state.");
    let words = ["running", "done", "failed", "cancelled"];
    for word in words {
        let value = count(state.tasks.values().filter(|task| task.state.as_str() == word));
        page.sample(name, &format!("{{state=\"{word}\"}}"), value);
    }
    let late = state.tasks.values().filter(|task| matches!(task.state, TaskState::Failed { .. }));
    page.gauge("pool_tasks_failed", "Failed tasks in the pool's history.", count(late));
    let (queued, moving): (Vec<_>, Vec<_>) = state.running_migrations().partition(|it| it.is_queued());
    page.gauge("pool_migrations_running", "Migrations in progress.", count(moving.iter()));
    page.gauge(
        "pool_migrations_queued",
        "Migrations that are queued behind other migrations.",
        count(queued.iter()),
    );
    let records = || state.migrations.values().filter_map(|migration| migration.record.as_ref());
    let sent = records().map(|record| record.bytes_sent).sum();
    page.gauge("pool_migration_sent_bytes", "Bytes sent by the migrations in the pool's history.", sent);
    let worst = records().map(|record| record.blackout_ms).fold(0.0, f64::max);
    // Truncating the downtime to whole microseconds loses nothing, since it is measured more coarsely than that.
    page.gauge(
        "pool_migration_blackout_max_us",
        "Longest downtime of the migrations in the pool's history.",
        (worst * 1000.0) as u64,
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    const DOCUMENTED: &str = include_str!("../../../../docs/metrics.md");

    fn page() -> String {
        render(&Observation {
            load: proto::v1::Figures::default(),
            filters: Default::default(),
            state: Arc::new(PoolState::default()),
            host: HostId(1),
            leads: true,
            has_leader: true,
            silence: Duration::ZERO,
            voters: 1,
            term: 2,
            vm_processes: 0,
            resident_bytes: 4096,
            facts: AgentFacts::default(),
            nbd: (0, 0),
        })
    }

    #[test]
    fn every_metric_is_documented_and_every_documented_one_exists() {
        let page = page();
        let metrics: BTreeSet<&str> =
            page.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()).collect();
        let rows = DOCUMENTED.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
        assert_eq!(metrics, rows.collect::<BTreeSet<_>>());
    }

    #[test]
    fn a_path_can_t_end_its_label() {
        assert_eq!(quoted(r#"h1:/mnt/a"b\c"#), r#"h1:/mnt/a\"b\\c"#);
    }

    #[test]
    fn each_sample_follows_its_type_and_has_a_number() {
        for line in page().lines().filter(|line| !line.starts_with('#')) {
            let (name, value) = line.rsplit_once(' ').unwrap();
            assert!(name.starts_with("pool_") && value.parse::<u64>().is_ok(), "{line}");
        }
        assert!(page().contains("pool_raft_is_leader 1\n"));
    }
}
