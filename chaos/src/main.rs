//! `chaos --seed N --minutes M` runs one fault campaign; `chaos replay DIR` rechecks a recorded one. Exit codes: 0 ok,
//! 10 crash, 11 liveness, 12 correctness.

use anyhow::{Context as _, Result, bail};
use chaos::attach::{self, Target};
use chaos::campaign::{self, Config};
use chaos::case;
use chaos::html_report;
use chaos::mistake::Mistake;
use chaos::observation;
use chaos::people;
use chaos::plan::FaultMix;
use chaos::report::{Report, Sum, Verdict};
use chaos::scenario::{self, Profile, Scenario};
use chaos::series::Series;
use chaos::teeth::{self, Bounds, Detection};
use clap::{Parser, Subcommand};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// Length of each campaign in a long run: short enough for its timeline to be checked and read.
const LEG: Duration = Duration::from_secs(600);
/// Time limit for a chaos run that injects operator mistakes; exceeding it means that something is wrong.
const MISTAKES_MAX: Duration = Duration::from_secs(4 * 3600);
/// Minimum time that must remain of a long chaos run to start one last campaign; a shorter campaign would exercise
/// nothing.
const LAST_LEG_MIN: Duration = Duration::from_secs(30);

/// Injects faults into a pool of real processes under load, and checks its invariants.
#[derive(Debug, Parser)]
#[command(version)]
#[command(args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// Seed for faults and load; random by default. Printed first.
    #[arg(long)]
    seed: Option<u64>,
    /// Minutes of fault injection.
    #[arg(long, default_value_t = 1.0)]
    minutes: f64,
    /// Runs ten-minute campaigns with consecutive seeds for this many hours, each in DIR/SEED.
    #[arg(long, conflicts_with = "minutes")]
    hours: Option<f64>,
    /// Replaces a quarter of the injected faults with operator mistakes.
    #[arg(long)]
    people: bool,
    /// Injects only gray faults, with default timing.
    #[arg(long, conflicts_with_all = ["people", "timing"])]
    gray: bool,
    /// Fails links, zones and daemons of a pool with two links and three zones, with default timing.
    #[arg(long, conflicts_with_all = ["people", "timing", "gray"])]
    redundant: bool,
    /// Runs everything at once on five well-filled hosts, and checks that their use of resources levels off.
    #[arg(long, conflicts_with_all = ["people", "timing", "gray", "redundant", "hours", "hosts", "vms", "q35_vms"])]
    soak: bool,
    /// Takes HA or the disk from all guests but the first, follows the pool's remedies, and cuts the power at bad moments.
    #[arg(long, conflicts_with_all = ["people", "timing", "gray", "redundant", "soak"])]
    unprotected: bool,
    /// Gives each host the router of a private network, and checks that none runs twice.
    #[arg(long, conflicts_with = "people")]
    routers: bool,
    /// Number of hosts in the pool.
    #[arg(long, default_value_t = 3)]
    hosts: usize,
    /// Number of VMs under load.
    #[arg(long, default_value_t = 2)]
    vms: usize,
    /// Number of these VMs that run on the q35 machine.
    #[arg(long, default_value_t = 0)]
    q35_vms: usize,
    /// Timing profile of the pool.
    #[arg(long, value_enum, default_value_t = Profile::Fast)]
    timing: Profile,
    /// Directory for timeline, logs and report; default target/chaos/SEED.
    #[arg(long)]
    dir: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Rechecks the timeline of a run with the current checkers and rewrites its report
    Replay {
        /// Directory of the run
        dir: PathBuf,
    },
    /// Injects each kind of operator mistake under load and prints the outcomes
    People {
        /// Mistakes to inject, such as disk-emptied; all by default
        mistakes: Vec<String>,
        /// Number of times to inject each mistake
        #[arg(long, default_value_t = 10)]
        times: u64,
        /// Seed for the order of mistakes and their victims; random by default
        #[arg(long)]
        seed: Option<u64>,
        /// Directory for timeline, logs and report; default target/chaos/people
        #[arg(long)]
        dir: Option<PathBuf>,
    },
    /// Runs only the model-checked workload, which predicts every byte, with drains and killed hosts
    Model {
        /// Run backups, restores and `apply` instead of the operations on volumes
        #[arg(long)]
        backups: bool,
        /// Seed for operations and faults; random by default
        #[arg(long)]
        seed: Option<u64>,
        /// Minutes to run the workload
        #[arg(long, default_value_t = 1.0)]
        minutes: f64,
        /// Directory for timeline, logs and report; default target/chaos/SEED
        #[arg(long)]
        dir: Option<PathBuf>,
    },
    /// Disables one safety rule at a time and verifies that the checkers catch each
    Teeth {
        /// Safety rules to disable; all by default
        rules: Vec<String>,
        /// Seed of the first campaign for each rule
        #[arg(long, default_value_t = 20_261_125)]
        seed: u64,
        /// Minutes of faults in each campaign
        #[arg(long, default_value_t = 1.0)]
        minutes: f64,
        /// Number of campaigns after which a disabled rule counts as undetected
        #[arg(long, default_value_t = 5)]
        campaigns: u32,
    },
    /// Runs a campaign on an existing pool, such as an operator's test pool
    Attach(AttachArguments),
    /// Runs the scenario in a file
    Run {
        /// Scenario file, such as chaos/scenarios/divergent-tail.toml
        file: PathBuf,
        /// Directory for timeline, logs and report; default target/chaos/NAME
        #[arg(long)]
        dir: Option<PathBuf>,
    },
    /// Runs scenarios from chaos/scenarios, or the scenario of an operator mistake, by name
    Scenario {
        /// Scenario names, or `all` for the whole directory; without a name, lists them
        names: Vec<String>,
        /// Runs the VM on the q35 machine
        #[arg(long)]
        q35: bool,
    },
}

/// Options for a campaign on an existing pool.
#[derive(Debug, clap::Args)]
struct AttachArguments {
    /// Configuration file of poolctl, such as /etc/pool/admin.toml
    #[arg(long)]
    config: PathBuf,
    /// Program that injects faults into hosts, called as `PROGRAM strike KIND HOST` and `PROGRAM undo KIND HOST`
    #[arg(long)]
    faults: Option<PathBuf>,
    /// Seed for faults and load; random by default
    #[arg(long)]
    seed: Option<u64>,
    /// Minutes of load and fault injection
    #[arg(long, default_value_t = 1.0)]
    minutes: f64,
    /// Number of VMs under load
    #[arg(long, default_value_t = 2)]
    vms: usize,
    /// Timing profile of the pool
    #[arg(long, value_enum, default_value_t = Profile::Default)]
    timing: Profile,
    /// Directory for timeline and report; default target/chaos/SEED
    #[arg(long)]
    dir: Option<PathBuf>,
}

/// Returns the output directory of a run: `dir` if given, else `target/chaos/NAME`.
fn folder(dir: Option<PathBuf>, name: impl Display) -> Result<PathBuf> {
    match dir {
        Some(dir) => Ok(dir),
        None => Ok(tests::binaries::target_dir()?.join(format!("../chaos/{name}"))),
    }
}

/// Prints the seed and directory before a run, so that it can be reproduced, and returns the directory.
fn announce(seed: u64, dir: Option<PathBuf>) -> Result<PathBuf> {
    let dir = folder(dir, seed)?;
    let mut out = std::io::stdout();
    writeln!(out, "seed {seed}")?;
    writeln!(out, "directory {}", dir.display())?;
    Ok(dir)
}

fn main() -> Result<ExitCode> {
    let mut arguments = Arguments::parse();
    match arguments.command.take() {
        Some(Command::Replay { dir }) => {
            let report = html_report::write(&dir, &observation::read_timeline(&dir)?)?;
            return print_report(&report, &dir);
        }
        Some(Command::Scenario { names, q35 }) => return scenarios(&names, |scenario| scenario.q35 |= q35),
        Some(Command::Attach(arguments)) => return attach_to(arguments),
        Some(Command::People { mistakes, times, seed, dir }) => {
            return make_mistakes(&mistakes, times, seed.unwrap_or_else(rand::random), dir);
        }
        Some(Command::Model { backups, seed, minutes, dir }) => {
            let run = if backups { chaos::model_campaign::run_backups } else { chaos::model_campaign::run };
            let seed = seed.unwrap_or_else(rand::random);
            let config = config_of(
                seed,
                Duration::try_from_secs_f64(minutes * 60.0)?,
                announce(seed, dir)?,
                &arguments,
            );
            let _turn = tests::alone();
            // Use four hosts, so that a spare one can take over the replicas of a failed host or a drained disk.
            return print_report(
                &run(&Config { hosts: 4, vms: 0, q35_vms: 0, ..config.clone() })?,
                &config.dir,
            );
        }
        Some(Command::Run { file, dir }) => {
            let name = file.file_stem().and_then(|name| name.to_str()).unwrap_or("scenario");
            let report = run_scenario(name, &scenario::load(&file)?, dir)?;
            return Ok(ExitCode::from(report.verdict.exit_code()));
        }
        Some(Command::Teeth { rules, seed, minutes, campaigns }) => {
            return run_sabotage(&rules, Bounds { seed, minutes, campaigns });
        }
        None => {}
    }
    let seed = arguments.seed.unwrap_or_else(rand::random);
    if let Some(hours) = arguments.hours {
        return marathon(seed, Duration::try_from_secs_f64(hours * 3600.0)?, &arguments);
    }
    let dir = announce(seed, arguments.dir.clone())?;
    let config = config_of(seed, Duration::try_from_secs_f64(arguments.minutes * 60.0)?, dir, &arguments);
    let report = run_campaign(&config)?;
    Ok(ExitCode::from(report.verdict.exit_code()))
}

/// Runs a campaign and prints its report.
fn run_campaign(config: &Config) -> Result<Report> {
    let turn = tests::alone();
    let report = campaign::run(config)?;
    drop(turn);
    let _ = print_report(&report, &config.dir)?;
    Ok(report)
}

/// Returns the parameters of a soak test.
fn soak_config(seed: u64, duration: Duration, dir: PathBuf) -> Config {
    Config {
        seed,
        duration,
        course: FaultMix::Soak,
        hosts: 5,
        spares: 0,
        vms: 2,
        q35_vms: campaign::q35_vms(1, 2),
        routers: true,
        ha: "restart".to_owned(),
        timing: Profile::Default.timing(),
        dir,
    }
}

fn config_of(seed: u64, duration: Duration, dir: PathBuf, arguments: &Arguments) -> Config {
    if arguments.soak {
        return soak_config(seed, duration, dir);
    }
    Config {
        seed,
        duration,
        course: match (arguments.people, arguments.gray) {
            (true, _) => FaultMix::Mixed,
            (_, true) => FaultMix::Gray,
            _ if arguments.redundant => FaultMix::Redundant,
            _ if arguments.unprotected => FaultMix::Unprotected,
            _ => FaultMix::Machines,
        },
        hosts: arguments.hosts,
        spares: if arguments.people { people::SPARES } else { 0 },
        vms: arguments.vms,
        q35_vms: campaign::q35_vms(arguments.q35_vms, arguments.vms),
        routers: arguments.routers,
        ha: "restart".to_owned(),
        timing: if arguments.gray || arguments.redundant { Profile::Default } else { arguments.timing }
            .timing(),
        dir,
    }
}

/// Injects each operator mistake `times` times and prints a table of the outcomes.
fn make_mistakes(names: &[String], times: u64, seed: u64, dir: Option<PathBuf>) -> Result<ExitCode> {
    let known = |name: &String| Mistake::ALL.into_iter().find(|mistake| mistake.name() == name);
    let chosen =
        names.iter().map(|name| known(name).with_context(|| format!("nobody makes the mistake `{name}`")));
    let chosen = chosen.collect::<Result<Vec<_>>>()?;
    let mistakes = if chosen.is_empty() { Mistake::ALL.to_vec() } else { chosen };
    let dir = announce(seed, Some(folder(dir, "people")?))?;
    let config = Config {
        seed,
        duration: MISTAKES_MAX,
        course: FaultMix::People { mistakes, times },
        hosts: 3,
        spares: people::SPARES,
        vms: 1,
        q35_vms: campaign::q35_vms(0, 1),
        routers: false,
        ha: "restart".to_owned(),
        timing: Profile::Fast.timing(),
        dir,
    };
    let report = run_campaign(&config)?;
    let table = people::table::of(&observation::read_timeline(&config.dir)?, &report.violations);
    write!(std::io::stdout(), "{table}")?;
    Ok(ExitCode::from(report.verdict.exit_code()))
}

/// Returns the length of the next campaign after `before` earlier ones, or `None` if the run is over. The first
/// campaign always runs, however short.
fn next_leg(before: u64, left: Duration) -> Option<Duration> {
    (before == 0 || left >= LAST_LEG_MIN).then(|| left.min(LEG))
}

/// Runs campaigns back to back and returns the exit code of the worst verdict.
fn marathon(first: u64, length: Duration, arguments: &Arguments) -> Result<ExitCode> {
    let end = Instant::now() + length;
    let (mut worst, mut sum) = (Verdict::Ok, Sum::default());
    for seed in first.. {
        let Some(leg) = next_leg(seed - first, end.saturating_duration_since(Instant::now())) else { break };
        let folder = arguments.dir.as_ref().map(|dir| dir.join(seed.to_string()));
        let config = config_of(seed, leg, announce(seed, folder)?, arguments);
        let report = run_campaign(&config)?;
        worst = worst.min(report.verdict);
        sum.add(&report);
        writeln!(std::io::stdout(), "{sum}")?;
    }
    Ok(ExitCode::from(worst.exit_code()))
}

/// Runs a campaign on an existing pool.
fn attach_to(arguments: AttachArguments) -> Result<ExitCode> {
    let seed = arguments.seed.unwrap_or_else(rand::random);
    let dir = announce(seed, arguments.dir)?;
    let target = Target { poolctl_config: arguments.config, faults: arguments.faults };
    let config = Config {
        seed,
        duration: Duration::try_from_secs_f64(arguments.minutes * 60.0)?,
        course: FaultMix::Machines,
        hosts: 0,
        spares: 0,
        vms: arguments.vms,
        q35_vms: 0,
        routers: false,
        ha: "restart".to_owned(),
        timing: arguments.timing.timing(),
        dir,
    };
    print_report(&attach::run(&config, &target)?, &config.dir)
}

/// Runs scenarios in sequence, each changed by `adjust`, and returns the exit code of the worst verdict.
fn scenarios(names: &[String], adjust: impl Fn(&mut Scenario)) -> Result<ExitCode> {
    let mut out = std::io::stdout();
    let mut all = scenario::load_all(&tests::binaries::workspace_dir().join("chaos/scenarios"))?;
    // List the operator-mistake scenarios separately: the argument `all` omits them, since the `people` command runs
    // them.
    let mut of_people: BTreeMap<String, Scenario> =
        Mistake::ALL.map(|mistake| (mistake.name().to_owned(), Scenario::of(mistake))).into();
    all.values_mut().chain(of_people.values_mut()).for_each(adjust);
    if names.is_empty() {
        for (name, scenario) in all.iter().chain(&of_people) {
            writeln!(out, "{name:<28} {}", scenario.says)?;
        }
        return Ok(ExitCode::SUCCESS);
    }
    let is_known = |name: &String| name == "all" || all.contains_key(name) || of_people.contains_key(name);
    if let Some(unknown) = names.iter().find(|name| !is_known(name)) {
        bail!("there is no scenario `{unknown}`");
    }
    let is_all = names.iter().any(|name| name == "all");
    let mut series = Series::default();
    let chosen = all.iter().filter(|(name, _)| is_all || names.contains(name));
    let chosen = chosen.chain(of_people.iter().filter(|(name, _)| names.contains(name)));
    for (name, scenario) in chosen {
        // Skip an unsupported scenario only if `all` selected it. One that is named explicitly runs and fails with the
        // reason.
        let lacks = case::unsupported_reason(scenario).filter(|_| is_all && !names.contains(name));
        series.run(name, lacks, || Ok(run_scenario(name, scenario, None)?.verdict));
    }
    write!(out, "{series}")?;
    Ok(ExitCode::from(series.exit_code()))
}

fn run_scenario(name: &str, scenario: &Scenario, dir: Option<PathBuf>) -> Result<Report> {
    writeln!(std::io::stdout(), "── {name}: {}", scenario.says)?;
    let dir = folder(dir, name)?;
    let turn = tests::alone();
    let report = case::run(scenario, dir.clone())?;
    drop(turn);
    let _ = print_report(&report, &dir)?;
    Ok(report)
}

/// Disables each safety rule in turn, and fails if the checkers don't catch one.
fn run_sabotage(rules: &[String], bounds: Bounds) -> Result<ExitCode> {
    let dir = folder(None, "teeth")?;
    let mut all_caught = true;
    for sabotage in teeth::chosen(rules)? {
        all_caught &= match teeth::try_out(sabotage, bounds, &dir)? {
            Detection::Caught => true,
            Detection::Missed => false,
            // As with scenarios, a rule that was asked for by name must run.
            Detection::Skipped => rules.is_empty(),
        };
    }
    Ok(if all_caught { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn print_report(report: &Report, dir: &Path) -> Result<ExitCode> {
    let mut out = std::io::stdout();
    write!(out, "{}", report.text())?;
    writeln!(out, "{}", dir.join("report.html").display())?;
    Ok(ExitCode::from(report.verdict.exit_code()))
}

#[cfg(test)]
mod tests_of_legs {
    use super::*;

    #[test]
    fn a_long_run_is_as_long_as_was_asked_for() {
        let seconds = Duration::from_secs;
        assert_eq!(next_leg(0, seconds(900)), Some(LEG));
        assert_eq!(next_leg(1, seconds(300)), Some(seconds(300)), "the last one is shorter");
        assert_eq!(next_leg(0, seconds(20)), Some(seconds(20)));
        assert_eq!(next_leg(1, seconds(20)), None, "too short for anything to happen");
    }
}
