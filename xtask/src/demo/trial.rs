//! Tests the demos with the commands of the README.

use crate::build;
use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use tests::binaries::{forget_this_package, workspace_dir};
use tests::wait::{PATIENCE, wait_for};
use tests::{Running, examples, leftovers, output};

/// Runs each demo. They verify their own results, apart from the one that keeps running.
pub fn run() -> Result<()> {
    let documented = |start: &str| examples::command("README.md", start);
    build::run(&mut shell(&documented("cargo xtask demo ")?))?;
    explore_and_interrupt(&documented("cargo xtask demo --keep")?)?;
    for option in ["--container", "--debian"] {
        build::run(&mut shell(&format!("cargo xtask demo {}", documented(option)?)))?;
    }
    Ok(())
}

fn shell(line: &str) -> Command {
    let mut shell = Command::new("sh");
    forget_this_package(shell.args(["-c", line]).current_dir(workspace_dir()));
    shell
}

/// Runs the `poolctl` command that the demo prints, presses Ctrl-C, and checks that nothing is left.
fn explore_and_interrupt(line: &str) -> Result<()> {
    // A shell starts a background job with Ctrl-C ignored, and the demo would inherit that.
    let mut demo = shell(&format!("exec env --default-signal=INT {line}"));
    let mut demo = Running(demo.process_group(0).stdout(Stdio::piped()).spawn()?);
    let mut printed = BufReader::new(demo.0.stdout.take().context("the demo's output")?).lines();
    let mut suggested = None;
    loop {
        let line = printed.next().context("the demo has ended by itself")??;
        if line.starts_with("Ctrl-C") {
            break;
        }
        suggested = line.strip_prefix("command line").map(str::to_owned).or(suggested);
    }
    let suggested = suggested.context("the demo suggests no command")?;
    let listed = output::run(&mut shell(&suggested), PATIENCE)?.ok()?.stdout;
    ensure!(listed.contains("running"), "no VM runs: {listed}");

    // A terminal sends the signal to the whole process group.
    killpg(Pid::from_raw(demo.0.id().cast_signed()), Signal::SIGINT)?;
    let config = suggested.split(' ').skip_while(|word| *word != "--config").nth(1).map(Path::new);
    let host = config.and_then(Path::parent).context("the command names no configuration")?;
    let pool = host.ancestors().find(|dir| dir.parent() == Some(&leftovers::runs_dir()));
    let pool = pool.context("the demo's pool is not among the test runs")?;
    wait_for(PATIENCE, "the demo's files and processes are gone", || {
        Ok(!pool.exists() && !leftovers::anything_runs_below(pool))
    })
}
