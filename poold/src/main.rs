//! `poold`, the pool daemon.

use clap::Parser;
use poold::commands;
use poold::commands::cli::{Cli, CliCommand};
use poold_core::config::{COMMAND_LOG_FILTER, HostConfig, LOG_FILTER, LogFormat};
use poold_core::logs::{LogWriter, read_filter};
use std::process::ExitCode;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

/// Returns the first valid log filter among the candidates, and an error message for each invalid one before it.
fn log_filter(settings: [(&str, Option<String>); 3]) -> (Targets, Vec<String>) {
    let mut mistakes = Vec::new();
    for (source, setting) in settings {
        match setting.filter(|setting| !setting.trim().is_empty()).map(|setting| read_filter(&setting)) {
            None => {}
            Some(Ok(filter)) => return (filter, mistakes),
            Some(Err(problem)) => mistakes.push(format!("{source} is ignored: {problem}")),
        }
    }
    (Targets::default(), mistakes)
}

fn main() -> ExitCode {
    // Tune the allocator for the block store's buffers. This also gives the Raft log library's 23 MiB zeroed allocation
    // its own pages, so that the large part that it never touches uses no memory.
    poold_host::replica::heap::tune_allocator();
    let cli = Cli::parse();
    // Load the host configuration for its log settings only. Ignore errors here, because `serve` reports them itself.
    let config = match &cli.command {
        CliCommand::Serve { data, .. } => HostConfig::load(data).ok().flatten(),
        _ => None,
    };
    let log_json = matches!(cli.command, CliCommand::Serve { log_json: true, .. })
        || config.as_ref().is_some_and(|config| config.log_format == Some(LogFormat::Json));
    // Write a log file only if the given directory has a host configuration, and so is a real data directory.
    let is_member = config.is_some();
    let usual = match &cli.command {
        CliCommand::Serve { .. } => LOG_FILTER,
        // Commands other than `serve` print their own results, so they log less.
        _ => COMMAND_LOG_FILTER,
    };
    let configured = config.and_then(|config| config.log_filter);
    let (filter, mistakes) = log_filter([
        ("RUST_LOG", std::env::var("RUST_LOG").ok()),
        ("`log_filter` in poold.toml", configured),
        ("the default filter", Some(usual.to_owned())),
    ]);
    let writer = match &cli.command {
        CliCommand::Serve { data, .. } if is_member => LogWriter::at(data),
        _ => LogWriter::stderr(),
    };
    let lines = tracing_subscriber::fmt::layer().with_writer(writer).with_ansi(false);
    let logs = tracing_subscriber::registry().with(filter);
    if log_json {
        logs.with(lines.json()).init()
    } else {
        logs.with(lines).init()
    }
    for mistake in mistakes {
        tracing::error!("{mistake}");
    }
    if let Some(sabotage) = proto::Sabotage::chosen() {
        tracing::error!(
            without = sabotage.name(),
            "this build is for chaos campaigns only: a safety rule is disabled"
        );
    }
    match commands::run(cli.command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("poold: {}", failure.message);
            ExitCode::from(failure.code)
        }
    }
}
