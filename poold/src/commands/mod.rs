//! The daemon's commands, and the exit codes of their failures (the same as poolctl's).

pub mod admin;
mod admin_file;
pub mod bridge;
pub mod cli;
mod config;
pub mod evacuate;
mod init;
mod join;
mod manual;
pub mod readdress;
pub mod recover;
mod serve;
mod unit;

use crate::commands::cli::{CliCommand, ConfigCommand};
use poold_core::config::short_path::DataDirPath;
use poold_core::config::{ConfigError, HostConfig};
use poold_core::faults;
use std::path::Path;

/// Number of runtime worker threads. The daemon mostly waits for disks and peers, and the VMs need the cores.
const WORKER_THREADS: usize = 2;

/// A failed command's message and exit code.
#[derive(Debug)]
pub struct Failure {
    /// Exit code: 1 failed, 2 usage, 4 blocked, 5 no pool reached, 7 denied.
    pub code: u8,
    /// Error message that names the affected object, the cause and the remedy.
    pub message: String,
}

impl Failure {
    /// Returns a general failure (exit code 1).
    #[must_use]
    pub fn failed(message: String) -> Self {
        Self { code: 1, message }
    }

    /// Returns a usage error (exit code 2).
    #[must_use]
    pub fn usage(message: String) -> Self {
        Self { code: 2, message }
    }

    /// Maps a configuration error to a failure. Invalid content is a usage error; an I/O error is a general failure,
    /// since it may be transient and systemd should restart the daemon.
    #[must_use]
    pub fn of_config(error: &ConfigError) -> Self {
        match error {
            ConfigError::Io { .. } => Self::failed(chain(error)),
            ConfigError::NoFolder { .. } | ConfigError::Invalid { .. } | ConfigError::UnknownKey { .. } => {
                Self::usage(chain(error))
            }
        }
    }

    /// Returns a failure for a precondition that the operator must fix first (exit code 4).
    #[must_use]
    pub fn blocked(message: String) -> Self {
        Self { code: 4, message }
    }
}

/// Formats an error with its causes on one line.
pub fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let next = error.to_string();
        if !text.contains(&next) {
            text = format!("{text}: {next}");
        }
        cause = error.source();
    }
    text
}

/// Quotes a path for a shell, if necessary.
fn quoted(path: &Path) -> String {
    let text = path.display().to_string();
    let is_plain = |letter: char| letter.is_alphanumeric() || "/._-+:@%,=".contains(letter);
    match !text.is_empty() && text.chars().all(is_plain) {
        true => text,
        false => format!("'{}'", text.replace('\'', "'\\''")),
    }
}

/// Returns a path to the data directory that is short enough for its sockets. An uninitialized directory is passed
/// through, for `serve` to report.
fn short_path_to(data: &Path) -> Result<DataDirPath, Failure> {
    if HostConfig::load(data).map_err(|error| Failure::of_config(&error))?.is_none() {
        return Ok(DataDirPath::direct(data));
    }
    DataDirPath::to(data).map_err(|error| {
        let (folder, length) = (data.display(), data.as_os_str().len());
        Failure::blocked(format!(
            "the path {folder} is too long for sockets ({length} bytes), and no short link to it can be made: {error}"
        ))
    })
}

/// Runs a command to completion. If this function were async, the program would compile all commands after the library.
///
/// # Errors
/// Fails with the message and exit code for the operator.
pub fn run(command: CliCommand) -> Result<(), Failure> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(WORKER_THREADS)
        .enable_all()
        .build()
        .map_err(|error| Failure::failed(format!("can't start the async runtime: {error}")))?
        .block_on(dispatch(command))
}

async fn dispatch(command: CliCommand) -> Result<(), Failure> {
    match command {
        CliCommand::Init { host, name, timing } => init::run(host, name, timing).await,
        CliCommand::Join { host, witness, token } => join::run(host, witness, &token).await,
        CliCommand::Rekey { data, token } => join::rekey(&data, &token).await,
        CliCommand::Unit { data } => unit::run(&data),
        CliCommand::Man { dir } => manual::run(&dir),
        CliCommand::Bridge(command) => bridge::run(command),
        CliCommand::Recover(args) => recover::run(args).await,
        CliCommand::Admin(args) => admin::run(args).await,
        CliCommand::Readdress(args) => readdress::run(args).await,
        CliCommand::Evacuate(args) => evacuate::run(args).await,
        CliCommand::Config(ConfigCommand::Check { data }) => config::check(&data),
        CliCommand::Config(ConfigCommand::Example) => config::example(),
        CliCommand::Config(ConfigCommand::Alerts) => config::alerts(),
        CliCommand::Serve { data, metrics, prove_memory, fault_socket, .. } => {
            if let Some(path) = &fault_socket {
                faults::listen(path)
                    .map_err(|error| Failure::failed(format!("{}: {error}", path.display())))?;
            }
            let way = short_path_to(&data)?;
            tokio::spawn(way.clone().keep());
            serve::run(way.path(), metrics, prove_memory).await
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_printed_path_can_be_pasted() {
        for path in ["/var/lib/poold", "/srv/my pool", "/srv/it's", "/srv/$HOME;x", "/srv/Größe"] {
            let line = format!("printf %s {}", quoted(Path::new(path)));
            let echoed = std::process::Command::new("sh").arg("-c").arg(line).output().unwrap();
            assert_eq!(String::from_utf8(echoed.stdout).unwrap(), path);
        }
        assert_eq!(quoted(Path::new("/var/lib/poold")), "/var/lib/poold");
    }

    #[test]
    fn only_what_is_written_in_a_configuration_is_wrong_usage() {
        let data = tempfile::tempdir().unwrap();
        let path = data.path().join("poold.toml");
        let code = || Failure::of_config(&HostConfig::load(data.path()).unwrap_err()).code;
        std::fs::write(&path, "host_nmae = \"h1\"").unwrap();
        assert_eq!(code(), 2);
        std::fs::remove_file(&path).unwrap();
        std::fs::create_dir(&path).unwrap();
        assert_eq!(code(), 1, "it can't be read");
    }
}
