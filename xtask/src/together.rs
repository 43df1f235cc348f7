//! Runs sequences of commands in parallel, and keeps the output of each command in one piece.

use anyhow::{Context as _, Result, bail, ensure};
use std::io::{self, Read as _, Seek as _};
use std::process::{Command, Stdio};
use std::thread;

/// An external command to run concurrently with others, and the name that identifies it in messages.
pub struct Job {
    pub name: String,
    pub command: Command,
}

impl Job {
    fn run(&mut self, show: &impl Fn(&str, &str)) -> Result<()> {
        // Capture the output in a file. A pipe would never reach EOF if the command left a child process running.
        let mut file = tempfile::tempfile().context("create the output file")?;
        self.command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file.try_clone()?);
        let status = self.command.status().context("start the command")?;
        let mut output = Vec::new();
        file.rewind()?;
        file.read_to_end(&mut output)?;
        let _in_one_piece = io::stdout().lock();
        show(&self.name, &String::from_utf8_lossy(&output));
        ensure!(status.success(), "{status}");
        Ok(())
    }
}

/// Runs the job lists (`lanes`) in parallel, and the jobs within each list in order. `show` gets the name and output of
/// each job when it ends. All jobs run, even after a failure; the error names those that failed.
pub fn run(lanes: Vec<Vec<Job>>, show: impl Fn(&str, &str) + Sync) -> Result<()> {
    let failure = |mut job: Job| job.run(&show).err().map(|error| format!("{} failed ({error:#})", job.name));
    let failures: Vec<String> = thread::scope(|scope| {
        let start = |lane: Vec<Job>| scope.spawn(|| lane.into_iter().filter_map(failure).collect::<Vec<_>>());
        let running: Vec<_> = lanes.into_iter().map(start).collect();
        running.into_iter().flat_map(|lane| lane.join().expect("a worker thread panicked")).collect()
    });
    if !failures.is_empty() {
        bail!("{}", failures.join("\n"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Mutex;

    #[test]
    fn lanes_run_in_parallel_and_a_failure_stops_no_other_job() {
        let dir = tempfile::tempdir().unwrap();
        let job = |name: &str, script: &str| {
            let mut command = Command::new("timeout");
            command.args(["60", "sh", "-c", script]).current_dir(&dir);
            Job { name: name.to_owned(), command }
        };
        let lanes = vec![
            vec![job("waits", "echo one; until [ -e flag ]; do sleep 0.01; done; echo two >&2")],
            vec![job("fails", "exit 3"), job("signals", "touch flag")],
        ];
        let shown = Mutex::new(Vec::new());
        let result = run(lanes, |name, output| shown.lock().unwrap().push(format!("{name}: {output}")));
        assert_eq!(result.unwrap_err().to_string(), "fails failed (exit status: 3)");
        let mut shown = shown.into_inner().unwrap();
        shown.sort();
        assert_eq!(shown, ["fails: ", "signals: ", "waits: one\ntwo\n"]);
    }
}
