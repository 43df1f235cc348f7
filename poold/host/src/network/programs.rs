//! Runs `nft` and `iptables`. All calls block.

use std::{
    io::{self, Write as _},
    process::{Command, Stdio},
};

/// Runs a program with `input` on its standard input, and returns its standard output.
///
/// # Errors
/// [`io::ErrorKind::NotFound`] if the program is missing. Otherwise the error has the program's first line of diagnostics.
pub fn run(program: &str, arguments: &[&str], input: &str) -> io::Result<String> {
    let mut child = Command::new(program)
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    let stdin = child.stdin.take();
    let output = std::thread::scope(|scope| {
        // A program that fails early closes its input. Ignore that write error, since the exit status has the cause.
        let feed = || stdin.map(|mut stdin| stdin.write_all(input.as_bytes()));
        std::thread::Builder::new().spawn_scoped(scope, feed)?;
        child.wait_with_output()
    })?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let diagnostics = String::from_utf8_lossy(&output.stderr);
    let cause = diagnostics.lines().find(|line| !line.trim().is_empty());
    let cause = cause.map_or_else(|| output.status.to_string(), ToOwned::to_owned);
    Err(io::Error::other(format!("{program}: {cause}")))
}

/// Runs `ip` or `bridge` with one command on each line.
pub fn batch(program: &str, commands: &str) -> io::Result<()> {
    if commands.is_empty() { Ok(()) } else { run(program, &["-batch", "-"], commands).map(drop) }
}

/// Loads an nftables script in one transaction.
pub fn nft(script: &str) -> io::Result<()> {
    run("nft", &["-f", "-"], script).map(drop)
}

/// Fails with the command that installs those of the programs that are missing. Each is given with its package.
pub fn require(programs: &[(&str, &str)]) -> io::Result<()> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let missing = programs
        .iter()
        .filter(|(name, _)| std::env::split_paths(&path).all(|folder| !folder.join(name).is_file()));
    let (names, packages): (Vec<&str>, Vec<&str>) = missing.copied().unzip();
    if names.is_empty() {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "the host lacks `{}`; run `apt-get install {}`",
        names.join("`, `"),
        packages.join(" ")
    )))
}
