//! `cargo xtask test`: everything that must hold before a change lands.
//!
//! ```text
//!  STEPS ─▶ plan: which steps run ─▶ runner: one process per step ─▶ record: target/check/STEP.json ─▶ report
//! ```
//! This file lists the steps. Steps that only need CPU time run in the background at idle priority, beside steps that
//! mostly wait.

mod plan;
mod record;
mod report;
mod runner;
mod step;
mod suites;

pub use plan::Options;
pub use runner::STEP_COMMAND;

use crate::build::{self, Profile, cargo, prebuilt};
use crate::{lab, machine, package, released, tidy, web};
use ::tests::binaries::workspace_dir;
use anyhow::{Context, Result, bail, ensure};
use nix::unistd::Uid;
use record::Records;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use step::Step;

/// Arguments of the short chaos campaign. It is long enough to inject every kind of fault several times, and its seed
/// is fixed so that a failure points to the change. Long campaigns use random seeds.
const CAMPAIGN: [&str; 4] = ["--seed", "20261125", "--minutes", "3"];

/// The end-to-end test binaries, which run real daemons.
const END_TO_END: [&str; 2] = [lab::WITHOUT_KVM, "with_vms"];

/// Filter for the end-to-end tests that run third-party systems on q35.
const SYSTEMS: &str = "q35_systems::";

/// Names of the build steps that other test steps depend on.
const PROGRAMS: &[&str] = &["build"];
/// The steps that build all test executables.
const TESTS: &[&str] = &["build", "lints"];

/// All build, lint and test steps of a test run, in the order in which they start.
static STEPS: &[Step] = &[
    Step::new("format", "cargo fmt", || build::run(&mut cargo(&["fmt", "--all", "--check"]))),
    Step::new("tidy", "rules that no compiler checks", tidy::run),
    Step::new("web", "lints, types, unit tests and build of the web console", web::check),
    Step::new("build", "builds and lints the programs and the end-to-end tests", || {
        suites::build_programs(&END_TO_END)
    }),
    Step::new("lints", "builds and lints all other tests, and the examples", suites::build_tests)
        .needs(PROGRAMS)
        .background(),
    Step::new("doc-tests", "examples in doc comments", suites::doc_tests).needs(PROGRAMS).background(),
    Step::new("simulations", "simulations on a simulated clock", suites::simulations)
        .needs(TESTS)
        .background(),
    Step::new("packages", "installs, upgrades and removes the packages", || package::in_short(&programs()))
        .needs(PROGRAMS)
        .only_with_kvm(),
    Step::new("e2e", "end-to-end tests with real daemons", end_to_end).needs(PROGRAMS),
    Step::new("browser", "the web console in Chromium", || web::visit_in_short(&programs()))
        .needs(PROGRAMS)
        .only_with_kvm(),
    Step::new("released", "compatibility with released versions", || released::run(&programs(), has_kvm()))
        .needs(PROGRAMS),
    Step::new("unit", "unit and integration tests of all crates", || suites::unit(&END_TO_END, has_kvm()))
        .needs(TESTS),
    // Only idle-priority steps may run beside the lab step: its guests report a stall if the lab machine gets no CPU
    // for 20 seconds.
    Step::new("lab", "unmodified Linux guests", || if has_kvm() { lab::quick() } else { lab::stand_in() })
        .needs(TESTS),
    Step::new("chaos", "a campaign of three minutes", || chaos(&CAMPAIGN))
        .needs(PROGRAMS)
        .only_with_kvm()
        .exclusive(),
    Step::new("long-tests", "tests that are marked as long", long_tests).needs(TESTS).long(),
    Step::new("long-released", "compatibility with the programs of 0.1", || released::run_older(&programs()))
        .needs(PROGRAMS)
        .long(),
    Step::new("long-openapi", "Schemathesis and a generated client", long_openapi)
        .needs(PROGRAMS)
        .only_with_kvm()
        .long(),
    Step::new("long-processors", "Linux on recorded CPU models", lab::processors::run).long(),
    Step::new("long-q35", "Debian, its installer and memtest86+ on q35", long_q35)
        .needs(PROGRAMS)
        .only_with_kvm()
        .long(),
    Step::new("long-kubernetes", lab::kubernetes::ABOUT, lab::kubernetes::run)
        .needs(TESTS)
        .only_with_kvm()
        .long(),
    Step::new("long-packages", "the packages in a clean Debian", || package::at_length(&programs()))
        .needs(PROGRAMS)
        .long(),
    Step::new("long-browser", "all journeys through the web console", || web::visit_at_length(&programs()))
        .needs(PROGRAMS)
        .long(),
    Step::new("long-simulations", "the simulated pool without each safety rule", long_simulations).long(),
    Step::new("long-scenarios", "all chaos scenarios", || chaos(&["scenario", "all"])).needs(PROGRAMS).long(),
    Step::new("long-mistakes", "each operator mistake ten times", || chaos(&["people"]))
        .needs(PROGRAMS)
        .long(),
    Step::new("long-chaos", "faults and operator mistakes mixed", || chaos(&["--people", "--minutes", "10"]))
        .needs(PROGRAMS)
        .long(),
    Step::new("long-chaos-q35", "a campaign with VMs of both machines", || {
        chaos(&["--q35-vms", "1", "--minutes", "10"])
    })
    .needs(PROGRAMS)
    .long(),
    Step::new("long-lab", "all usual lab scenarios", || lab::run::<&str>(&[], Profile::Release)).long(),
];

fn has_kvm() -> bool {
    machine::kvm_is_missing().is_none()
}

/// The directory of the programs under test.
fn programs() -> PathBuf {
    Profile::Dev.directory()
}

fn chaos(arguments: &[&str]) -> Result<()> {
    build::run(prebuilt(Command::new(programs().join("chaos")).args(arguments)))
}

/// Runs the tests with real daemons; without KVM, only those that start no VM.
fn end_to_end() -> Result<()> {
    all_files_are_built(&workspace_dir().join("tests/tests"))?;
    if has_kvm() {
        return suites::end_to_end(&END_TO_END, &[]);
    }
    println!(
        "not run without KVM: the end-to-end tests with VMs, which take hours in the lab (`cargo xtask lab tests`)"
    );
    suites::end_to_end(&[lab::WITHOUT_KVM], &[])
}

/// Checks that every file and directory of the end-to-end tests is declared as a module. The compiler silently ignores
/// undeclared ones.
fn all_files_are_built(tests: &Path) -> Result<()> {
    let list = |dir: &Path| fs::read_dir(dir).with_context(|| format!("read {}", dir.display()));
    for entry in list(tests)? {
        let path = entry?.path();
        ensure!(
            END_TO_END.iter().any(|name| path.ends_with(name)),
            "{} is in no test program",
            path.display()
        );
    }
    let mut roots: Vec<_> = END_TO_END.iter().map(|name| tests.join(name).join("main.rs")).collect();
    while let Some(root) = roots.pop() {
        let text = fs::read_to_string(&root).with_context(|| format!("read {}", root.display()))?;
        for entry in list(root.parent().unwrap_or(tests))? {
            let path = entry?.path();
            let name = path.file_stem().unwrap_or_default().to_string_lossy();
            let is_built = path == root || text.contains(&format!("mod {name};\n"));
            ensure!(is_built, "{} is not built: add `mod {name};` to {}", path.display(), root.display());
            if path.is_dir() {
                roots.push(path.join("mod.rs"));
            }
        }
    }
    Ok(())
}

/// Runs the long tests, except those that have steps of their own.
fn long_tests() -> Result<()> {
    machine::prepare_long_tests()?;
    suites::ignored("sim", &[lab::processors::TEST, lab::kubernetes::TEST, SYSTEMS])
}

fn long_openapi() -> Result<()> {
    machine::prepare_python()?;
    build::run(Command::new(workspace_dir().join("tests/openapi/run")).arg(programs()))
}

fn long_q35() -> Result<()> {
    machine::prepare_systems()?;
    suites::end_to_end(&END_TO_END, &["--ignored", SYSTEMS])
}

/// Runs the long simulations. Their search for failures has a time limit, so they are built optimised, including
/// `pool-state`.
fn long_simulations() -> Result<()> {
    let mut test = Profile::Release.cargo("test");
    test.args(["--config", "profile.release.package.pool-state.opt-level=3"]);
    build::run(test.args(["-p", "sim", "--", "--ignored", "--nocapture"]))
}

/// Prepares this machine for testing and runs the test steps that the options select.
pub fn run(options: &Options) -> Result<()> {
    let chosen = plan::choose(STEPS, options)?;
    let records = Records::open(has_kvm())?;
    if options.list {
        report::list(&chosen, &records);
        return Ok(());
    }
    if !Uid::effective().is_root() {
        bail!(
            "the tests make network namespaces and small disks: run `sudo -E $(command -v cargo) xtask test`"
        );
    }
    machine::prepare_test()?;
    machine::prepare_lab()?;
    if let Some(why) = machine::kvm_is_missing() {
        println!("{why}: the lab runs a subset of the tests that need it");
    }
    let is_done = |step: &Step| options.resume && records.get(step.name).is_some_and(|it| it.passed);
    let planned = plan::plan(STEPS, &chosen, has_kvm(), is_done);
    let run = runner::run(&planned, &records)?;
    report::summary(&report::shown(STEPS, &chosen, &planned), &run, &records, has_kvm());
    let failed: Vec<_> = run.outcomes.iter().filter(|(_, it)| !it.passed).map(|(name, _)| *name).collect();
    ensure!(failed.is_empty(), "failed: {}; `--only STEP` repeats a step", failed.join(", "));
    Ok(())
}

/// Runs one step in this process, which the runner has started for it.
pub fn run_step(name: &str) -> Result<()> {
    let step = plan::find(STEPS, name)?;
    if step.is_background {
        runner::exit_with_parent();
    }
    (step.run)()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_have_unique_names_and_come_after_what_they_need() {
        for (index, step) in STEPS.iter().enumerate() {
            let earlier = |name: &str| STEPS[..index].iter().find(|other| other.name == name);
            assert!(earlier(step.name).is_none(), "{} is there twice", step.name);
            for name in step.needs {
                let needed = earlier(name).unwrap_or_else(|| panic!("{} needs {name}", step.name));
                assert!(needed.needs.iter().all(|it| step.needs.contains(it)), "{}: {name}", step.name);
            }
        }
    }

    #[test]
    fn the_manual_describes_every_step() {
        let manual = fs::read_to_string(workspace_dir().join("docs/testing.md")).unwrap();
        for step in STEPS {
            assert!(manual.contains(&format!("`{}`", step.name)), "docs/testing.md lacks {}", step.name);
        }
    }
}
