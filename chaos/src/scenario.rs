//! Scenarios: scripted sequences of faults and commands, in human-readable files.
//!
//! One VM, `web`, runs with a replicated volume. The file's steps run once for each of its `phases`, or once if it has
//! none. The pool is then healed, verified and emptied as after a campaign, and the same checkers examine the
//! observations. A step that misses its deadline counts as stuck (I5).
//!
//! A migration phase may be over before it is observed. The fault then comes later than intended, and a note in the
//! timeline records the actual phase.

use anyhow::{Context, Result, bail};
use clap::ValueEnum;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use tests::pool::Timing;

use crate::mistake::Mistake;
use crate::people::SPARES;

/// Names of the VM that every scenario runs, and of its volume.
pub(crate) const VM: &str = "web";
pub(crate) const VOLUME: &str = "web-disk";
/// Phases of a migration in their order. Only the VM processes know of `paused` and `released`.
pub(crate) const PHASES: [&str; 8] =
    ["intent", "prepared", "copying", "paused", "released", "committed", "done", "aborted"];

/// A scenario as parsed from its file.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Scenario {
    /// One-line description of the behaviour that the scenario expects from the pool.
    pub says: String,
    /// Number of hosts in the pool.
    #[serde(default = "three")]
    pub hosts: usize,
    /// Number of VMs. Only the simulation has the capacity for more than one.
    #[serde(default = "one")]
    pub vms: usize,
    /// Whether the VM runs on the q35 machine.
    #[serde(default)]
    pub q35: bool,
    /// Number of spare machines that may join.
    #[serde(default)]
    pub spares: usize,
    /// High-availability policy of the VM: `restart` or `none`.
    #[serde(default = "restart")]
    pub ha: String,
    /// Selects the pool's failure-detection timeouts: scaled down, or as in production.
    #[serde(default)]
    pub timing: Profile,
    /// Migration phases to test. The scenario's steps run once per phase, with `PHASE` replaced by the phase's name.
    #[serde(default)]
    pub phases: Vec<String>,
    /// The scenario's steps, in execution order.
    #[serde(rename = "step")]
    pub steps: Vec<Step>,
}

impl Scenario {
    /// Builds the scenario that makes an operator mistake once in each of its variants.
    #[must_use]
    pub fn of(mistake: Mistake) -> Self {
        let mut steps = vec![Step::Mistake(mistake); VARIANTS];
        steps.push(Step::InSync {});
        Self {
            says: mistake.says().to_owned(),
            hosts: three(),
            vms: one(),
            q35: false,
            spares: SPARES,
            ha: restart(),
            timing: Profile::Fast,
            phases: Vec::new(),
            steps,
        }
    }

    /// Whether any step is an operator mistake.
    #[must_use]
    pub fn has_mistakes(&self) -> bool {
        self.steps.iter().any(|step| matches!(step, Step::Mistake(_)))
    }
}

/// Number of variants tried for each operator mistake; most have two.
const VARIANTS: usize = 2;

fn three() -> usize {
    3
}

fn one() -> usize {
    1
}

fn restart() -> String {
    "restart".to_owned()
}

/// Timing profile of a pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Profile {
    /// Scaled down: a host counts as down after 3 seconds
    #[default]
    Fast,
    /// Production timing: a host counts as down after 15 seconds
    Default,
}

impl Profile {
    /// Returns the harness's timing setting for this profile.
    #[must_use]
    pub fn timing(self) -> Timing {
        match self {
            Self::Fast => Timing::Fast,
            Self::Default => Timing::Default,
        }
    }
}

/// Selects a host by its role at the time that a step runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// The source host of the last `migrate`, or the VM's current host if there was none.
    Source,
    /// The target host of the scenario's last `migrate` step.
    Target,
    /// The host that currently runs the scenario's VM.
    Owner,
    /// The first host that has a replica and doesn't run the VM.
    Replica,
    /// The second of the hosts that store a replica of the VM's disk but don't run the VM.
    OtherReplica,
    /// The first host that neither runs the VM nor has a replica.
    Spare,
    /// The host selected by the scenario's last `mark` step.
    Marked,
    /// The host that is the current Raft leader.
    Leader,
}

/// The kind of fault that a `strike` step injects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Blow {
    /// Kills the daemon with SIGKILL.
    KillDaemon,
    /// Kills the daemon and the VM processes with SIGKILL.
    KillHost,
    /// Kills the VM's process with SIGKILL.
    KillVm,
    /// Suspends the VM's process with SIGSTOP.
    StopVm,
    /// Suspends the daemon and the VM processes with SIGSTOP.
    StopHost,
    /// Suspends the daemon with SIGSTOP.
    StopDaemon,
    /// Partitions the host from all other hosts.
    CutHost,
    /// Cuts the network link between the step's `at` and `from` hosts.
    CutPair,
    /// Drops all packets that the host sends to the host `from`.
    CutOneWay,
    /// Partitions the host and the host `from` from all other hosts; the two can still reach each other.
    CutTogether,
    /// Drops the host's control traffic between daemons; its replicas stay reachable.
    CutControl,
    /// Drops the host's storage traffic, between owners and replicas, in both directions.
    CutStorage,
    /// Drops migration traffic to and from the host.
    CutMigration,
    /// Drops a quarter of the packets to and from the host.
    LosePackets,
    /// Limits the host's link to 8 Mbit/s.
    SlowLink,
    /// Uses up all free space on the host's disk.
    FillDisk,
    /// Makes reads of segments fail with EIO.
    FailReads,
    /// Makes writes of segments fail with EIO.
    FailWrites,
    /// Makes syncs fail with EIO.
    FailSyncs,
    /// Delays each sync by 0.8 s.
    SlowSyncs,
    /// Sets the daemon's clock three days ahead.
    ClockAhead,
    /// Sets the daemon's clock three days back.
    ClockBack,
    /// Delays half of the calls to the daemon by up to 0.8 s.
    DelayCalls,
    /// Delivers every call to the daemon twice; the duplicate arrives up to three seconds later.
    RepeatCalls,
    /// Limits further memory allocations of the host's processes to 24 MiB.
    Squeeze,
    /// Kills the daemon and flips bits in its Raft log.
    FlipLog,
    /// Kills the daemon and flips bits in its newest Raft snapshot.
    FlipSnapshot,
    /// Flips bits in the host's segment files.
    FlipBits,
    /// Kills all processes of all hosts with SIGKILL.
    ColdBoot,
    /// Cuts the host's power, which also loses unsynced writes.
    CutPower,
    /// Cuts the power of all hosts.
    CutAllPower,
}

/// One step of a chaos scenario.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Step {
    /// Starts a migration of the VM to another host without waiting for it.
    Migrate {
        /// Bandwidth limit per second, such as `2MiB`.
        bandwidth: Option<String>,
    },
    /// Waits until the migration has reached a phase.
    WaitPhase(String),
    /// Injects a fault, which lasts until `heal`.
    Strike {
        /// The kind of fault to inject.
        blow: Blow,
        /// The host to inject the fault into.
        at: Role,
        /// For a fault on a network link, the host at the other end of the link from `at`.
        from: Option<Role>,
    },
    /// Keeps the faults active for this multiple of the host-down timeout.
    Hold(f64),
    /// Undoes the injected faults: all of them, or the oldest `first`.
    Heal {
        /// Number of faults to undo, oldest first; `None` undoes all.
        first: Option<usize>,
    },
    /// Requests cancellation of the migration, which may come too late.
    Cancel {},
    /// Runs `poolctl`. `OWNER`, `REPLICA`, `MARKED` and `SPARE` stand for the hosts with those roles.
    Poolctl {
        /// The arguments of `poolctl`.
        run: String,
        /// The `poolctl` exit codes that count as success for this scenario step.
        codes: Vec<i32>,
    },
    /// Waits until the migration has ended, and requires one of these outcomes.
    MigrationEnds(Vec<String>),
    /// Waits until the VM runs and its guest sends heartbeats.
    Runs {},
    /// Waits until the VM shows a problem and an alert, and follows the remedy. A host that must be off is powered off.
    Remedy {},
    /// Waits until every replica of the volume is in sync.
    InSync {},
    /// Remembers the selected host, so that later scenario steps can refer to it by the role `marked`.
    Mark(Role),
    /// Waits until the pool reports a host in the given state.
    WaitHost {
        /// The host to wait for.
        at: Role,
        /// The host state to wait for, such as `lost`.
        state: String,
    },
    /// Tells the checks that the host may no longer be a pool member, so its daemon is allowed to exit until a `rejoin`
    /// step.
    Outside(Role),
    /// Reinstalls a host named in an earlier `outside` step and joins it to the pool again, unless it has come back by
    /// itself.
    Rejoin(Role),
    /// Exports the volume of stamped blocks from a host, and connects to it.
    Export(Role),
    /// Writes this block through the last `export`. The write may remain unanswered.
    Write(u64),
    /// Joins all spare machines concurrently.
    Join {},
    /// Simulates an operator mistake and the recovery from it.
    Mistake(Mistake),
    /// Runs clients that create and delete volumes and VMs.
    Load {
        /// How long the clients run, in seconds.
        seconds: u64,
    },
}

/// Loads all scenarios of a directory, keyed by file name without extension.
///
/// # Errors
/// Fails if a file can't be read or is not a valid scenario.
pub fn load_all(folder: &Path) -> Result<BTreeMap<String, Scenario>> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(folder).with_context(|| format!("read {}", folder.display()))? {
        let path = entry?.path();
        let name = path.file_stem().and_then(|name| name.to_str()).unwrap_or_default().to_owned();
        all.insert(name, load(&path)?);
    }
    Ok(all)
}

/// Loads the scenario in a file.
///
/// # Errors
/// Fails if the file can't be read or is not a valid scenario.
pub fn load(path: &Path) -> Result<Scenario> {
    let text = fs::read_to_string(path).with_context(|| format!("read {}", path.display()))?;
    parse(&text).with_context(|| format!("{} is no scenario", path.display()))
}

fn parse(text: &str) -> Result<Scenario> {
    let scenario: Scenario = toml::from_str(text)?;
    if !matches!(scenario.ha.as_str(), "restart" | "none") {
        bail!("`{}` is neither `restart` nor `none`", scenario.ha);
    }
    let known = |phase: &String| PHASES.contains(&phase.as_str());
    if let Some(unknown) = scenario.phases.iter().find(|phase| !known(phase)) {
        bail!("`{unknown}` is no phase of a migration; they are {PHASES:?}");
    }
    Ok(scenario)
}

#[cfg(test)]
mod tests_of_files {
    use super::*;

    #[test]
    fn every_file_of_the_folder_is_a_scenario() {
        let all = load_all(&Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios")).unwrap();
        assert!(all.len() >= 10, "{:?}", all.keys());
        for (name, scenario) in all {
            // Every chaos scenario must end by waiting for the VM to run or its replicas to be in sync; otherwise it
            // would detect no failure.
            assert!(matches!(scenario.steps.last(), Some(Step::Runs {} | Step::InSync {})), "{name}");
            let meant =
                scenario.steps.iter().any(|step| matches!(step, Step::WaitPhase(phase) if phase == "PHASE"));
            assert_eq!(
                meant,
                !scenario.phases.is_empty(),
                "{name}: phases without a use, or the other way round"
            );
        }
    }

    #[test]
    fn what_no_scenario_knows_is_refused() {
        let good = "says = \"x\"\n[[step]]\nstrike = { blow = \"kill-host\", at = \"owner\" }\n";
        assert!(parse(good).is_ok());
        assert!(parse(&good.replace("kill-host", "kill-moon")).is_err());
        assert!(parse(&good.replace("says", "phases = [\"lunch\"]\nsays")).is_err());
        assert!(parse(&good.replace("says", "color = 1\nsays")).is_err());
    }
}
