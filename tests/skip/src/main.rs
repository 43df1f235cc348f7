//! `test-runner EXECUTABLE [ARGUMENT…]` runs a test executable, and reports its skipped tests as such.

use skip::report::Report;
use skip::{RECORDS_VARIABLE, Skipped, tools};
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{self, Command, ExitCode};
use std::time::UNIX_EPOCH;
use std::{env, thread};

/// The exit code of Rust's test harness if a test has failed.
const TESTS_FAILED: u8 = 101;

fn main() -> ExitCode {
    let nanoseconds = UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
    let records = env::temp_dir().join(format!("pool-skips-{}-{nanoseconds}", process::id()));
    let result = File::create_new(&records).and_then(|_| run(&records));
    drop(fs::remove_file(&records));
    ExitCode::from(result.unwrap_or_else(|error| {
        eprintln!("test-runner {}: {error}", env::args_os().nth(1).unwrap_or_default().display());
        TESTS_FAILED
    }))
}

fn run(records: &Path) -> io::Result<u8> {
    let mut arguments = env::args_os().skip(1);
    let mut command = Command::new(arguments.next().ok_or(io::Error::other("name a test executable"))?);
    command.args(arguments).env(RECORDS_VARIABLE, records).env("PATH", tools::search_path());
    // Unlike a pipe, a socket can be shut down while a process that a test has left behind still holds it.
    let (output, writer) = UnixStream::pair()?;
    let mut child = command.stdout(OwnedFd::from(writer.try_clone()?)).spawn()?;
    let waiter = thread::spawn(move || {
        let status = child.wait();
        writer.shutdown(Shutdown::Write).and(status)
    });
    let mut report = Report::default();
    for line in BufReader::new(output).split(b'\n') {
        let line = format!("{}\n", String::from_utf8_lossy(&line?));
        let skipped = if line.contains("FAILED") { Skipped::read(records)? } else { Vec::new() };
        io::stdout().write_all(report.line(&line, &skipped).as_bytes())?;
    }
    let status = waiter.join().expect("waiting doesn't panic")?;
    let ending = report.end(&Skipped::read(records)?);
    io::stdout().write_all(ending.text.as_bytes())?;
    ending.skipped.iter().try_for_each(Skipped::append)?;
    match status.code().and_then(|code| u8::try_from(code).ok()) {
        Some(TESTS_FAILED) if ending.has_only_skips => Ok(0),
        Some(code) => Ok(code),
        None => Err(io::Error::other(status.to_string())),
    }
}
