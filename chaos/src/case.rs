//! Runs a scenario: applies its steps to a pool, once for each case.

use anyhow::{Context, Result, bail, ensure};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tests::disks::has_volatile_disks;
use tests::wait::{wait_for, wait_until};
use tests::{Host, Pool};

use crate::campaign::{self, Config};
use crate::fault::{DiskPart, Fault, Kept, Victim};
use crate::nbd::Export;
use crate::nemesis::{self, ActiveFault};
use crate::observation::{Part, Recorder, Seen};
use crate::pace::pause;
use crate::people::People;
use crate::plan::FaultMix;
use crate::report::Report;
use crate::scenario::{Blow, PHASES, Role, Scenario, Step, VM, VOLUME};
use crate::{finale, handover, members, pressure, stamps, workload};

/// Timeout for one scenario step, sized for two busy cores.
const STEP_DEADLINE: Duration = Duration::from_secs(60);
/// How long to retry a migration request, which is refused while the previous migration is being cleaned up.
const MIGRATE_DEADLINE: Duration = Duration::from_secs(30);

/// Returns the reason why a scenario can't run on this machine, if any.
#[must_use]
pub fn unsupported_reason(scenario: &Scenario) -> Option<String> {
    let strikes = |wanted: &[Blow]| {
        scenario.steps.iter().any(|step| matches!(step, Step::Strike { blow, .. } if wanted.contains(blow)))
    };
    if scenario.vms > 1 {
        let vms = scenario.vms;
        Some(format!(
            "{vms} VMs are for the simulation: `cargo test -p pool-state --test simulation scenario`"
        ))
    } else if strikes(&[Blow::CutPower, Blow::CutAllPower]) && !has_volatile_disks() {
        Some(
            "this machine makes no disks whose power can be cut: that takes ext4 and loop devices".to_owned(),
        )
    } else if strikes(&[Blow::Squeeze]) && !pressure::is_limited() {
        Some("this machine limits no memory: there is no control group for it".to_owned())
    } else {
        None
    }
}

/// Runs a scenario and checks the result.
///
/// # Errors
/// Fails if the pool can't be set up; the run then proves nothing.
pub fn run(scenario: &Scenario, dir: PathBuf) -> Result<Report> {
    if let Some(what) = unsupported_reason(scenario) {
        bail!(what);
    }
    let hosts = scenario.hosts;
    let timing = scenario.timing.timing();
    let (spares, ha) = (scenario.spares, scenario.ha.clone());
    let (duration, course) = (Duration::ZERO, FaultMix::Machines);
    let config = Config {
        seed: 0,
        duration,
        course,
        hosts,
        spares,
        vms: 1,
        q35_vms: campaign::q35_vms(scenario.q35.into(), 1),
        routers: false,
        ha,
        timing,
        dir,
    };
    let vms = [VM.to_owned()];
    campaign::run_watched(&config, |pool, recorder| {
        let people = scenario.has_mistakes().then(|| People::new(pool, recorder, &vms)).transpose()?;
        campaign::start_vms(&config, pool, recorder, &vms)?;
        recorder.add(Seen::Part { part: Part::Faults });
        let once = [String::new()];
        let phases = if scenario.phases.is_empty() { &once[..] } else { &scenario.phases };
        for phase in phases {
            let mut case = Case::new(&config, pool, recorder, people.as_ref());
            case.run(&scenario.steps, phase);
            // Undo any faults left by a failed case, so that they don't affect the next one.
            case.heal(usize::MAX);
            workload::record_state(pool, recorder);
        }
        finale::run(pool, recorder, &vms)
    })
}

/// One run of a scenario's steps, for one migration phase.
#[derive(Debug)]
struct Case<'a> {
    config: &'a Config,
    pool: &'a Pool,
    recorder: &'a Recorder,
    people: Option<&'a People<'a>>,
    /// The injected faults that have not been healed yet, oldest first.
    struck: Vec<(usize, ActiveFault)>,
    number: usize,
    /// Source host, target host and id of the last requested migration.
    last_migration: Option<(usize, usize, String)>,
    /// The host selected by the last `mark` step.
    marked: Option<usize>,
    /// Hosts that were removed or lost their state; their daemons may exit until they rejoin.
    outside: BTreeSet<usize>,
    export: Option<Export>,
}

impl<'a> Case<'a> {
    /// Creates a case that starts on a healthy pool.
    fn new(
        config: &'a Config,
        pool: &'a Pool,
        recorder: &'a Recorder,
        people: Option<&'a People<'a>>,
    ) -> Self {
        let seen = recorder.all();
        let number = seen.iter().filter(|seen| matches!(seen.seen, Seen::FaultBegins { .. })).count();
        Self {
            config,
            pool,
            recorder,
            people,
            struck: Vec::new(),
            number,
            last_migration: None,
            marked: None,
            outside: BTreeSet::new(),
            export: None,
        }
    }

    /// Runs a scenario's steps for one phase. A step that fails or times out is recorded as stuck, and the rest are
    /// skipped.
    fn run(&mut self, steps: &[Step], phase: &str) {
        if let Err(error) = self.wait_recovered() {
            return self.recorder.add(Seen::Stuck { what: format!("before case {phase}: {error:#}") });
        }
        self.note(format!("case begins {phase}"));
        for (index, step) in steps.iter().enumerate() {
            if let Err(error) = self.step(step, phase) {
                let what = format!("case {phase}, step {}: {error:#}", index + 1);
                self.recorder.add(Seen::Stuck { what });
                return;
            }
        }
    }

    /// Waits until the faults of earlier cases have no further effect. A connection stays silent until TCP retransmits, so
    /// a host can be declared down after its link has been healed.
    fn wait_recovered(&self) -> Result<()> {
        if self.number == 0 {
            return Ok(());
        }
        pause(self.config.lost());
        self.pool.wait_hosts_up()
    }

    fn note(&self, text: String) {
        self.recorder.add(Seen::Note { text });
    }

    fn step(&mut self, step: &Step, phase: &str) -> Result<()> {
        match step {
            Step::Migrate { bandwidth } => self.migrate(bandwidth.as_deref()),
            Step::WaitPhase(wanted) => self.wait_phase(if wanted == "PHASE" { phase } else { wanted }),
            Step::Strike { blow, at, from } => self.strike(*blow, *at, *from),
            Step::Hold(times) => {
                pause(self.config.lost().mul_f64(*times));
                Ok(())
            }
            Step::Heal { first } => {
                self.heal(first.unwrap_or(usize::MAX));
                Ok(())
            }
            Step::Cancel {} => {
                let (_, _, id) = self.last_migration.as_ref().context("there is no migration")?;
                // The migration may be too far along to cancel, so a failure of the command is only logged.
                let output = self.pool.poolctl(&["migration", "cancel", id])?;
                self.note(format!("cancel ended with {}: {}", output.code, output.stderr.trim()));
                Ok(())
            }
            Step::Poolctl { run, codes } => self.poolctl(run, codes),
            Step::MigrationEnds(outcomes) => self.migration_ends(outcomes),
            Step::Runs {} => finale::wait_beating(self.pool, VM, STEP_DEADLINE).map(drop),
            Step::Remedy {} => {
                let struck = crate::waits::follow_remedy(self.pool, self.recorder, VM, self.number)?;
                self.struck.extend(struck.map(|struck| (self.number, struck)));
                self.number += 1;
                Ok(())
            }
            Step::Mark(role) => {
                self.marked = Some(self.role(*role)?);
                Ok(())
            }
            Step::WaitHost { at, state } => {
                let host = self.pool.host(self.role(*at)?);
                self.pool.wait_host_state(host.name(), state, STEP_DEADLINE)
            }
            Step::Outside(role) => {
                let host = self.role(*role)?;
                self.outside.insert(host);
                Ok(())
            }
            Step::Rejoin(role) => self.rejoin(*role),
            Step::Export(role) => self.export(*role),
            Step::Write(block) => self.write(*block),
            Step::Join {} => self.join_all(),
            Step::Load { seconds } => self.load(*seconds),
            Step::Mistake(mistake) => {
                let people = self.people.context("nobody is there")?;
                people.make(self.number, *mistake, self.number as u64);
                self.number += 1;
                Ok(())
            }
            Step::InSync {} => {
                wait_for(STEP_DEADLINE, "every replica is in sync", || {
                    let replicas = self.replicas()?;
                    Ok(!replicas.is_empty() && replicas.iter().all(|replica| replica["state"] == "in-sync"))
                })?;
                workload::record_state(self.pool, self.recorder);
                Ok(())
            }
        }
    }

    fn export(&mut self, role: Role) -> Result<()> {
        let host = self.pool.host(self.role(role)?).name();
        self.export = Some(wait_until(STEP_DEADLINE, "the export opens", || {
            stamps::open_at(self.pool, host).map(Some)
        })?);
        Ok(())
    }

    fn write(&mut self, block: u64) -> Result<()> {
        let export = self.export.as_mut().context("`write` needs an earlier `export`")?;
        stamps::write(self.recorder, export, 0, block, rand::random());
        Ok(())
    }

    fn owner(&self) -> Result<usize> {
        Ok(self.pool.host_named(&self.pool.vm_host(VM)?)?.index())
    }

    fn role(&self, role: Role) -> Result<usize> {
        let with_replica = |nth| {
            let owner = self.owner()?;
            let mut others = self.hosts_of_replicas()?.into_iter().filter(|&host| host != owner);
            others.nth(nth).context("the volume has too few replicas")
        };
        match (role, &self.last_migration) {
            (Role::Source, Some((source, _, _))) => Ok(*source),
            (Role::Target, Some((_, target, _))) => Ok(*target),
            (Role::Target, None) => bail!("there is no migration that has a target"),
            (Role::Source, None) | (Role::Owner, _) => self.owner(),
            (Role::Replica, _) => with_replica(0),
            (Role::OtherReplica, _) => with_replica(1),
            (Role::Marked, _) => self.marked.context("no host was marked"),
            (Role::Spare, _) => {
                let (owner, replicas) = (self.owner()?, self.hosts_of_replicas()?);
                let mut members = self.pool.hosts().iter().filter(|host| host.is_member());
                let spare = members.find(|host| host.index() != owner && !replicas.contains(&host.index()));
                Ok(spare.context("every host has the VM or a replica")?.index())
            }
            (Role::Leader, _) => Ok(self.pool.leader()?.index()),
        }
    }

    fn replicas(&self) -> Result<Vec<serde_json::Value>> {
        let volume = self.pool.json(&["volume", "show", VOLUME])?;
        Ok(volume["replicas"].as_array().cloned().unwrap_or_default())
    }

    /// Returns the indexes of the hosts that have a replica of the volume.
    fn hosts_of_replicas(&self) -> Result<BTreeSet<usize>> {
        Ok(self.pool.replica_hosts(VOLUME)?.iter().map(|host| host.index()).collect())
    }

    fn migrate(&mut self, bandwidth: Option<&str>) -> Result<()> {
        let (source, target) = (self.owner()?, self.role(Role::Replica)?);
        let mut arguments = vec!["vm", "migrate", VM, "--to", self.pool.host(target).name(), "--async"];
        arguments.extend(bandwidth.map(|limit| ["--bandwidth", limit]).into_iter().flatten());
        // QEMU does not compress pages, so a limited migration would not converge and never reach its later phases.
        if self.config.q35_vms > 0 {
            arguments.extend(["--policy", "must-finish"]);
        }
        let known = self.pool.items(&["migration", "list"])?.len();
        wait_until(MIGRATE_DEADLINE, "the pool accepts a migration", || {
            self.pool.json(&arguments).map(Some)
        })?;
        let id = wait_until(MIGRATE_DEADLINE, "the migration is listed", || {
            let all = self.pool.items(&["migration", "list"])?;
            let newest = all.iter().filter_map(|record| record["id"].as_str()).max_by_key(|id| number(id));
            Ok(newest.filter(|_| all.len() > known).map(ToOwned::to_owned))
        })?;
        self.last_migration = Some((source, target, id));
        Ok(())
    }

    fn migration(&self) -> Result<serde_json::Value> {
        let (_, _, id) = self.last_migration.as_ref().context("there is no migration")?;
        self.pool.json(&["migration", "show", id])
    }

    fn wait_phase(&mut self, wanted: &str) -> Result<()> {
        if matches!(wanted, "paused" | "released") {
            let (source, _, id) = self.last_migration.as_ref().context("there is no migration")?;
            let has_failed = || Ok(self.migration()?["outcome"] == handover::FAILED);
            let seen = handover::wait_phase(self.pool, *source, has_failed, wanted, STEP_DEADLINE)?;
            ensure!(seen != handover::FAILED, "migration {id} failed: {}", self.migration()?["error"]);
            self.note(format!("meant for phase {wanted}, came in phase {seen}"));
            return Ok(());
        }
        if wanted == "aborted" {
            self.step(&Step::Cancel {}, wanted)?;
        }
        let place = |phase: &str| PHASES.iter().position(|&known| known == phase);
        let seen = wait_until(STEP_DEADLINE, &format!("the migration is {wanted}"), || {
            let record = self.migration()?;
            let phase = record["phase"].as_str().unwrap_or_default().to_owned();
            let reached = place(&phase) >= place(wanted) || record["outcome"] != "running";
            Ok(reached.then_some(phase))
        })?;
        self.note(format!("meant for phase {wanted}, came in phase {seen}"));
        Ok(())
    }

    fn strike(&mut self, blow: Blow, at: Role, from: Option<Role>) -> Result<()> {
        let fault = self.fault(blow, at, from)?;
        if let Fault::FlipKept { victim: Victim::Host(host), .. } = fault {
            self.outside.insert(host);
        }
        let number = self.number;
        self.number += 1;
        let struck = nemesis::strike(self.pool, &[VM.to_owned()], fault, |struck| {
            self.recorder.add(Seen::FaultBegins { number, fault, struck: struck.to_owned() });
        })?;
        self.struck.push((number, struck));
        Ok(())
    }

    fn fault(&self, blow: Blow, at: Role, from: Option<Role>) -> Result<Fault> {
        let victim = Victim::Host(self.role(at)?);
        let other = || self.role(from.context("a link has two ends: say `from`")?);
        let (away_ms, order) = (0, self.number as u64);
        Ok(match blow {
            Blow::KillDaemon => Fault::KillDaemon { victim, away_ms },
            Blow::KillHost => Fault::KillHost { victim, away_ms },
            Blow::KillVm => Fault::KillVm { vm: 0 },
            Blow::StopVm => Fault::StopVm { vm: 0, away_ms },
            Blow::StopHost => Fault::StopHost { victim, away_ms },
            Blow::StopDaemon => Fault::StopDaemon { victim, away_ms },
            Blow::CutHost => Fault::CutHost { victim, away_ms },
            Blow::CutPair => Fault::CutPair { victim, other: other()?, away_ms },
            Blow::CutOneWay => Fault::CutOneWay { victim, to: other()?, away_ms },
            Blow::CutTogether => {
                let side = 1 << self.role(at)? | 1 << other()?;
                Fault::CutHalves { side, away_ms }
            }
            Blow::CutControl => Fault::CutTraffic { victim, traffic: tests::Traffic::Control, away_ms },
            Blow::CutStorage => Fault::CutTraffic { victim, traffic: tests::Traffic::Storage, away_ms },
            Blow::CutMigration => Fault::CutTraffic { victim, traffic: tests::Traffic::Migration, away_ms },
            Blow::LosePackets => Fault::LosePackets { victim, percent: 25, away_ms },
            Blow::SlowLink => Fault::SlowLink { victim, kbit_per_s: 8_000, away_ms },
            Blow::FillDisk => Fault::FillDisk { victim, away_ms },
            Blow::FailReads => Fault::FailDisk { victim, part: DiskPart::Reads, away_ms },
            Blow::FailWrites => Fault::FailDisk { victim, part: DiskPart::Writes, away_ms },
            Blow::FailSyncs => Fault::FailDisk { victim, part: DiskPart::Syncs, away_ms },
            Blow::SlowSyncs => Fault::SlowSyncs { victim, delay_ms: 800, away_ms },
            Blow::ClockAhead => Fault::ShiftClock { victim, seconds: 3 * 24 * 3600, away_ms },
            Blow::ClockBack => Fault::ShiftClock { victim, seconds: -3 * 24 * 3600, away_ms },
            Blow::DelayCalls => Fault::DelayCalls { victim, delay_ms: 800, percent: 50, away_ms },
            Blow::RepeatCalls => Fault::RepeatCalls { victim, later_ms: 3_000, percent: 100, away_ms },
            Blow::Squeeze => Fault::Squeeze { victim, mebibytes: 24, away_ms },
            Blow::FlipBits => Fault::FlipBits { victim, bits: 32 },
            Blow::FlipLog => Fault::FlipKept { victim, kept: Kept::Log, bits: 64, away_ms },
            Blow::FlipSnapshot => Fault::FlipKept { victim, kept: Kept::Snapshot, bits: 4, away_ms },
            Blow::ColdBoot => Fault::ColdBoot { order, away_ms },
            Blow::CutPower => Fault::CutPower { victim, away_ms },
            Blow::CutAllPower => Fault::CutAllPower { order, away_ms },
        })
    }

    /// Undoes the `first` oldest injected faults.
    fn heal(&mut self, first: usize) {
        for (number, struck) in self.struck.drain(..first.min(self.struck.len())) {
            if let Err(error) = nemesis::undo(self.pool, self.recorder, &struck) {
                let text = format!("fault {number} was not undone: {error:#}");
                self.recorder.add(Seen::Note { text });
            }
            self.recorder.add(Seen::FaultEnds { number });
        }
        let away = |host: usize| {
            self.outside.contains(&host) || self.struck.iter().any(|(_, struck)| struck.takes_daemon(host))
        };
        let gone = |host: &&Host| host.is_member() && host.daemon().is_none() && !away(host.index());
        for host in self.pool.hosts().iter().filter(gone) {
            let text = format!("ended by itself; end of its log:\n{}", host.log_tail());
            self.recorder.add(Seen::Crash { program: format!("poold of {}", host.name()), text });
            host.start_daemon().ok();
        }
    }

    fn poolctl(&self, run: &str, codes: &[i32]) -> Result<()> {
        // Replace placeholders such as `OWNER` with host names. Resolve only those that the command uses, since others
        // may have no value: a stopped VM has no host.
        let own = |word: &str| -> Result<String> {
            let role = match word {
                "OWNER" => Role::Owner,
                "REPLICA" => Role::Replica,
                "MARKED" => Role::Marked,
                "SPARE" => Role::Spare,
                _ => return Ok(word.to_owned()),
            };
            Ok(self.pool.host(self.role(role)?).name().to_owned())
        };
        let words = run.split_ascii_whitespace().map(own).collect::<Result<Vec<String>>>()?;
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let output = self.pool.poolctl(&words)?;
        if !codes.contains(&output.code) {
            bail!("`{run}` ended with {} instead of {codes:?}: {}", output.code, output.stderr.trim());
        }
        Ok(())
    }

    /// Reinstalls the machine that has `role` and joins it to the pool as a new host, unless its daemon is already up
    /// again under the old host identity.
    fn rejoin(&mut self, role: Role) -> Result<()> {
        let host = self.pool.host(self.role(role)?);
        if !self.outside.remove(&host.index()) {
            return Ok(());
        }
        // `host show` fails for a host that was removed.
        let is_up =
            || self.pool.json(&["host", "show", host.name()]).is_ok_and(|shown| shown["state"] == "up");
        if host.daemon().is_some() && is_up() {
            self.note(format!("{} has come back by itself", host.name()));
            return Ok(());
        }
        members::replace(self.pool, self.recorder, host)
    }

    /// Joins all spare machines concurrently, each with its own token.
    fn join_all(&self) -> Result<()> {
        let spares = self.pool.hosts().iter().filter(|host| !host.is_member());
        std::thread::scope(|scope| {
            let joins: Vec<_> = spares.map(|host| scope.spawn(|| members::join(self.pool, host))).collect();
            joins.into_iter().try_for_each(|join| join.join().expect("a join does not panic"))
        })
    }

    /// Runs the campaign workload for `seconds`.
    fn load(&self, seconds: u64) -> Result<()> {
        let (stop, vms) = (AtomicBool::new(false), [VM.to_owned()]);
        let load = workload::Workload {
            pool: self.pool,
            recorder: self.recorder,
            vms: &vms,
            stop: &stop,
            seed: self.config.seed,
        };
        std::thread::scope(|scope| {
            scope.spawn(|| load.change_objects());
            scope.spawn(|| load.race(0));
            scope.spawn(|| load.race(1));
            pause(Duration::from_secs(seconds));
            stop.store(true, Ordering::Relaxed);
        });
        Ok(())
    }

    fn migration_ends(&self, outcomes: &[String]) -> Result<()> {
        let record = wait_until(STEP_DEADLINE, "the migration ends", || {
            let record = self.migration()?;
            Ok((record["outcome"] != "running").then_some(record))
        })?;
        let outcome = record["outcome"].as_str().unwrap_or_default().to_owned();
        self.recorder.add(Seen::Migration {
            vm: VM.to_owned(),
            outcome: outcome.clone(),
            blackout_ms: record["blackout_ms"].as_f64(),
            total_ms: record["total_ms"].as_f64(),
        });
        if !outcomes.contains(&outcome) {
            bail!("the migration ended as {outcome} instead of {outcomes:?}: {}", record["error"]);
        }
        Ok(())
    }
}

/// Parses the number in an id such as `mig-21`.
fn number(id: &str) -> u64 {
    id.rsplit('-').next().and_then(|number| number.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests_of_needs {
    use super::*;
    use std::path::Path;

    #[test]
    fn a_scenario_that_this_machine_has_no_room_for_says_so() {
        let scenario = |name: &str| {
            let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios");
            crate::scenario::load(&folder.join(name)).unwrap()
        };
        assert_eq!(unsupported_reason(&scenario("cold-boot.toml")), None);
        assert!(unsupported_reason(&scenario("boot-storm.toml")).unwrap().contains("simulation"));
        assert_eq!(unsupported_reason(&scenario("power-cut-of-all.toml")).is_none(), has_volatile_disks());
    }
}
