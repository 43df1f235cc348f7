//! Handles termination signals: the command stops and leaves neither a partial file nor a terminal in raw mode.
//!
//! ```text
//!  Ctrl-C, TERM, HUP ─▶ signal thread ─▶ the command's future is dropped, with its resources ─▶ exit 128 + number
//!                                         └─ it does not finish in time ─▶ the signal thread exits the process
//! ```
//! Signals that were ignored at startup stay ignored, because `nohup` and shells rely on that for background jobs.

use nix::sys::signal::{SigSet, SigmaskHow, Signal};
use std::{fs, process::ExitCode, thread, time::Duration};
use tokio::sync::oneshot;

/// Time allowed for closing files and connections. Closing a file on an unreachable file server may never finish.
pub const CLOSE_LIMIT: Duration = Duration::from_secs(2);

/// Starts the signal thread. Must be called before any other thread is spawned, so that all threads inherit the signal
/// mask.
///
/// # Errors
/// Fails if the signals can't be blocked or the thread can't be spawned.
pub fn watch() -> std::io::Result<oneshot::Receiver<Signal>> {
    let ignored = ignored();
    let mut signals = SigSet::empty();
    for signal in [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP] {
        if ignored >> (signal as i32 - 1) & 1 == 0 {
            signals.add(signal);
        }
    }
    signals.thread_block()?;
    let (sender, receiver) = oneshot::channel();
    thread::Builder::new().name("signals".to_owned()).spawn(move || {
        let Ok(signal) = signals.wait() else { return };
        // Sending the signal fails only if the program is already exiting.
        let _ = sender.send(signal);
        thread::sleep(CLOSE_LIMIT * 2);
        // The program is still running, so its command is blocked in a system call and can't be cancelled. Force the
        // exit.
        let _ = crossterm::terminal::disable_raw_mode();
        std::process::exit(code(signal).into());
    })?;
    Ok(receiver)
}

/// Returns the status that a shell reports for a process killed by `signal`.
fn code(signal: Signal) -> u8 {
    128 + signal as u8
}

/// Returns the exit code for a command that `signal` interrupted.
pub fn exit_code(signal: Signal) -> ExitCode {
    ExitCode::from(code(signal))
}

/// Returns the mask of signals that this process ignores, or 0 if it can't be read.
fn ignored() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0)
}

/// Starts a child process that reacts to Ctrl-C, instead of inheriting the mask of [`watch`].
///
/// # Errors
/// Fails if `spawn` does.
pub fn spawn_unmasked<T>(spawn: impl FnOnce() -> std::io::Result<T>) -> std::io::Result<T> {
    let mask = SigSet::empty().thread_swap_mask(SigmaskHow::SIG_SETMASK)?;
    let process = spawn();
    mask.thread_set_mask()?;
    process
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_codes_are_those_of_a_shell_and_ignored_signals_are_seen() {
        assert_eq!([Signal::SIGHUP, Signal::SIGINT, Signal::SIGTERM].map(code), [129, 130, 143]);
        // SIGPIPE must appear in the mask of ignored signals, because the Rust runtime ignores it.
        assert_eq!(ignored() >> (Signal::SIGPIPE as i32 - 1) & 1, 1);
    }
}
