//! One `ssh` session that runs the functions of `source.sh`, and forwards a socket for NBD.
//!
//! The session ends with its standard input, so the source cleans up even if this process is killed.

use crate::interrupt::spawn_unmasked;
use std::{
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    os::unix::fs::PermissionsExt as _,
    path::PathBuf,
    process::{ChildStdin, ChildStdout, Command, Stdio},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

const SCRIPT: &str = include_str!("source.sh");

/// Removes the directory of the forwarded socket at the end of its input. As the parent of `ssh`, it would keep the
/// output of a failed session open.
const CLEANUP: &str = r#"trap '' HUP INT TERM; read -r line; rm -rf "$0""#;

/// A shared connection would keep the forwarded socket after the session.
const OPTIONS: [&str; 5] = [
    "-T",
    "-oControlPath=none",
    "-oExitOnForwardFailure=yes",
    "-oServerAliveInterval=15",
    "-oConnectTimeout=30",
];

const HEARTBEAT: Duration = Duration::from_secs(5);
const REPLY_BYTES_MAX: u64 = 16 << 20;

pub struct Shell {
    input: Arc<Mutex<ChildStdin>>,
    output: BufReader<ChildStdout>,
    /// Leads to the NBD server that was started last.
    pub socket: PathBuf,
}

fn lost() -> io::Error {
    io::Error::other("the ssh session has failed or ended")
}

fn send(input: &Mutex<ChildStdin>, line: &str) -> io::Result<()> {
    input
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .write_all(format!("{line}\0").as_bytes())
        .map_err(|_| lost())
}

fn command_line(words: &[&str]) -> io::Result<String> {
    shlex::try_join(words.iter().copied()).map_err(io::Error::other)
}

impl Shell {
    /// Logs in to `[USER@]HOST[:PORT]`.
    pub fn open(host: &str) -> io::Result<Self> {
        // The session must keep working when the write logs fill their file system.
        let work = format!("/dev/shm/poold-import-{}", uuid::Uuid::new_v4().simple());
        let folder = tempfile::Builder::new()
            .permissions(std::fs::Permissions::from_mode(0o700))
            .tempdir_in("/tmp")?
            .keep();
        let (socket, mut command) = (folder.join("nbd"), Command::new("ssh"));
        let mut cleanup = Command::new("sh")
            .args(["-c", CLEANUP])
            .arg(&folder)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()?;
        command.args(OPTIONS).arg(format!("-L{}:{work}/nbd", socket.display()));
        command.args([
            "--",
            &format!("ssh://{host}"),
            &command_line(&["exec", "bash", "-c", SCRIPT, "poold-import", &work])?,
        ]);
        let mut child = spawn_unmasked(|| command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn())
            .map_err(|error| io::Error::other(format!("cannot run ssh: {error}")))?;
        let (input, output) = child.stdin.take().zip(child.stdout.take()).ok_or_else(lost)?;
        let mut shell = Self { input: Arc::new(Mutex::new(input)), output: BufReader::new(output), socket };
        let input = Arc::downgrade(&shell.input);
        std::thread::spawn(move || {
            while input.upgrade().is_some_and(|input| send(&input, "").is_ok()) {
                std::thread::sleep(HEARTBEAT);
            }
            child.wait().and(cleanup.wait())
        });
        // This discards any output of the login scripts.
        shell.run(&["true"])?;
        Ok(shell)
    }

    /// Runs a command, and returns its output.
    pub fn run(&mut self, words: &[&str]) -> io::Result<String> {
        send(&self.input, &command_line(words)?)?;
        let (output, status, error) = (self.field()?, self.field()?, self.field()?);
        match error.split_whitespace().collect::<Vec<_>>().join(" ") {
            _ if status == "0" => Ok(output),
            error if error.is_empty() => {
                Err(io::Error::other(format!("the step `{}` ended with status {status}", words[0])))
            }
            error => Err(io::Error::other(error)),
        }
    }

    fn field(&mut self) -> io::Result<String> {
        let mut bytes = Vec::new();
        (&mut self.output).take(REPLY_BYTES_MAX).read_until(0, &mut bytes)?;
        Ok(String::from_utf8_lossy(bytes.strip_suffix(b"\0").ok_or_else(lost)?).trim_end().to_owned())
    }
}
