//! Measures what idle private networks cost a host.

use super::{Bench, IDLE, Measurement, SETTLE, core_percent, highest, rest};
use ::tests::wait::wait_for;
use anyhow::{Context as _, Result};
use std::ops::Range;
use std::time::Duration;
use types::limits::pool::NETWORKS_MAX;

/// Time for hundreds of routers to start, on hosts that share a machine.
const ROUTERS_DEADLINE: Duration = Duration::from_secs(300);
/// The unit of the times in `/proc/PID/stat`.
const TICK_MS: f64 = 10.0;

/// Returns the CPU time of a process and of the programs that it has run.
fn cpu_with_children_ms(pid: i32) -> Result<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let times = stat.rsplit(')').next().context("no process name")?.split_whitespace().skip(11).take(4);
    times.map(|ticks| Ok(ticks.parse::<f64>()? * TICK_MS)).sum()
}

impl Bench {
    /// The first host gets all routers. Alone it needs no lease for them, and with two more it extends all their gates.
    pub(super) fn grow_networks(&mut self) -> Result<()> {
        let mut count = 0;
        for size in [NETWORKS_MAX.div_ceil(10), NETWORKS_MAX] {
            self.create_networks(count..size)?;
            self.idle_networks(&format!("{size} idle networks on one host"))?;
            count = size;
        }
        for _ in 0..2 {
            self.pool.add_host()?;
        }
        wait_for(ROUTERS_DEADLINE, "the new hosts have all networks", || {
            let has_all = |host| -> Result<bool> {
                let links = ::tests::links::links(&self.pool.namespaces(host)?.0)?;
                Ok(links
                    .iter()
                    .filter(|link| link["ifname"].as_str().is_some_and(|it| it.starts_with("povl")))
                    .count()
                    == count)
            };
            Ok(has_all(1)? && has_all(2)?)
        })?;
        self.idle_networks("the same with two more hosts")
    }

    pub(super) fn create_networks(&self, numbers: Range<usize>) -> Result<()> {
        for number in numbers.clone() {
            self.pool.run(&format!("net create n{number} --private --plain"))?;
        }
        wait_for(ROUTERS_DEADLINE, "all routers run", || {
            let networks = self.pool.items(&["net", "list"])?;
            Ok(networks.iter().filter(|network| network["router"]["state"] == "running").count()
                == numbers.end)
        })
    }

    fn idle_networks(&mut self, what: &str) -> Result<()> {
        rest(SETTLE)?;
        let daemons = self.daemons()?;
        let used_ms = || daemons.iter().map(|pid| cpu_with_children_ms(*pid)).collect::<Result<Vec<_>>>();
        let before = used_ms()?;
        // Everything is checked again within a minute.
        let time = 2 * IDLE;
        rest(time)?;
        let most_ms = highest(used_ms()?.into_iter().zip(before).map(|(after, before)| after - before));
        self.figures.extend([
            Measurement::most(format!("{what}, share of a core"), core_percent(most_ms, time), "%", 5.0),
            Measurement::most("… peak memory of poold", self.memory_mib("VmHWM:")?, "MiB", 150.0),
        ]);
        Ok(())
    }
}
