//! Runs the operator's alert program, set as `event_command` in `poold.toml`.
//!
//! The program is executed without a shell. It gets the alert as JSON on standard input and the main fields in
//! environment variables. Calls run one at a time with a timeout, after which the program's process group is killed.
//! Its output goes to the daemon's log. A program that is missing, fails or hangs raises an alert of its own.

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use proto::v1;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Stdio;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;
use tokio::process::{Child, Command};

/// Timeout for one call of the alert program, long enough for a slow mail server.
#[cfg(not(test))]
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
#[cfg(test)]
const CALL_TIMEOUT: Duration = Duration::from_millis(500);

/// The `PATH` in the alert program's environment.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The alert program's command line, and the error of its last call.
#[derive(Debug)]
pub struct Program {
    words: Vec<String>,
    failure: Mutex<Option<String>>,
}

impl Program {
    /// Creates the event command from `words`, the program followed by its arguments. Returns `None` if `words` is
    /// empty.
    pub fn new(words: Vec<String>) -> Option<Self> {
        (!words.is_empty()).then(|| Self { words, failure: Mutex::default() })
    }

    fn name(&self) -> &str {
        self.words.first().map_or("", String::as_str)
    }

    fn failure(&self) -> MutexGuard<'_, Option<String>> {
        // Poisoning is harmless: the value is only ever replaced as a whole.
        self.failure.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns why the alert program is unusable: it is missing, is not executable, or its last call failed.
    pub fn problem(&self) -> Option<String> {
        let name = self.name();
        let missing = match std::fs::metadata(Path::new(name)) {
            Ok(file) if file.is_file() && file.permissions().mode() & 0o111 != 0 => None,
            Ok(_) => Some(format!("`event_command`: {name} is not an executable file")),
            Err(error) => Some(format!("`event_command`: {name}: {error}")),
        };
        missing.or_else(|| self.failure().clone())
    }

    /// Runs the operator's `event_command` for the start or end of an alert. Returns whether it succeeded.
    pub async fn run(&self, pool: &str, alert: &v1::Alert) -> bool {
        let result = self.call(pool, alert).await;
        if let Err(problem) = &result {
            tracing::warn!(alert = %alert.alert, object = %alert.object, "{problem}");
        }
        let is_done = result.is_ok();
        *self.failure() = result.err();
        is_done
    }

    async fn call(&self, pool: &str, alert: &v1::Alert) -> Result<(), String> {
        let name = self.name();
        let failed = |what: &str| format!("`event_command`: {name}: {what}");
        let mut content = serde_json::to_vec(alert).map_err(|error| failed(&error.to_string()))?;
        content.push(b'\n');
        let mut child = Command::new(name)
            .args(self.words.iter().skip(1))
            .env_clear()
            .env("PATH", PATH)
            .env("POOL_NAME", pool)
            .env("POOL_ALERT", &alert.alert)
            .env("POOL_ALERT_STATE", &alert.state)
            .env("POOL_ALERT_SEVERITY", &alert.severity)
            .env("POOL_ALERT_OBJECT", &alert.object)
            .current_dir("/")
            .stdin(Stdio::piped())
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| failed(&error.to_string()))?;
        let group = child.id();
        let ended = tokio::time::timeout(CALL_TIMEOUT, talk(&mut child, &content)).await;
        // Kill any child processes that the program left behind.
        if let Some(group) = group.and_then(|id| i32::try_from(id).ok()) {
            let _ = killpg(Pid::from_raw(group), Signal::SIGKILL);
        }
        match ended {
            Ok(Ok(status)) if status.success() => Ok(()),
            Ok(Ok(status)) => Err(failed(&format!("it exited with {status}"))),
            Ok(Err(error)) => Err(failed(&error.to_string())),
            Err(_) => Err(failed(&format!("it was killed, since it took more than {CALL_TIMEOUT:?}"))),
        }
    }
}

async fn talk(child: &mut Child, content: &[u8]) -> std::io::Result<std::process::ExitStatus> {
    if let Some(mut input) = child.stdin.take() {
        // Ignore errors writing to the alert program's standard input: it may succeed without reading it.
        let _ = input.write_all(content).await;
    }
    child.wait().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Instant;

    fn alert() -> v1::Alert {
        let (alert, object) = ("host-lost".to_owned(), "host h2".to_owned());
        v1::Alert { alert, object, state: "raised".to_owned(), ..v1::Alert::default() }
    }

    fn program(words: &[&str]) -> Program {
        Program::new(words.iter().map(ToString::to_string).collect()).unwrap()
    }

    #[tokio::test]
    async fn it_gets_the_alert_and_no_shell_reads_its_arguments() {
        let dir = tempfile::tempdir().unwrap();
        let out = dir.path().join("$(out) got");
        let script = "cat > \"$1\"; echo \"$POOL_NAME $POOL_ALERT_STATE $POOL_ALERT_OBJECT\" >> \"$1\"";
        let program = program(&["/bin/sh", "-c", script, "sh", out.to_str().unwrap()]);
        assert!(program.run("lab", &alert()).await);
        let text = std::fs::read_to_string(out).unwrap();
        let (json, environment) = text.split_once('\n').unwrap();
        let json: serde_json::Value = serde_json::from_str(json).unwrap();
        assert_eq!((&json["alert"], &json["object"]), (&"host-lost".into(), &"host h2".into()));
        assert_eq!(environment, "lab raised host h2\n");
        assert_eq!(program.problem(), None);
    }

    #[tokio::test]
    async fn one_that_is_missing_fails_or_hangs_is_named() {
        let missing = program(&["/nonexistent/mail"]);
        assert!(missing.problem().unwrap().contains("/nonexistent/mail"));
        assert!(!missing.run("lab", &alert()).await);
        let failing = program(&["/bin/sh", "-c", "exit 3"]);
        assert!(!failing.run("lab", &alert()).await);
        assert!(failing.problem().unwrap().contains("exit status: 3"), "{:?}", failing.problem());
        let hanging = program(&["/bin/sh", "-c", "sleep 60 & sleep 60"]);
        let start = Instant::now();
        assert!(!hanging.run("lab", &alert()).await);
        assert!(start.elapsed() < Duration::from_secs(10));
        assert!(hanging.problem().unwrap().contains("it was killed"));
    }
}
