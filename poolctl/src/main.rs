//! `poolctl`: the command-line client of a pool.
//!
//! ```text
//!  argv ─▶ cli (clap) ─▶ run ─▶ a noun ──▶ client ──gRPC, mTLS──▶ any host of the pool
//!                                │  ▲        └─ hosts file: addresses learned from the pool
//!                                │  └─ wait: follows tasks and migrations to completion, with progress
//!                                ▼
//!                             output: table · wide · json · yaml · name
//! ```
//! Each noun (`vm`, `volume`, …) has a module with its subcommands and arguments, its API calls and its table columns.
//! JSON output mirrors the protobuf message; `proto/build.rs` lists the keys that differ from the field names.
//!
//! Invariants:
//! - Bad input is refused before any connection is made.
//! - A mutating request keeps one request id across all retries, so failover never applies it twice.
//! - Standard output carries results only; progress, hints and errors go to standard error.
//! - The exit code identifies the class of a failure ([`failure::Exit`]).
//! - An interrupted command leaves no partial files or changed terminal settings on the local machine ([`interrupt`]).
//!
//! The client makes no policy decisions. The pool validates each request when it commits it.

mod batch;
mod broken_pipe;
mod cells;
mod cli;
mod client;
mod commands;
mod complete;
mod config;
mod confirm;
mod deadline;
mod dry_run;
mod failure;
mod freshness;
mod idempotent;
mod input;
mod interrupt;
mod loopback;
mod manual;
mod names;
mod output;
mod progress;
mod reference;
mod run;
mod session;
mod sink;
mod sizes;
#[cfg(test)]
mod tests;
mod wait;
mod watch;

use clap::{CommandFactory as _, FromArgMatches as _};
use std::process::ExitCode;

/// Makes malloc reuse the 1 MiB buffers of imports and exports, instead of faulting in new memory for each one.
fn tune_allocator() {
    use nix::libc::{M_MMAP_THRESHOLD, M_TRIM_THRESHOLD, mallopt};
    for (parameter, value) in [(M_MMAP_THRESHOLD, 4 << 20), (M_TRIM_THRESHOLD, 32 << 20)] {
        // SAFETY: no other thread is running yet.
        unsafe { mallopt(parameter, value) };
    }
}

fn main() -> ExitCode {
    tune_allocator();
    complete::answer_shell();
    let words = cli::without_line_end(std::env::args_os());
    let matches = cli::Cli::command().try_get_matches_from(&words);
    let (cli, matches) = match matches.and_then(|it| Ok((cli::Cli::from_arg_matches(&it)?, it))) {
        Ok(parsed) => parsed,
        Err(error) => return output::report_usage(&error, words.into_iter()),
    };
    let format = cli.global.output;
    let local = |error: std::io::Error| output::report(&failure::Failure::local("poolctl", error), format);
    let interrupted = match interrupt::watch() {
        Ok(interrupted) => interrupted,
        Err(error) => return local(error),
    };
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return local(error),
    };
    let ended = runtime.block_on(async {
        tokio::select! {
            result = run::run(cli, &matches) => Ok(result),
            Ok(signal) = interrupted => Err(signal),
        }
    });
    // Give the blocking threads time to exit, which removes the unfinished files that they were writing.
    runtime.shutdown_timeout(interrupt::CLOSE_LIMIT);
    match ended {
        Ok(Ok(())) => ExitCode::SUCCESS,
        Ok(Err(failure)) => output::report(&failure, format),
        Err(signal) => interrupt::exit_code(signal),
    }
}

#[cfg(test)]
mod examples;
