//! Admission control for starting VM processes on this host.
//!
//! ```text
//!                 ┌─▶ Unwatched     nothing reports this host's problems
//!  Undecided ─────┼─▶ Open ◀──────┐ the pool knows that VMs can run here
//!                 └─▶ Closed ─────┘ a check or a failed start has shown that they can't
//! ```
//! Invariant: while the pool state says that no VM can run here, the gate is closed. This host may therefore give up a
//! VM that was to boot here and has no process, since none starts meanwhile, however late the pool gets the report.

use super::{ProcessError, ProcessKey, READY_TIMEOUT, Starting, Subject, Supervisor};
use std::{io, path::PathBuf};

/// Whether VM processes may start on this host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Gate {
    /// VM starts are allowed, and nothing reports this host's problems to the pool. If `poold-vm` can't be
    /// run, the VM simply fails.
    #[default]
    Unwatched,
    /// VM starts are deferred until it is known whether the pool has a problem on record for this host.
    Undecided,
    /// VM starts are allowed. If `poold-vm` then can't be executed, the gate closes, and the VM waits for the pool to
    /// decide where it runs.
    Open,
    /// The host refuses to start VMs, for the given reason.
    Closed(String),
}

impl Supervisor {
    /// Sets whether VM processes may start.
    pub fn set_gate(&self, gate: Gate) {
        if self.table().gate != gate {
            tracing::debug!(?gate, "the gate for VM starts has changed");
            self.table().gate = gate;
            self.bump();
        }
    }

    /// Waits until it is decided whether this host may start VMs, then marks a process as starting.
    pub(super) async fn admit(&self, key: ProcessKey) -> Result<Starting<'_>, ProcessError> {
        let mut changed = self.changed();
        let admitted = async {
            loop {
                changed.mark_unchanged();
                if let Some(starting) = Starting::begin(self, key)? {
                    return Ok(starting);
                }
                // Wait for the supervisor's state to change. This can't fail, because the watch channel stays open
                // while the supervisor exists.
                let _ = changed.changed().await;
            }
        };
        let admitted = tokio::time::timeout(READY_TIMEOUT, admitted).await;
        let late = || ProcessError::Unable {
            key,
            problem: "poold has just started, and has not heard from the pool yet".to_owned(),
        };
        admitted.unwrap_or_else(|_| Err(late()))
    }

    /// Returns whether the supervisor currently refuses to start VMs on this host.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        matches!(self.table().gate, Gate::Closed(_))
    }

    /// Sets the executable that the supervisor runs for every process that it starts from now on.
    pub fn use_program(&self, program: PathBuf) {
        self.table().program = Some(program);
    }

    /// Returns the keys of all running or starting processes.
    #[must_use]
    pub fn present_keys(&self) -> Vec<ProcessKey> {
        let table = self.table();
        table.entries.keys().chain(&table.starting).copied().collect()
    }

    /// Checks whether a failure to spawn a VM process is the host's fault, such as a missing executable. If so, blocks
    /// further VM starts on this host and returns an error that is not attributed to the VM.
    pub(super) fn classify_spawn_error(&self, error: ProcessError) -> ProcessError {
        let ProcessError::Spawn { key, source, .. } = &error else { return error };
        let of_host = matches!(source.kind(), io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied)
            || source.kind() == io::ErrorKind::ExecutableFileBusy
            || source.raw_os_error() == Some(libc::ENOEXEC);
        let mut table = self.table();
        if !of_host || !matches!(key.subject, Subject::Vm(_)) || table.gate == Gate::Unwatched {
            return error;
        }
        let (key, problem) = (*key, error.to_string());
        table.gate = Gate::Closed(problem.clone());
        ProcessError::Unable { key, problem }
    }
}
