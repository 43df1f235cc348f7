//! Development commands: `cargo xtask demo`, `test`, `bench`, `build`, `package`, `web`, `tidy`, `lab`, `chaos`.
//!
//! ```text
//!  demo ─┐                      ┌─ tests::Pool: real daemons on loopback addresses
//!  test ─┼─▶ install: adds      ├─ cargo: fmt, clippy, build, test
//!  chaos ┘   missing tools      └─ tidy: rules that no compiler checks
//! ```
//!
//! Building xtask needs only Rust and a C linker. It installs other prerequisites when run as root, and otherwise lists
//! them.

#![expect(clippy::print_stdout, reason = "a program that talks to a person")]

mod bench;
mod build;
mod containers;
mod demo;
mod guard;
mod install;
mod lab;
mod machine;
mod package;
mod released;
mod test;
mod tidy;
mod together;
mod web;

use anyhow::Result;
use clap::{Parser, Subcommand};
use std::process::ExitCode;

/// Development commands for poold.
#[derive(Debug, Parser)]
#[command(bin_name = "cargo xtask")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Demonstrates a pool: three hosts, a VM, a live migration and a host failure
    Demo {
        /// Boots a Debian image instead, logs in over SSH, and live-migrates the VM during the session
        #[arg(long)]
        debian: bool,
        /// Runs nginx from a container image instead, migrates it and kills its host
        #[arg(long, conflicts_with_all = ["debian", "keep"])]
        container: bool,
        /// Starts a pool with its web console instead, and keeps it running until you press Ctrl-C
        #[arg(long, conflicts_with = "debian")]
        keep: bool,
    },
    /// Runs the unit tests, the simulations and the main end-to-end tests; with --full, the whole check
    Test(test::Options),
    /// Runs one step of the check for `test`
    #[command(name = test::STEP_COMMAND, hide = true)]
    TestStep { name: String },
    /// Builds the programs and the probe guest
    Build {
        /// Builds only the programs that are packaged, optimised
        #[arg(long)]
        release: bool,
    },
    /// Builds Debian packages of the programs
    Package {
        /// Builds a tarball for other distributions instead
        #[arg(long)]
        tar: bool,
        /// Builds the container image of the Kubernetes driver instead
        #[arg(long, conflicts_with = "tar")]
        csi: bool,
        /// Packages the unoptimised test build: quick to build, slow to run
        #[arg(long)]
        dev: bool,
    },
    /// Builds the web console into `web/dist`, which poold embeds; needs Node
    Web {
        /// Runs the browser tests in Chromium against a real pool instead
        #[arg(long)]
        journeys: bool,
        /// Regenerates the web console's screenshots in `docs` instead
        #[arg(long, conflicts_with = "journeys")]
        pictures: bool,
    },
    /// Checks the repository rules that the compiler does not enforce
    Tidy,
    /// Runs benchmarks and compares the results with other software
    Bench {
        /// The benchmark to run
        #[command(subcommand)]
        what: bench::Bench,
        #[command(flatten)]
        environment: bench::Environment,
    },
    /// Runs scenarios with unmodified Linux guests on KVM inside an emulated machine
    Lab {
        /// Lists the scenarios without running them
        #[arg(long)]
        list: bool,
        /// Boots Debian's kernel instead, with the guest CPU features of each recorded server model
        #[arg(long)]
        processors: bool,
        /// Runs only the quick scenarios, with the unoptimised test build
        #[arg(long)]
        quick: bool,
        /// Uses the unoptimised test build: quick to build, but too slow for a pool under emulation
        #[arg(long)]
        dev: bool,
        /// Scenarios to run; all by default
        scenarios: Vec<String>,
    },
    /// Runs a container scenario of the lab on this machine, emulated if its KVM can't run Linux
    Containers { scenario: containers::Scenario },
    /// Cleans up leftovers of the parent process once standard input is closed
    #[command(name = guard::COMMAND, hide = true)]
    CollectLeftovers,
    /// Injects faults into a pool of real processes and checks invariants; see chaos/README.md
    Chaos {
        /// Arguments for the chaos program, such as: --seed 7 --minutes 10, scenario all, replay DIR
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
}

fn main() -> Result<ExitCode> {
    // SAFETY: no other thread exists yet.
    unsafe { std::env::set_var("PATH", skip::tools::search_path()) };
    match Arguments::parse().command {
        Command::Demo { keep: true, .. } => demo::keep()?,
        Command::Demo { debian: true, .. } => demo::debian::run()?,
        Command::Demo { container: true, .. } => demo::container::run()?,
        Command::Demo { .. } => demo::run()?,
        Command::Test(options) => test::run(&options)?,
        Command::TestStep { name } => test::run_step(&name)?,
        Command::Build { release } => {
            build::programs(if release { build::Profile::Release } else { build::Profile::Dev })?;
        }
        Command::Package { csi: true, dev, .. } => {
            let image = package::csi::pack(if dev { build::Profile::Dev } else { build::Profile::Release })?;
            println!("{}", image.display());
        }
        Command::Package { tar, dev, .. } => {
            let form = if tar { package::Form::Tarball } else { package::Form::Debian };
            package::run(form, if dev { build::Profile::Dev } else { build::Profile::Release })?;
        }
        Command::Web { journeys: true, .. } => web::visit()?,
        Command::Web { pictures: true, .. } => web::pictures()?,
        Command::Web { .. } => web::run()?,
        Command::Tidy => tidy::run()?,
        Command::Bench { what, environment } => what.run(&environment)?,
        Command::Lab { list: true, .. } => lab::list(),
        Command::Lab { processors: true, .. } => lab::processors::run()?,
        Command::Lab { quick: true, .. } => lab::quick()?,
        Command::Lab { scenarios, .. } if scenarios == [lab::kubernetes::NAME] => lab::kubernetes::run()?,
        Command::Lab { scenarios, dev: true, .. } => lab::run(&scenarios, build::Profile::Dev)?,
        Command::Lab { scenarios, .. } => lab::run(&scenarios, build::Profile::Release)?,
        Command::Containers { scenario } => containers::run(scenario)?,
        Command::CollectLeftovers => guard::run(),
        Command::Chaos { arguments } => return chaos(&arguments),
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs the chaos program and returns its exit code, which reports the campaign's result.
fn chaos(arguments: &[String]) -> Result<ExitCode> {
    machine::prepare_chaos(arguments.iter().map(String::as_str))?;
    // Binaries that can disable safety rules use a separate build profile, so they are never mistaken for normal ones.
    let profile = if arguments.first().is_some_and(|word| word == "teeth") {
        build::Profile::Sabotage
    } else {
        build::Profile::Dev
    };
    let programs = build::programs(profile)?;
    let status =
        build::prebuilt(std::process::Command::new(programs.join("chaos")).args(arguments)).status()?;
    let code = status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1);
    Ok(ExitCode::from(code))
}

#[cfg(test)]
mod manual;
