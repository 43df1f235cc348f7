//! Takes a pool to its limits of hosts and volumes, and measures its costs at a tenth of each limit and at the limit.

use super::growth::extra_cpu_ms;
use super::{Bench, Measurement, SETTLE, core_percent, cpu_ms, highest, rest};
use anyhow::{Context as _, Result};
use serde_json::json;
use std::time::{Duration, Instant};
use types::limits::pool::{HOSTS_MAX, VOLUMES_MAX};

/// Number of times that each change is repeated.
const CHANGES: usize = 50;
/// A multiple of the interval between the probes of a private network.
const PERIOD: Duration = Duration::from_secs(15);
const PROBED_HOSTS: usize = 24;
const PROBED_NETWORKS: usize = 10;

impl Bench {
    pub(super) fn grow_hosts(&mut self) -> Result<()> {
        for size in [HOSTS_MAX / 10, PROBED_HOSTS, HOSTS_MAX] {
            while self.pool.hosts().len() < size {
                self.pool.add_host()?;
            }
            self.pool.wait_hosts_up()?;
            self.steady_costs(&format!("{size} hosts"))?;
            if size <= PROBED_HOSTS {
                self.probes()?;
            }
        }
        Ok(())
    }

    /// Compares the traffic on the first host's tunnels with one private network and with several.
    fn probes(&mut self) -> Result<()> {
        let namespace = self.pool.namespaces(0)?.0;
        let received_bytes = || -> Result<f64> {
            let links = ::tests::fabric::sh(&namespace, "ip -s -json link show type vxlan")?;
            let links: Vec<serde_json::Value> = serde_json::from_str(&links)?;
            Ok(links.iter().filter_map(|link| link["stats64"]["rx"]["bytes"].as_f64()).sum())
        };
        let mut rates = Vec::new();
        for numbers in [0..1, 1..PROBED_NETWORKS] {
            self.create_networks(numbers)?;
            rest(SETTLE)?;
            let before = received_bytes()?;
            rest(PERIOD)?;
            rates.push((received_bytes()? - before) / PERIOD.as_secs_f64() / 1000.0);
        }
        for number in 0..PROBED_NETWORKS {
            self.pool.run(&format!("net delete n{number}"))?;
        }
        self.figures.extend([
            Measurement::shown("… probes that reach a host, one network", rates[0], "kB/s"),
            Measurement::most(format!("… {PROBED_NETWORKS} networks ÷ one"), rates[1] / rates[0], "×", 1.1),
        ]);
        Ok(())
    }

    pub(super) fn grow_volumes(&mut self) -> Result<()> {
        let volume = |number| json!({ "name": format!("d{number}"), "size_bytes": 1 << 20 });
        let mut count = 0;
        for size in [VOLUMES_MAX / 10, VOLUMES_MAX] {
            self.calls("VolumeService/Create", (count..size - CHANGES).map(volume), 16)?;
            let create = || self.calls("VolumeService/Create", (size - CHANGES..size).map(volume), 1);
            let create_ms = highest(extra_cpu_ms(&self.daemons()?, create)?) / CHANGES as f64;
            count = size;
            self.steady_costs(&format!("{size} volumes"))?;
            let start = Instant::now();
            self.pool.poolctl(&["volume", "list"])?.ok()?;
            self.figures.extend([
                Measurement::shown("… `volume list`, elapsed", start.elapsed().as_secs_f64() * 1000.0, "ms"),
                Measurement::shown("… `volume create` on the busiest host", create_ms, "ms"),
            ]);
        }
        Ok(())
    }

    /// Measures what the pool costs while it is idle, and what an unrelated change costs it.
    pub(super) fn steady_costs(&mut self, what: &str) -> Result<()> {
        rest(SETTLE)?;
        let daemons = self.daemons()?;
        let idle_ms = highest(cpu_ms(&daemons, || rest(PERIOD))?);
        let labels = (0..CHANGES).map(|round| json!({ "host": "h1", "set": { "round": round.to_string() } }));
        let mut change_ms = extra_cpu_ms(&daemons, || self.calls("HostService/SetLabels", labels, 1))?;
        let leader_ms = change_ms.swap_remove(self.pool.leader().context("the pool has no leader")?.index());
        self.figures.extend([
            Measurement::shown(
                format!("{what}: busiest idle daemon, share of a core"),
                core_percent(idle_ms, PERIOD),
                "%",
            ),
            Measurement::shown("… a change on the leader", leader_ms / CHANGES as f64, "ms"),
            Measurement::shown("… on the busiest follower", highest(change_ms) / CHANGES as f64, "ms"),
            Measurement::shown("… memory of poold", self.memory_mib("VmRSS:")?, "MiB"),
        ]);
        Ok(())
    }
}
