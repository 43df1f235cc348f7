//! The daemon's log. It goes to standard error for systemd, and to a size-limited file in the data directory, where
//! `poolctl support bundle` finds it on every host, even after a crash.
//!
//! ```text
//!  line ─┬─▶ stderr
//!        └─▶ log/poold.log ── full ──▶ log/poold.log.1 (replaces the one before)
//! ```
//! There is deliberately no further rotation; the journal keeps the longer history.

use crate::log_thread::LogThread;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use tracing::{Level, level_filters::LevelFilter};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::MakeWriter;

/// Size at which the log file is rotated: hours to days on a quiet host. The two files take 8 MiB.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// Name of the log directory inside the data directory.
const FOLDER: &str = "log";

/// Crate names that a log filter is expected to refer to.
const MODULES: [&str; 16] = [
    "poold",
    "pool_state",
    "proto",
    "storage",
    "vmm",
    "migrate",
    "openraft",
    "sled",
    "tonic",
    "h2",
    "hyper",
    "tower",
    "rustls",
    "quinn",
    "tokio",
    "rtnetlink",
];

/// The log levels that a filter accepts, including `off`.
const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

/// Parses a log filter. A filter that would silence the daemon entirely is rejected as a typo, unless it says `off`.
///
/// # Errors
/// The filter is invalid; the error is a sentence for the operator.
pub fn read_filter(text: &str) -> Result<Targets, String> {
    let forms = format!("write levels ({}), also by module, such as `info,poold=debug`", LEVELS.join(", "));
    let no_level = |word: &str| {
        let small = word.to_lowercase();
        let meant = LEVELS.iter().find(|level| small.starts_with(**level));
        let meant = meant.map(|level| format!(", did you mean `{level}`?")).unwrap_or_default();
        format!("`{word}` is no level{meant}: {forms}")
    };
    let mut says_something = false;
    for word in text.split(',').map(str::trim).filter(|word| !word.is_empty()) {
        let (module, level) = word.split_once('=').unwrap_or((word, ""));
        let is_known = MODULES.contains(&module.split("::").next().unwrap_or_default());
        let is_module = module.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_:-".contains(&byte));
        if level.is_empty() && !is_known && module.parse::<LevelFilter>().is_err() {
            return Err(no_level(module));
        }
        if !is_module {
            return Err(format!("`{module}` is no module: {forms}"));
        }
        if !level.is_empty() && level.parse::<LevelFilter>().is_err() {
            return Err(no_level(level));
        }
        says_something |= is_known || (level.is_empty() && module.parse::<LevelFilter>().is_ok());
    }
    let targets: Targets =
        text.parse().map_err(|error| format!("`{text}` can't be read ({error}): {forms}"))?;
    if says_something || targets.would_enable("poold", &Level::ERROR) {
        return Ok(targets);
    }
    Err(format!("with `{text}` nothing of poold would be logged, not even errors: {forms}"))
}

/// Destination of the daemon's log lines. Clones share it.
#[derive(Clone)]
pub struct LogWriter {
    /// The threads for the file and for standard error. Without them, lines go straight to standard error.
    threads: Option<[LogThread; 2]>,
}

struct LogFile {
    path: PathBuf,
    file: File,
    bytes: u64,
    bytes_max: u64,
}

impl LogWriter {
    /// Creates a writer that logs only to standard error.
    #[must_use]
    pub fn stderr() -> Self {
        Self { threads: None }
    }

    /// Creates a writer that also logs to a file in the data directory. Falls back to standard error alone if the file
    /// can't be opened.
    #[must_use]
    pub fn at(data: &Path) -> Self {
        // Ignore write errors: on a full disk, the daemon must keep running.
        let start = |mut file: LogFile| {
            let file = LogThread::start(move |line| drop(file.write(line)))?;
            Ok([file, LogThread::start(|line| drop(io::stderr().write_all(line)))?])
        };
        match LogFile::open(data, FILE_BYTES_MAX).and_then(start) {
            Ok(threads) => Self { threads: Some(threads) },
            Err(error) => {
                eprintln!("poold: the log in {} can't be written: {error}", data.display());
                Self::stderr()
            }
        }
    }
}

impl LogFile {
    fn open(data: &Path, bytes_max: u64) -> io::Result<Self> {
        let folder = data.join(FOLDER);
        DirBuilder::new().recursive(true).mode(0o700).create(&folder)?;
        let path = folder.join("poold.log");
        let file = OpenOptions::new().append(true).create(true).mode(0o600).open(&path)?;
        let bytes = file.metadata()?.len();
        Ok(Self { path, file, bytes, bytes_max })
    }

    fn write(&mut self, line: &[u8]) -> io::Result<()> {
        if self.bytes > 0 && self.bytes + line.len() as u64 > self.bytes_max {
            fs::rename(&self.path, self.path.with_extension("log.1"))?;
            self.file = OpenOptions::new().append(true).create(true).mode(0o600).open(&self.path)?;
            self.bytes = 0;
        }
        self.file.write_all(line)?;
        self.bytes += line.len() as u64;
        Ok(())
    }
}

/// Writer for a single log line from the formatter.
pub struct Line(LogWriter);

impl Write for Line {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        match &self.0.threads {
            Some(threads) => threads.iter().for_each(|thread| thread.write(line)),
            None => io::stderr().write_all(line)?,
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for LogWriter {
    type Writer = Line;

    fn make_writer(&'a self) -> Line {
        Line(self.clone())
    }
}

/// Returns the last lines of a host's log, up to `bytes_max` bytes; empty if there is no log.
#[must_use]
pub fn last_lines(data: &Path, bytes_max: u64) -> String {
    let folder = data.join(FOLDER);
    let new = tail(&folder.join("poold.log"), bytes_max);
    let room = bytes_max.saturating_sub(new.len() as u64);
    let old = if room == 0 { Vec::new() } else { tail(&folder.join("poold.log.1"), room) };
    String::from_utf8_lossy(&[old, new].concat()).into_owned()
}

/// Returns the last complete lines of a file, up to `bytes_max` bytes.
#[must_use]
pub fn tail(path: &Path, bytes_max: u64) -> Vec<u8> {
    let read = || -> io::Result<Vec<u8>> {
        let mut file = File::open(path)?;
        let length = file.metadata()?.len();
        let from = length.saturating_sub(bytes_max);
        file.seek(SeekFrom::Start(from))?;
        let mut bytes = Vec::new();
        file.take(bytes_max).read_to_end(&mut bytes)?;
        if from > 0 {
            let cut = bytes.iter().position(|byte| *byte == b'\n').map_or(bytes.len(), |at| at + 1);
            bytes.drain(..cut);
        }
        Ok(bytes)
    };
    read().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_file_makes_room_and_the_last_lines_are_whole_and_in_order() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = LogFile::open(dir.path(), 100).unwrap();
        for number in 0..50 {
            log.write(format!("line {number:02}\n").as_bytes()).unwrap();
        }
        let folder = dir.path().join(FOLDER);
        let sizes: Vec<u64> = ["poold.log", "poold.log.1"]
            .iter()
            .map(|name| folder.join(name).metadata().unwrap().len())
            .collect();
        assert!(sizes.iter().all(|bytes| *bytes <= 100), "{sizes:?}");
        assert_eq!(last_lines(dir.path(), 20), "line 48\nline 49\n");
        let all = last_lines(dir.path(), 1 << 20);
        assert!(all.ends_with("line 48\nline 49\n") && all.lines().count() > 12, "{all}");
        assert_eq!(last_lines(&dir.path().join("none"), 20), "");
    }

    #[test]
    fn a_filter_that_would_silence_the_daemon_is_a_mistake() {
        for fine in [
            "info",
            "WARN",
            "off",
            "info,poold=debug",
            "poold=debug",
            "storage::log=trace",
            "warn,reqwest=off",
        ] {
            assert!(read_filter(fine).is_ok(), "{fine}");
        }
        for (bad, meant) in [
            ("warning", "`warn`?"),
            ("debugg", "`debug`?"),
            ("verbose", "no level"),
            ("info,verbose", "no level"),
            ("info;poold=debug", "no module"),
            ("pold=debug", "nothing of poold"),
            ("poold=shout", "`shout` is no level"),
            ("info,poold=warning", "`warning` is no level, did you mean `warn`?"),
        ] {
            let problem = read_filter(bad).unwrap_err();
            assert!(problem.contains(meant) && problem.contains("error, warn, info"), "{bad}: {problem}");
        }
    }

    #[test]
    fn a_log_goes_on_where_the_daemon_before_ended() {
        let dir = tempfile::tempdir().unwrap();
        LogFile::open(dir.path(), 100).unwrap().write(b"before\n").unwrap();
        LogFile::open(dir.path(), 100).unwrap().write(b"after\n").unwrap();
        assert_eq!(last_lines(dir.path(), 100), "before\nafter\n");
    }
}
