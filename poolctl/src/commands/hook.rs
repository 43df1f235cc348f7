//! Runs an operator's shell command for a host.

use crate::failure::{Exit, Failure};
use proto::v1::Host;
use std::{net::SocketAddr, process::ExitStatus};

/// The exit code of `ssh` when it loses its connection, as it may at a reboot.
pub const DISCONNECTED: i32 = 255;

/// Runs `command` to its end. Its output goes to standard error, so that JSON stays parsable.
pub async fn run(command: &str, host: &Host) -> Result<ExitStatus, Failure> {
    let ip = host.address.parse::<SocketAddr>().map(|it| it.ip().to_string()).unwrap_or_default();
    let mut shell = tokio::process::Command::new("sh");
    shell.args(["-c", command]).env("HOST", &host.name).env("HOST_IP", ip).stdout(std::io::stderr());
    shell.status().await.map_err(|error| Failure::local("sh", error))
}

pub fn failure(host: &Host, status: ExitStatus) -> Failure {
    Failure::new(
        Exit::Failed,
        "COMMAND_FAILED",
        format!("host {}", host.name),
        format!("the command failed ({status})"),
    )
}
