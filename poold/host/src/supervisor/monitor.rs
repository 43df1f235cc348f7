//! The task that monitors one VM process: polls its status and detects its exit immediately.

use super::{Machine, Supervisor, process::Process};
use std::{sync::Arc, time::Duration};
use tokio::{
    io::{Interest, unix::AsyncFd},
    sync::{Notify, watch},
};

/// Status polling interval: short enough that a guest's power-off appears immediate, yet cheap for a thousand VMs.
const STATUS_INTERVAL: Duration = Duration::from_millis(200);

/// Number of consecutive failed polls after which a process counts as unresponsive.
const MISSED_MAX: u32 = 2;

impl Supervisor {
    /// Returns the processes that don't answer.
    #[must_use]
    pub fn silent_processes(&self) -> Vec<super::ProcessKey> {
        self.table().entries.iter().filter(|(_, entry)| !entry.responsive).map(|(key, _)| *key).collect()
    }
}

/// Monitors a process until it exits, then records the exit.
pub async fn run(
    supervisor: Supervisor,
    process: Arc<Process>,
    machine: Machine,
    poke: Arc<Notify>,
    gone: watch::Sender<bool>,
) {
    let key = process.key();
    tokio::select! {
        () = exited(&process) => {}
        () = poll_status(&supervisor, &process, &machine, &poke) => {}
    }
    let signal = process.reap();
    let mut log_tail = tokio::task::spawn_blocking(move || process.log_tail()).await.unwrap_or_default();
    if let Some(signal) = signal {
        log_tail = format!("{log_tail} | ended by {signal}");
    }
    supervisor.note_exit(key, log_tail);
    gone.send_replace(true);
}

/// Waits for the pidfd to become readable, which signals the process's exit.
async fn exited(process: &Arc<Process>) {
    // SAFETY: the process owns its pidfd for as long as it lives, and the registration holds a reference to it.
    match unsafe { AsyncFd::register_with_interest(process.clone(), Interest::READABLE) } {
        Ok(pidfd) => {
            if pidfd.readable().await.is_ok() {
                return;
            }
        }
        Err(error) => {
            tracing::warn!(process = %process.key(), %error, "can't register for the process's exit event; monitoring it from a thread")
        }
    }
    // If the pidfd can't be registered (descriptor table or epoll full), wait on a blocking thread.
    let waiting = process.clone();
    let _ = tokio::task::spawn_blocking(move || waiting.wait_exit()).await;
}

async fn poll_status(supervisor: &Supervisor, process: &Process, machine: &Machine, poke: &Notify) {
    let key = process.key();
    let mut missed = 0;
    loop {
        match machine.status().await {
            Ok(status) => {
                missed = 0;
                supervisor.record(key, status);
            }
            Err(error) => {
                missed += 1;
                if missed == MISSED_MAX {
                    tracing::warn!(process = %key, %error, "the VM process is unresponsive");
                    supervisor.unresponsive(key);
                }
            }
        }
        tokio::select! {
            () = tokio::time::sleep(STATUS_INTERVAL) => {}
            () = poke.notified() => {}
        }
    }
}
