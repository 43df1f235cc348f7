//! Container settings that images, the pool state and the guest agent share. Field names are part of stored formats.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What a container's root disk holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum ContainerKind {
    /// An OCI image, which runs one command.
    #[default]
    Application,
    /// A root archive, which runs its own init.
    System,
}

/// The origin and the default settings of a container's root disk.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ContainerImage {
    pub kind: ContainerKind,
    /// The full image reference, such as `docker.io/library/nginx:1.27`; empty if it has none.
    pub reference: String,
    /// The digest that identifies the content, as `sha256:HEX`.
    pub digest: String,
    pub defaults: Process,
    /// The folders that the image declares as volumes.
    pub volumes: Vec<String>,
}

/// Settings of a container's process: either an image's defaults, or what a user has set.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Process {
    pub entrypoint: Option<Vec<String>>,
    pub command: Option<Vec<String>>,
    pub env: BTreeMap<String, String>,
    /// `USER` or `USER:GROUP`, as names or numbers.
    pub user: Option<String>,
    pub workdir: Option<String>,
    /// The name or number of the signal that stops the process.
    pub stop_signal: Option<String>,
    pub health: Option<HealthCheck>,
}

/// A command that tells whether a container works.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthCheck {
    /// The program and its arguments; empty disables the check.
    pub command: Vec<String>,
    pub interval_ms: u64,
    pub timeout_ms: u64,
    /// Failures during this time after the start don't count.
    pub start_period_ms: u64,
    /// The number of consecutive failures that make the container unhealthy.
    pub retries: u32,
}

/// When the agent restarts a process that has exited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum RestartPolicy {
    #[default]
    Always,
    OnFailure,
    No,
}

impl Default for HealthCheck {
    /// Docker's defaults.
    fn default() -> Self {
        Self { command: Vec::new(), interval_ms: 30_000, timeout_ms: 30_000, start_period_ms: 0, retries: 3 }
    }
}

impl Process {
    /// Fills the unset settings from an image's defaults. As in Docker, a new entry point discards the image's command.
    #[must_use]
    pub fn or(self, defaults: Self) -> Self {
        Self {
            command: self.command.or(defaults.command.filter(|_| self.entrypoint.is_none())),
            entrypoint: self.entrypoint.or(defaults.entrypoint),
            env: defaults.env.into_iter().chain(self.env).collect(),
            user: self.user.or(defaults.user),
            workdir: self.workdir.or(defaults.workdir),
            stop_signal: self.stop_signal.or(defaults.stop_signal),
            health: self.health.or(defaults.health),
        }
    }

    /// Returns the program and its arguments.
    #[must_use]
    pub fn arguments(&self) -> Vec<String> {
        self.entrypoint.iter().chain(&self.command).flatten().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(entrypoint: Option<&str>, command: Option<&str>) -> Process {
        let words = |line: &str| line.split_whitespace().map(str::to_owned).collect();
        Process { entrypoint: entrypoint.map(words), command: command.map(words), ..Process::default() }
    }

    #[test]
    fn a_new_entry_point_discards_the_images_command() {
        for (entrypoint, command, expected) in [
            (None, None, "start nginx"),
            (None, Some("sh"), "start sh"),
            (Some("env"), None, "env"),
            (Some(""), Some("sh"), "sh"),
        ] {
            let merged = process(entrypoint, command).or(process(Some("start"), Some("nginx")));
            assert_eq!(merged.arguments().join(" "), expected);
        }
    }
}
