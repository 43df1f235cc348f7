//! Runs commands and captures their exit code, standard output and standard error.

use anyhow::{Context, Result, bail};
use serde_json::Value;
use std::io::Read;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::wait::wait_until;

/// The result of a finished command.
#[derive(Debug, Clone)]
pub struct Output {
    /// The command line, for use in error messages.
    pub command: String,
    /// Exit code, or 128 plus the signal number if a signal killed the command.
    pub code: i32,
    /// Captured standard output.
    pub stdout: String,
    /// Captured standard error.
    pub stderr: String,
    /// Wall-clock time that the command took.
    pub took: Duration,
}

impl Output {
    /// Returns `self` if the exit code is 0.
    ///
    /// # Errors
    /// Fails on any other exit code; the error includes the command, the code and the output.
    pub fn ok(self) -> Result<Self> {
        self.expect_code(0)
    }

    /// Returns `self` if the exit code is `code`.
    ///
    /// # Errors
    /// Fails on any other exit code; the error includes the command, the code and the output.
    pub fn expect_code(self, code: i32) -> Result<Self> {
        if self.code != code {
            bail!(
                "`{}` ended with {} instead of {code} after {:?}\nstdout: {}\nstderr: {}",
                self.command,
                self.code,
                self.took,
                self.stdout.trim_end(),
                self.stderr.trim_end()
            );
        }
        Ok(self)
    }

    /// Parses standard output as one JSON value.
    ///
    /// # Errors
    /// Fails if the output is not valid JSON.
    pub fn json(&self) -> Result<Value> {
        serde_json::from_str(&self.stdout)
            .with_context(|| format!("`{}` printed no JSON: {}", self.command, self.stdout))
    }
}

/// Runs a command to completion with empty standard input, and kills it if it exceeds `deadline`.
///
/// # Errors
/// Fails if the command can't be started or times out.
pub fn run(command: &mut Command, deadline: Duration) -> Result<Output> {
    use std::os::unix::process::ExitStatusExt;
    let shown = show(command);
    check_tools(command)?;
    let start = Instant::now();
    let mut child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| format!("start `{shown}`"))?;
    let stdout = collect(child.stdout.take());
    let stderr = collect(child.stderr.take());
    let ended = wait_until(deadline, &format!("end of `{shown}`"), || Ok(child.try_wait()?));
    if ended.is_err() {
        child.kill().ok();
        child.wait().ok();
    }
    let text = |reader: std::thread::JoinHandle<Vec<u8>>| {
        String::from_utf8_lossy(&reader.join().unwrap_or_default()).into_owned()
    };
    let (stdout, stderr) = (text(stdout), text(stderr));
    let status = ended.with_context(|| format!("it printed: {stdout}\n{stderr}"))?;
    let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0));
    Ok(Output { command: shown, code, stdout, stderr, took: start.elapsed() })
}

/// Skips the calling test if a known tool is missing: the command's program, or one in the script that it runs.
fn check_tools(command: &Command) -> Result<()> {
    let program = command.get_program().to_string_lossy();
    let script = if ["sh", "bash", "unshare"].contains(&&*program) { show(command).into() } else { program };
    Ok(skip::check_tools(&script)?)
}

/// Formats a command and its arguments as one line.
pub(crate) fn show(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    words.map(|word| word.to_string_lossy().into_owned()).collect::<Vec<_>>().join(" ")
}

fn collect(stream: Option<impl Read + Send + 'static>) -> std::thread::JoinHandle<Vec<u8>> {
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        if let Some(mut stream) = stream {
            // On a read error, keep the output captured so far; the exit code reports any failure.
            stream.read_to_end(&mut bytes).ok();
        }
        bytes
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wait::PATIENCE;

    #[test]
    fn a_command_yields_code_and_streams_and_a_late_one_is_killed() {
        let mut command = Command::new("sh");
        let output = run(command.args(["-c", "echo '{\"a\":1}'; echo oops >&2; exit 4"]), PATIENCE).unwrap();
        assert_eq!((output.code, output.stderr.as_str()), (4, "oops\n"));
        assert_eq!(output.json().unwrap()["a"], 1);
        assert!(output.clone().ok().is_err());
        assert!(output.expect_code(4).is_ok());
        let start = Instant::now();
        assert!(run(Command::new("tail").args(["-f", "/dev/null"]), Duration::from_millis(50)).is_err());
        assert!(start.elapsed() < PATIENCE);
    }
}
