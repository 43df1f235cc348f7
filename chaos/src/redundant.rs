//! The faults of a pool with two links and three zones.

use crate::fault::{Fault, Redundant, Victim};
use crate::pace;
use anyhow::Result;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};
use std::time::Duration;
use tests::{Host, Link, Pool, wait::wait_for};

pub const ZONES: &str = "abc";
const ONE_HOST_DEADLINE: Duration = Duration::from_secs(180);
const ALL_HOSTS_DEADLINE: Duration = Duration::from_secs(600);

pub fn prepare(pool: &Pool) -> Result<()> {
    pool.add_spare_link()?;
    pool.set_zones(ZONES.chars().cycle())
}

/// Returns rounds in which each fault occurs.
pub fn faults(seed: u64, vms: usize, lost_ms: u64) -> impl Iterator<Item = Fault> {
    let (mut random, away_ms) = (StdRng::seed_from_u64(seed), lost_ms * 5 / 3);
    let round = move || {
        let mut victim =
            || if random.random() { Victim::Leader } else { Victim::HostOfVm(random.random_range(0..vms)) };
        let [main, spare] = [Link::Main, Link::Spare].map(Redundant::CutLink);
        let cases = [main, main, spare, Redundant::KillZone, Redundant::ShortenRecovery, Redundant::Maintain];
        let mut faults = cases
            .map(|case| {
                let away_ms = match case {
                    Redundant::Maintain => 0,
                    Redundant::CutLink(_) => lost_ms,
                    _ => away_ms,
                };
                Fault::Redundant { case, victim: victim(), away_ms }
            })
            .to_vec();
        faults.extend([
            Fault::KillDaemon { victim: victim(), away_ms },
            Fault::StopDaemon { victim: victim(), away_ms },
        ]);
        faults.shuffle(&mut random);
        faults
    };
    std::iter::repeat_with(round).flatten()
}

/// Returns the positions of the hosts in the zone of the host at `index`.
pub fn zone_of(pool: &Pool, index: usize) -> Vec<usize> {
    (index % ZONES.len()..pool.hosts().len()).step_by(ZONES.len()).collect()
}

fn set_links(pool: &Pool, host: &Host, forwards: bool) -> Result<()> {
    [Link::Main, Link::Spare].into_iter().try_for_each(|link| pool.set_link(host.index(), link, forwards))
}

pub fn strike(pool: &Pool, host: &Host, case: Redundant) -> Result<()> {
    match case {
        Redundant::CutLink(link) => pool.set_link(host.index(), link, false),
        Redundant::KillZone => {
            zone_of(pool, host.index()).into_iter().try_for_each(|it| pool.host(it).kill9_host())
        }
        Redundant::ShortenRecovery => {
            pool.run("pool set recovery-time=20s")?;
            pace::pause(Duration::from_secs(2));
            set_links(pool, host, false)?;
            pool.run("pool set recovery-time=5s").map(drop)
        }
        Redundant::Maintain => maintain(pool, &[host.name()]),
    }
}

/// Runs `host maintain` for these hosts, or all, with a command that stops the host's daemon for a while. Like an
/// operator, it repeats `host maintain` if that stops at an obstacle.
pub fn maintain(pool: &Pool, hosts: &[&str]) -> Result<()> {
    let pids: String =
        pool.hosts().iter().filter_map(|it| Some(format!("{}={};", it.name(), it.daemon()?.pid))).collect();
    let script = format!(r#"{pids} eval "pid=\$$HOST"; kill -STOP $pid; sleep 5; kill -CONT $pid"#);
    let mut command = pool.poolctl_command(&["host", "maintain", "--no-reboot", "--run", &script]);
    command.args(hosts);
    let deadline = if hosts.is_empty() { ALL_HOSTS_DEADLINE } else { ONE_HOST_DEADLINE };
    wait_for(deadline, "the maintenance ends", || {
        tests::output::run(&mut command, deadline)?.ok().map(|_| true)
    })
}

/// Also cleans up after a fault that has failed half way.
pub fn undo(pool: &Pool, host: &Host) -> Result<()> {
    set_links(pool, host, true)?;
    let commands =
        ["pool set recovery-time=15s", "host maintain --abort", &format!("host uncordon {}", host.name())];
    commands.iter().try_for_each(|command| pool.run(command).map(drop))
}
