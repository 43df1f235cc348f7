//! Merges the updates of the live stream, and formats them for `poolctl top`.

use crate::{
    cells::{bytes, timestamp},
    commands::labels::LabelFilter,
    failure::Failure,
    output::{Format, Object, table::Layout},
};
use proto::v1::{Figures, Host, LiveUpdate, Vm};
use serde::Serialize;
use std::collections::BTreeMap;

/// Maximum wait for metrics, which follow the first update unless the hosts have none yet.
const METRICS_WAIT_MS: u64 = 1500;

/// The hosts, VMs and metrics that the stream has delivered.
#[derive(Default)]
pub struct LiveState {
    first_ms: u64,
    time_ms: u64,
    hosts: BTreeMap<u64, Host>,
    vms: BTreeMap<u64, Vm>,
    metrics: BTreeMap<u64, Figures>,
}

impl LiveState {
    pub fn apply(&mut self, update: LiveUpdate) {
        if update.reset {
            *self = Self { first_ms: update.time_ms, ..Self::default() };
        }
        self.time_ms = update.time_ms;
        self.hosts.extend(update.hosts.into_iter().map(|host| (host.id, host)));
        self.hosts.retain(|id, host| !update.removed_hosts.contains(id) && host.state != "removed");
        self.vms.extend(update.vms.into_iter().map(|vm| (vm.id, vm)));
        self.vms.retain(|id, _| !update.removed_vms.contains(id));
        if !update.figures.is_empty() {
            self.metrics =
                update.figures.into_iter().filter_map(|it| Some((it.vm_id, it.figures?))).collect();
        }
        // An empty list means "unchanged", so the stream can't withdraw the metrics of the last VM.
        let is_live = |vm: &Vm| matches!(vm.state.as_str(), "running" | "paused" | "migrating" | "stopping");
        self.metrics.retain(|id, _| update.more || self.vms.get(id).is_some_and(is_live));
    }

    pub fn has_begun(&self) -> bool {
        self.first_ms > 0
    }

    pub fn awaits_metrics(&self) -> bool {
        let has_none = self.metrics.is_empty() && self.hosts.values().all(|host| host.cpu_permille.is_none());
        has_none && self.time_ms.abs_diff(self.first_ms) < METRICS_WAIT_MS
    }

    /// Returns the load of the hosts, and of the matching VMs that are placed on one.
    pub fn sample(
        &self,
        labels: &LabelFilter,
        host: Option<&str>,
        layout: &Layout,
    ) -> Result<Sample, Failure> {
        let is_shown = |name: &str| !name.is_empty() && host.is_none_or(|host| host == name);
        let hosts = self.hosts.values().filter(|host| is_shown(&host.name)).map(|host| HostLoad {
            name: host.name.clone(),
            state: host.state.clone(),
            cpu_permille: host.cpu_permille,
            memory_used_bytes: host.memory_used_bytes,
            vms: host.vms.len(),
        });
        let vms = self.vms.values().filter(|vm| is_shown(&vm.host) && labels.matches(&vm.labels)).map(|vm| {
            VmLoad {
                name: vm.name.clone(),
                state: vm.state.clone(),
                host: vm.host.clone(),
                metrics: self.metrics.get(&vm.id).copied(),
            }
        });
        let vms = layout.sorted(&vms.collect::<Vec<_>>())?.into_iter().cloned().collect();
        Ok(Sample { time_ms: self.time_ms, hosts: hosts.collect(), vms })
    }
}

/// The output of `poolctl top`.
#[derive(Serialize)]
pub struct Sample {
    time_ms: u64,
    hosts: Vec<HostLoad>,
    vms: Vec<VmLoad>,
}

impl Sample {
    pub fn text(&self) -> Result<String, Failure> {
        fn table<T: Object>(rows: &[T]) -> Result<String, Failure> {
            Layout::default().table(&rows.iter().collect::<Vec<_>>(), Format::Table)
        }
        let hosts = if self.hosts.is_empty() { String::new() } else { table(&self.hosts)? + "\n" };
        Ok(format!("{}\n\n{hosts}{}", timestamp(self.time_ms), table(&self.vms)?))
    }
}

impl Object for Sample {
    const KIND: &'static str = "Load";
    const COLUMNS: &'static [&'static str] = &["TIME"];
    const WIDE: &'static [&'static str] = &[];

    fn name(&self) -> String {
        self.vms.iter().map(Object::name).collect::<Vec<_>>().join("\n")
    }

    fn cells(&self) -> Vec<String> {
        vec![timestamp(self.time_ms)]
    }
}

fn percent(permille: u32) -> String {
    format!("{}.{}%", permille / 10, permille % 10)
}

#[derive(Serialize)]
struct HostLoad {
    name: String,
    state: String,
    cpu_permille: Option<u32>,
    memory_used_bytes: Option<u64>,
    vms: usize,
}

impl Object for HostLoad {
    const KIND: &'static str = "HostLoad";
    const COLUMNS: &'static [&'static str] = &["HOST", "STATE", "CPU", "MEMORY", "VMS"];
    const WIDE: &'static [&'static str] = &[];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn cells(&self) -> Vec<String> {
        let cpu = self.cpu_permille.map(percent).unwrap_or_default();
        let memory = self.memory_used_bytes.map(bytes).unwrap_or_default();
        vec![self.name(), self.state.clone(), cpu, memory, self.vms.to_string()]
    }
}

#[derive(Clone, Serialize)]
struct VmLoad {
    name: String,
    state: String,
    host: String,
    metrics: Option<Figures>,
}

impl Object for VmLoad {
    const KIND: &'static str = "VmLoad";
    const COLUMNS: &'static [&'static str] =
        &["NAME", "STATE", "HOST", "CPU", "MEMORY", "IOPS", "READ", "WRITE", "RX", "TX"];
    const WIDE: &'static [&'static str] = &[];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn cells(&self) -> Vec<String> {
        let mut row = vec![self.name(), self.state.clone(), self.host.clone()];
        if let Some(now) = &self.metrics {
            let operations = now.disk_reads_per_s.saturating_add(now.disk_writes_per_s);
            row.extend([percent(now.cpu_permille), bytes(now.memory_bytes), operations.to_string()]);
            let rates = [
                now.disk_read_bytes_per_s,
                now.disk_written_bytes_per_s,
                now.received_bytes_per_s,
                now.sent_bytes_per_s,
            ];
            row.extend(rates.map(|rate| bytes(rate) + "/s"));
        }
        row.resize(Self::COLUMNS.len(), String::new());
        row
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::v1::VmFigures;

    #[test]
    fn metrics_last_until_their_vm_fails_or_is_removed() {
        let vm = |id, state: &str| Vm {
            id,
            name: format!("v{id}"),
            state: state.into(),
            host: "h1".into(),
            ..Vm::default()
        };
        let load = |vm_id, cpu_permille| VmFigures {
            vm_id,
            figures: Some(Figures { cpu_permille, ..Figures::default() }),
        };
        let layout = Layout { sort: Some("-cpu".into()), ..Layout::default() };
        let mut state = LiveState::default();
        let mut after = |update| {
            state.apply(update);
            let vms = state.sample(&LabelFilter::default(), None, &layout).unwrap().vms;
            vms.iter().map(|vm| format!("{} {}", vm.name, vm.cells()[3])).collect::<Vec<_>>()
        };
        let (vms, figures) = (vec![vm(1, "running"), vm(2, "running")], vec![load(1, 95), load(2, 800)]);
        assert_eq!(after(LiveUpdate { vms, figures, ..Default::default() }), ["v2 80.0%", "v1 9.5%"]);
        assert_eq!(
            after(LiveUpdate { vms: vec![vm(2, "failed")], ..Default::default() }),
            ["v1 9.5%", "v2 "]
        );
        assert_eq!(after(LiveUpdate { removed_vms: vec![1], ..Default::default() }), ["v2 "]);
        assert!(after(LiveUpdate { reset: true, ..Default::default() }).is_empty());
    }
}
