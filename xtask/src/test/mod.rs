//! `cargo xtask test`: the tests for any user, and with `--full` everything that must hold before a change lands.
//!
//! ```text
//!  STEPS ─▶ plan: which steps run ─▶ runner: one process per step ─▶ record: target/check/STEP.json ─▶ report
//! ```
//! This file lists the steps. Steps that only need CPU time run in the background at idle priority, beside steps that
//! mostly wait.

mod one_crate;
mod plan;
mod record;
mod report;
mod runner;
mod step;
mod suites;

pub use plan::Options;
pub use runner::STEP_COMMAND;

use crate::build::{self, Profile, cargo, prebuilt};
use crate::install::install;
use crate::lab::Group;
use crate::machine::{BROWSER_TOOLS, DISK_TOOLS, GRUB_TOOLS, IMAGE_TOOLS, NETWORK_TOOLS};
use crate::{demo, lab, machine, package, released, tidy, web};
use ::tests::binaries::{OTHER_PROGRAMS, POOL_PROGRAMS, workspace_dir};
use ::tests::containers::guest_files_of;
use anyhow::{Context, Result, ensure};
use record::Records;
use skip::{Need, Skipped, tools::Q35};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use step::{Lane, Step};

/// Arguments of the short chaos campaign. It is long enough to inject every kind of fault several times, and its seed
/// is fixed so that a failure points to the change. Long campaigns use random seeds.
const CAMPAIGN: &str = "--seed 20261125 --minutes 3";

/// The end-to-end test binaries, which run real daemons.
const END_TO_END: [&str; 2] = [lab::WITHOUT_KVM, "with_vms"];

/// Filter for the end-to-end tests that run third-party systems on q35.
const SYSTEMS: &str = "q35_systems::";
/// The one of them that takes as long as all others.
const INSTALLER: &str = "q35_systems::installer::";
/// The test that compiles all programs once more.
const CARGO_INSTALL: &str = "host::setup::what_cargo_installs";
/// The test that reads 180,000 corrupted file systems.
const FILE_SYSTEMS: &str = "no_file_system_harms_who_reads_it_at_length";
/// The test that waits for fifteen minutes while a backup target is down.
const TARGET_OUTAGE: &str = "backup::copies::a_restore_resumes_after_an_outage";
/// The tests of private networks and of applications on them.
const PRIVATE: &str = "private::";
/// The imports of a running guest over ssh.
const WARM_IMPORTS: &str = "warm_import::";

/// Filter for the tests of the programs' memory use.
const FOOTPRINT: &str = "host::footprint::";

/// Filters for the end-to-end tests of the default command. They need neither root nor tools.
const SMOKE: &[&str] = &[
    "admin::access::a_leaked_token",
    "automation::apply::",
    "host::footprint::",
    "host::joining::",
    "host::witness::",
    "migration::live::a_leader_that_dies",
    "migration::live::a_target_that_dies_during",
    "migration::live::a_vm_of_two_vcpus",
    "migration::queue::",
    "vm::clones::a_running_vm",
    "vm::failover::a_killed_vm_process",
    "vm::failover::a_paused_old_owner",
    "vm::failover::a_vm_",
    "vm::settings::",
    "vm::suspend::a_suspended_vm",
    "vm::suspend::a_vm_goes_back",
];

/// Filters for the tests of the lease, replica and migration rules that VM processes of the last release must follow.
const WITH_RELEASED_VMS: &[&str] = &[
    "host::gray_failures::a_guest_outlasts",
    "host::gray_failures::a_host_without",
    "host::gray_failures::a_switch_reboot",
    "migration::live::a_source_that_hangs",
    "migration::live::a_target_",
];

/// The tools of the crates' own tests, mostly reference implementations of the formats that poold reads and writes.
const UNIT_TOOLS: &[&str] = &[
    NETWORK_TOOLS,
    DISK_TOOLS,
    IMAGE_TOOLS,
    Q35,
    "qemu-img nbdkit python3 bsdtar xorriso grub-emu gpg-agent gpgv tinyproxy /bin/busybox",
    "mmdebstrap restic garage jq zstd /usr/share/zoneinfo/Europe/Berlin",
];

/// The clients and servers that the end-to-end tests run against a pool.
const END_TO_END_TOOLS: &[&str] = &[
    NETWORK_TOOLS,
    GRUB_TOOLS,
    IMAGE_TOOLS,
    Q35,
    "curl jq tinyproxy /usr/bin/ansible-inventory /usr/lib/python3/dist-packages/aiosmtpd",
    "nbdinfo nbdkit python3 qemu-img fio mkfs.ext4 sfdisk bsdtar xorriso /bin/busybox",
    "restic garage /usr/share/zoneinfo/Europe/Berlin",
];

const RELEASED_TOOLS: &[&str] = &["jq zstd python3 pgrep git", Q35];

/// Names of the build steps that other test steps depend on.
const PROGRAMS: &[&str] = &["build"];
/// The steps that build all test executables.
const TESTS: &[&str] = &["build", "build-tests"];

const RELEASE: &str = "long-build";

/// A long step that tests the programs of a release.
const fn release_step(name: &'static str, about: &'static str, run: fn() -> Result<()>) -> Step {
    Step::new(name, about, run).needs(&["build", RELEASE]).long()
}

/// A [`release_step`] in the background lane.
const fn background_step(name: &'static str, about: &'static str, run: fn() -> Result<()>) -> Step {
    release_step(name, about, run).background()
}

/// All build, lint and test steps of a test run, in the order in which they start.
static STEPS: &[Step] = &[
    Step::new("format", "cargo fmt", || build::run(&mut cargo(&["fmt", "--all", "--check"]))),
    Step::new("tidy", "rules that no compiler checks", tidy::run),
    Step::new("build", "builds the programs and the end-to-end tests", || {
        suites::build_programs(&END_TO_END)
    }),
    Step::new("build-tests", "builds all other tests, and the examples", suites::build_tests)
        .needs(PROGRAMS)
        .background(),
    Step::new("simulations", "simulations on a simulated clock", suites::simulations)
        .needs(TESTS)
        .background(),
    Step::new("smoke", "the main end-to-end tests, on loopback", smoke).needs(PROGRAMS),
    Step::new("unit", "unit and integration tests of all crates", || suites::unit(&END_TO_END))
        .needs(TESTS)
        .tools(UNIT_TOOLS),
    // The runner has made clippy the compiler of the builds above, so this step only confirms that they are complete.
    Step::new(runner::LINTS, "clippy on all crates, tests and examples", suites::build_tests)
        .needs(TESTS)
        .full(),
    Step::new("dependencies", "licences and sources of the libraries", dependencies)
        .tools(&["cargo-deny"])
        .full(),
    Step::new("models", "model checking of the fencing, in-sync and migration rules", || {
        build::run(&mut Command::new(workspace_dir().join("tests/models/check")))
    })
    .tools(&["spin"])
    .background()
    .full(),
    Step::new("web", "generated code and unit tests of the web console", web::check).full(),
    Step::new("web-build", "lints, types and build of the web console", web::check_build)
        .needs(&["web"])
        .background()
        .full(),
    Step::new("packages", "installs, upgrades and removes the packages", || package::in_short(&programs()))
        .needs(PROGRAMS)
        .tools(&[NETWORK_TOOLS])
        .only_as_root()
        .only_with_kvm()
        .full(),
    Step::new("e2e", "all other end-to-end tests", end_to_end)
        .needs(PROGRAMS)
        .tools(END_TO_END_TOOLS)
        .only_as_root()
        .full(),
    Step::new("browser", "the web console in Chromium", || web::visit_in_short(&programs()))
        .needs(PROGRAMS)
        .tools(BROWSER_TOOLS)
        .only_as_root()
        .full(),
    Step::new("released", "compatibility with released versions", || released::run(&programs(), has_kvm()))
        .needs(PROGRAMS)
        .tools(RELEASED_TOOLS)
        .only_as_root()
        .full(),
    // Only idle-priority steps may run beside the lab step: its guests report a stall if the lab machine gets no CPU
    // for 20 seconds.
    Step::new("lab", "unmodified Linux guests", || if has_kvm() { lab::quick() } else { lab::stand_in() })
        .needs(TESTS)
        .full(),
    Step::new("chaos", "a campaign of three minutes", || chaos(Profile::Dev, CAMPAIGN))
        .needs(PROGRAMS)
        .only_as_root()
        .only_with_kvm()
        .exclusive()
        .full(),
    Step::new(RELEASE, "builds the programs of a release", build_release).background().long(),
    // The lab machine uses one CPU, so the steps that follow run beside it.
    background_step("long-lab", "the VMM and the VM process with Linux", || lab::run_group(Group::Machine)),
    background_step("long-lab-boots", "repeated boots and migrations of Linux", || {
        lab::run_group(Group::Boots)
    }),
    background_step("long-lab-pool", "the demo, and two Linux guests on three hosts", || {
        lab::run_group(Group::Pool)
    }),
    background_step("long-lab-hosts", "the host check, q35 with KVM, and WireGuard", || {
        lab::run_group(Group::Hosts)
    }),
    background_step("long-lab-containers", "nginx, PostgreSQL and Podman", || {
        lab::run_group(Group::Containers)
    }),
    background_step("long-lab-templates", "cloud images as templates", || lab::run_group(Group::Templates)),
    background_step("long-lab-debian", "operations on a running Debian", || lab::run_group(Group::Debian)),
    background_step("long-openapi", "Schemathesis and a generated client", long_openapi)
        .tools(&[NETWORK_TOOLS, "virtualenv curl jq"]),
    Step::new("long-file-systems", "the boot loader on corrupted file systems", long_file_systems)
        .tools(&[DISK_TOOLS])
        .background()
        .long(),
    Step::new("long-simulations", "the simulated pool without each safety rule", long_simulations)
        .background()
        .long(),
    Step::new("long-target-outage", "a restore during a long outage of its backup target", || {
        long_matching(TARGET_OUTAGE)
    })
    .needs(PROGRAMS)
    .tools(END_TO_END_TOOLS)
    .lane(Lane::Campaigns)
    .long(),
    Step::new("long-tests", "the crates' tests that are marked as long", long_tests)
        .needs(TESTS)
        .tools(&["virtualenv minio"])
        .long(),
    Step::new("long-e2e", "the long end-to-end tests that have no step of their own", long_end_to_end)
        .needs(PROGRAMS)
        .tools(&["virtualenv minio rclone ntfy grpcurl"])
        .long(),
    Step::new("long-cargo-install", "a migration with the programs of `cargo install --git`", || {
        long_matching(CARGO_INSTALL)
    })
    .needs(PROGRAMS)
    .tools(&[Q35])
    .long(),
    Step::new("long-networks", "routers under faults, appliances and Compose applications", || {
        machine::prepare_recipe("guest")?;
        long_matching(PRIVATE)
    })
    .needs(TESTS)
    .tools(END_TO_END_TOOLS)
    .long(),
    Step::new("long-imports", "warm imports from libvirt, with each side killed", || {
        machine::prepare_hypervisor()?;
        long_matching(WARM_IMPORTS)
    })
    .needs(TESTS)
    .tools(END_TO_END_TOOLS)
    .long(),
    release_step("long-footprint", "the memory of the release programs", || long_matching(FOOTPRINT))
        .only_with_kvm(),
    Step::new("long-released", "the programs of the previous release, and the refusal of older ones", || {
        released::run_at_length(&programs())
    })
    .needs(PROGRAMS)
    .tools(RELEASED_TOOLS)
    .only_with_kvm()
    .long(),
    Step::new("long-released-vms", "host failures under the last release's VM processes", long_released_vms)
        .needs(PROGRAMS)
        .tools(&[NETWORK_TOOLS, "zstd git"])
        .only_with_kvm()
        .long(),
    Step::new("long-processors", "Linux on recorded CPU models", lab::processors::run).needs(TESTS).long(),
    Step::new("long-q35", "Debian and memtest86+ on q35", || long_q35(&[SYSTEMS, "--skip", INSTALLER]))
        .needs(PROGRAMS)
        .long(),
    Step::new("long-q35-installer", "Debian's installer on q35", || long_q35(&[INSTALLER]))
        .needs(PROGRAMS)
        .long(),
    Step::new("long-kubernetes", lab::kubernetes::ABOUT, lab::kubernetes::run).needs(TESTS).long(),
    Step::new("long-packages", "the packages in clean Debian 12 and 13", || {
        package::at_length(&lab::cloud_image_with_grub()?)
    })
    .long(),
    Step::new("long-demo", "the demos, with the commands of the README", demo::trial::run).long(),
    Step::new("long-browser", "all journeys through the web console", || web::visit_at_length(&programs()))
        .tools(BROWSER_TOOLS)
        .needs(PROGRAMS)
        .long(),
    Step::new("long-browser-containers", "containers in the web console, on emulated CPUs", || {
        machine::prepare_containers()?;
        web::visit_containers(&programs())
    })
    .tools(BROWSER_TOOLS)
    .needs(PROGRAMS)
    .long(),
    release_step("long-chaos-gray", "a campaign of gray faults with default timing", || {
        long_chaos("--gray --vms 3 --minutes 10")
    })
    .exclusive(),
    // A campaign mostly waits, so three run at a time.
    background_step("long-mistakes", "each operator mistake ten times", || long_chaos("people")),
    release_step("long-chaos-backups", "backups, restores and apply on a target that throttles", || {
        long_chaos("model --backups --minutes 10")
    })
    .lane(Lane::Campaigns),
    release_step("long-chaos", "faults and operator mistakes mixed", || long_chaos("--people --minutes 10"))
        .lane(Lane::Campaigns),
    release_step("long-chaos-redundant", "a campaign against links, zones and daemons", || {
        long_chaos("--redundant --routers --vms 1 --q35-vms 1 --minutes 10")
    })
    .lane(Lane::Campaigns),
    release_step("long-chaos-unprotected", "a campaign with guests that lack HA or a disk", || {
        long_chaos("--unprotected --routers --vms 4 --q35-vms 2 --minutes 10")
    }),
    release_step("long-scenarios", "all chaos scenarios", || long_chaos("scenario all")),
    release_step("long-chaos-q35", "a campaign with VMs of both machines", || {
        long_chaos("--q35-vms 1 --minutes 10")
    }),
    release_step(
        "long-soak",
        "everything at once on five hosts, whose use of resources must level off",
        || long_chaos("--soak --minutes 25"),
    )
    .exclusive(),
];

/// Removes the programs first: later steps run even if this one fails, and must not test those of an earlier build.
fn build_release() -> Result<()> {
    for name in POOL_PROGRAMS {
        drop(fs::remove_file(Profile::Release.directory().join(name)));
    }
    build::programs(Profile::Release).map(drop)
}

fn has_kvm() -> bool {
    ::tests::kvm_is_missing().is_none()
}

/// The directory of the programs under test.
fn programs() -> PathBuf {
    Profile::Dev.directory()
}

fn chaos(profile: Profile, arguments: &str) -> Result<()> {
    machine::prepare_chaos(arguments.split(' '))?;
    let mut command = Command::new(programs().join("chaos"));
    let tested = std::env::var_os(OTHER_PROGRAMS).unwrap_or_else(|| profile.directory().into());
    build::run(prebuilt(command.args(arguments.split(' ')).env(OTHER_PROGRAMS, tested)))
}

fn long_chaos(arguments: &str) -> Result<()> {
    chaos(Profile::Release, arguments)
}

/// Runs `cargo deny` without the advisories, which change independently of the commit.
fn dependencies() -> Result<()> {
    let Some(program) = skip::tools::find("cargo-deny") else {
        skip::record("cargo deny", Need::Program("cargo-deny"));
        return Ok(());
    };
    build::run(
        Command::new(program).args(["check", "licenses", "bans", "sources"]).current_dir(workspace_dir()),
    )
}

fn smoke() -> Result<()> {
    all_files_are_built(&workspace_dir().join("tests/tests"))?;
    suites::check_filters(SMOKE)?;
    suites::end_to_end(&END_TO_END, SMOKE)
}

fn end_to_end() -> Result<()> {
    machine::prepare_recipe("guest")?;
    guest_files_of(&programs())?;
    suites::end_to_end(&END_TO_END, &SMOKE.iter().flat_map(|filter| ["--skip", filter]).collect::<Vec<_>>())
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

fn long_tests() -> Result<()> {
    install(UNIT_TOOLS)?;
    suites::ignored(&END_TO_END, "sim", &[FILE_SYSTEMS, lab::processors::TEST, lab::kubernetes::TEST])
}

/// Optimises the development build, because a release has no overflow checks.
fn long_file_systems() -> Result<()> {
    let mut test = cargo(&["test", "--config", "profile.dev.opt-level=2", "-p", "bootdisk", "--lib"]);
    build::run(test.args(["--", "--ignored"]))
}

fn long_end_to_end() -> Result<()> {
    install(&[UNIT_TOOLS, END_TO_END_TOOLS].concat())?;
    machine::prepare_recipe("guest")?;
    let skipped = [SYSTEMS, FOOTPRINT, PRIVATE, WARM_IMPORTS, CARGO_INSTALL, TARGET_OUTAGE]
        .map(|filter| ["--skip", filter]);
    suites::end_to_end(&END_TO_END, &[&["--ignored"], skipped.as_flattened()].concat())
}

/// Runs the long end-to-end tests that match `filter`, and fails if there is none.
fn long_matching(filter: &str) -> Result<()> {
    suites::check_filters(&[filter])?;
    suites::end_to_end(&END_TO_END, &["--ignored", filter])
}

fn long_released_vms() -> Result<()> {
    suites::check_filters(WITH_RELEASED_VMS)?;
    let mixed = released::with_released_vm_process(&programs())?;
    suites::end_to_end_with(Some(mixed.path()), &END_TO_END, WITH_RELEASED_VMS)
}

fn long_openapi() -> Result<()> {
    build::run(Command::new(workspace_dir().join("tests/openapi/run")).arg(Profile::Release.directory()))
}

fn long_q35(filters: &[&str]) -> Result<()> {
    install(END_TO_END_TOOLS)?;
    install(&["virtualenv"])?;
    ["debian", "installer", "memtest"].into_iter().try_for_each(machine::prepare_recipe)?;
    suites::check_filters(&filters[..1])?;
    suites::end_to_end(&END_TO_END, &[&["--ignored"], filters].concat())
}

/// Runs the long simulations. They play thousands of histories, so they are built optimised, including `pool-state`.
fn long_simulations() -> Result<()> {
    let test = |arguments: &str| {
        let mut test = Profile::Release.cargo("test");
        test.args(["--config", "profile.release.package.pool-state.opt-level=3", "-p", "sim"]);
        test.args(arguments.split(' ')).arg("--nocapture");
        test
    };
    build::run(&mut test("-- --ignored"))?;
    let control_plane = "-p pool-state --test simulation -- every_history";
    build::run(test(control_plane).env("SIM_SEEDS", "2000"))
}

/// Prepares this machine for testing and runs the test steps that the options select.
pub fn run(options: &Options) -> Result<()> {
    if let Some(name) = &options.package {
        return one_crate::run(name, &options.filters);
    }
    let chosen = plan::choose(STEPS, options)?;
    let records = Records::open(has_kvm())?;
    if options.list {
        report::list(&chosen, &records);
        return Ok(());
    }
    let is_done = |step: &Step| options.resume && records.get(step.name).is_some_and(|it| it.passed);
    let planned = plan::plan(STEPS, &chosen, has_kvm(), is_done);
    let missing = prepare(&planned)?;
    let run = runner::run(&planned, &records)?;
    report::summary(&report::shown(STEPS, &chosen, &planned), &run, &records, has_kvm());
    if let Some(missing) = missing {
        println!("{missing}");
    }
    let failed: Vec<_> = run.outcomes.iter().filter(|(_, it)| !it.passed).map(|(name, _)| *name).collect();
    ensure!(failed.is_empty(), "failed: {}; `--only STEP` repeats a step", failed.join(", "));
    Ok(())
}

/// Installs the tools of these steps. Without root the steps run anyway, and the result names the missing packages.
fn prepare(steps: &[&Step]) -> Result<Option<anyhow::Error>> {
    let privileged: Vec<_> = steps.iter().filter(|step| step.needs_root).map(|step| step.name).collect();
    ensure!(
        privileged.is_empty() || Need::Root.is_met(),
        "root is needed for {}: repeat the command with `sudo -E $(command -v cargo)`",
        privileged.join(", ")
    );
    if let Some(why) = ::tests::kvm_is_missing() {
        println!(
            "{why}: tests that need KVM are skipped, and the step `lab` runs some of them under emulation"
        );
    }
    match install(&steps.iter().flat_map(|step| step.tools).copied().collect::<Vec<_>>()) {
        Err(missing) if !Need::Root.is_met() => {
            println!("some tests will be skipped: {missing}");
            Ok(Some(missing))
        }
        installed => installed.map(|()| None),
    }
}

/// Runs one step in this process, which the runner has started for it.
pub fn run_step(name: &str) -> Result<()> {
    let step = plan::find(STEPS, name)?;
    if step.is_background() {
        runner::exit_with_parent();
    }
    (step.run)()?;
    // Root has installed the step's tools, so a test that still lacks one would never run in the check.
    let skipped = Skipped::read(&record::skips_file(&record::directory(), name))?;
    let unexpected = skipped.iter().filter(|it| !it.is_allowed && Need::Root.is_met());
    let lines: Vec<_> = unexpected.map(|it| format!("{} {}", it.test, it.reason)).collect();
    ensure!(
        lines.is_empty(),
        "the step {name} must not skip these tests; add their tools to it:\n{}",
        lines.join("\n")
    );
    Ok(())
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
    fn default_steps_need_no_root_and_ci_continues_right_after_them() {
        assert!(STEPS.is_sorted_by_key(|step| step.tier));
        let (default, rest) = STEPS.split_at(STEPS.partition_point(|step| step.tier == step::Tier::Default));
        assert!(default.iter().all(|step| !step.needs_root));
        assert!(include_str!("../../../.ci/run").contains(&format!("--full --from {}", rest[0].name)));
    }

    #[test]
    fn every_tool_of_a_step_has_a_package() {
        for name in STEPS.iter().flat_map(|step| step.tools).flat_map(|list| list.split(' ')) {
            assert!(skip::tools::source(name).is_some(), "{name}");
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
