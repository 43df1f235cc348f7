//! Finds out what the installed QEMU and swtpm support, by running them briefly.

use serde_json::Value;
use std::{
    collections::BTreeSet,
    io::{self, Read as _, Write as _},
    os::{fd::OwnedFd, unix::net::UnixStream},
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};
use types::pc::{Accelerator, is_machine_type};

/// The oldest supported versions, which are those of Debian 12.
const QEMU_VERSION_MIN: [u64; 2] = [7, 2];
const SWTPM_VERSION_MIN: [u64; 2] = [0, 7];

/// Time for which a probed program may be silent. QEMU answers within a second on an idle host.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// Maximum size of a probed program's output.
const OUTPUT_BYTES_MAX: u64 = 1 << 20;

/// A paused machine without devices. Creating it exercises the accelerator and the sandbox.
const ARGUMENTS: &str =
    "-nodefaults -no-user-config -display none -machine q35 -m 16 -S -sandbox on -qmp stdio";

/// QMP commands of the probe. SPICE may be a module, whose types are listed only if it is installed.
const QUERIES: &str = r#"{"execute": "qmp_capabilities"}
{"execute": "query-version", "id": "version"}
{"execute": "query-machines", "id": "machines"}
{"execute": "qom-list-types", "arguments": {"implements": "chardev"}, "id": "chardevs"}
{"execute": "quit"}
"#;

/// Reasons why an installed program can't be used.
#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    #[error("{} can't be run ({source}); reinstall it", program.display())]
    Run { program: PathBuf, source: io::Error },
    #[error("{} does not start ({output}); run it by hand to find the cause", program.display())]
    Failed { program: PathBuf, output: String },
    #[error("{} has version {found}; install version {}.{} or later", program.display(), needed[0], needed[1])]
    TooOld { program: PathBuf, found: String, needed: [u64; 2] },
}

/// The capabilities of a QEMU that runs on this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Qemu {
    /// The version, such as `7.2.22`.
    pub version: String,
    /// The versioned q35 machine types.
    pub machine_types: BTreeSet<String>,
    pub deprecated_types: BTreeSet<String>,
    pub spice: bool,
}

/// The TPM library of a usable swtpm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Libtpms {
    /// The version, such as `0.9.2`; empty if the library is linked statically.
    pub version: String,
    /// The shared library, through which an upgrade can be noticed.
    pub path: Option<PathBuf>,
}

/// Starts QEMU with the accelerator and asks for its capabilities. Blocks.
///
/// # Errors
/// QEMU does not start or is too old.
pub fn probe_qemu(program: &Path, accelerator: Accelerator) -> Result<Qemu, ProbeError> {
    let mut command = Command::new(program);
    command.args(ARGUMENTS.split(' ')).args(["-accel", accelerator.as_str()]);
    parse_qemu(program, &run(command, QUERIES)?)
}

fn parse_qemu(program: &Path, output: &str) -> Result<Qemu, ProbeError> {
    let replies: Vec<Value> = output.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    let reply = |id: &str| {
        let found = replies.iter().find(|reply| reply["id"] == id).and_then(|reply| reply.get("return"));
        found.ok_or_else(|| failed(program, output))
    };
    let names = |id: &str| {
        reply(id).map(|list| list.as_array().into_iter().flatten().filter_map(|item| item["name"].as_str()))
    };
    let numbers = &reply("version")?["qemu"];
    let version = format!("{}.{}.{}", numbers["major"], numbers["minor"], numbers["micro"]);
    check_version(program, &version, QEMU_VERSION_MIN)?;
    let machine_types = names("machines")?.filter(|name| is_machine_type(name)).map(str::to_owned).collect();
    let spice = names("chardevs")?.any(|name| name == "chardev-spicevmc");
    let deprecated =
        reply("machines")?.as_array().into_iter().flatten().filter(|it| it["deprecated"] == true);
    let deprecated_types = deprecated.filter_map(|it| it["name"].as_str()).map(str::to_owned).collect();
    Ok(Qemu { version, machine_types, deprecated_types, spice })
}

/// Checks the version of swtpm, and finds its TPM library. Blocks.
///
/// # Errors
/// swtpm does not start or is too old.
pub fn probe_swtpm(program: &Path) -> Result<Libtpms, ProbeError> {
    let command = || {
        let mut command = Command::new(program);
        command.arg("--version");
        command
    };
    let output = run(command(), "")?;
    let version = output.split_once("emulator version ").and_then(|(_, rest)| rest.split(',').next());
    check_version(program, version.ok_or_else(|| failed(program, &output))?, SWTPM_VERSION_MIN)?;
    // swtpm does not print the library's version, but the file that the dynamic linker chooses is named after it.
    let mut linker = command();
    linker.env("LD_TRACE_LOADED_OBJECTS", "1");
    let path =
        run(linker, "")?.split_whitespace().find(|word| word.contains("/libtpms.so")).map(PathBuf::from);
    let file = path.as_ref().and_then(|path| path.canonicalize().ok()).unwrap_or_default();
    let version = file.file_name().and_then(|name| name.to_str()?.strip_prefix("libtpms.so."));
    Ok(Libtpms { version: version.unwrap_or_default().to_owned(), path })
}

fn check_version(program: &Path, found: &str, needed: [u64; 2]) -> Result<(), ProbeError> {
    if found.split('.').map_while(|number| number.parse::<u64>().ok()).ge(needed) {
        return Ok(());
    }
    Err(ProbeError::TooOld { program: program.to_owned(), found: found.to_owned(), needed })
}

fn failed(program: &Path, output: &str) -> ProbeError {
    let last = output.lines().rfind(|line| !line.is_empty() && !line.starts_with('{'));
    ProbeError::Failed { program: program.to_owned(), output: last.unwrap_or("no output").to_owned() }
}

/// Runs a program with this input, and returns its standard output and error up to its exit or a long silence.
fn run(mut command: Command, input: &str) -> Result<String, ProbeError> {
    let program = PathBuf::from(command.get_program());
    let converse = move || -> io::Result<Vec<u8>> {
        let (mut here, there) = UnixStream::pair()?;
        here.set_read_timeout(Some(SILENCE_MAX))?;
        here.write_all(input.as_bytes())?;
        let there = OwnedFd::from(there);
        let mut child = command
            .current_dir("/")
            .stdin(there.try_clone()?)
            .stdout(there.try_clone()?)
            .stderr(there)
            .spawn()?;
        // The command holds the child's end of the socket open.
        drop(command);
        let mut output = Vec::new();
        // A program that exits with unread input resets the socket. The caller judges the output in any case.
        let _ = here.take(OUTPUT_BYTES_MAX).read_to_end(&mut output);
        child.kill()?;
        child.wait()?;
        Ok(output)
    };
    let output = converse().map_err(|source| ProbeError::Run { program, source })?;
    Ok(String::from_utf8_lossy(&output).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::pc::MACHINE_TYPE_DEFAULT;

    #[test]
    fn the_installed_programs_report_their_capabilities() {
        skip::require_tools(skip::tools::Q35);
        let qemu = probe_qemu(Path::new("qemu-system-x86_64"), Accelerator::Tcg).unwrap();
        assert!(qemu.machine_types.contains(MACHINE_TYPE_DEFAULT), "{qemu:?}");
        let library = probe_swtpm(Path::new("swtpm")).unwrap();
        assert_eq!(library.version.split('.').count(), 3, "{library:?}");
    }

    #[test]
    fn a_program_that_is_absent_broken_or_old_is_refused_with_the_cause() {
        let error = |program: &str| probe_qemu(Path::new(program), Accelerator::Tcg).unwrap_err().to_string();
        assert!(error("/nonexistent").contains("can't be run"));
        assert!(error("false").contains("does not start (no output)"));
        assert!(error("cat").contains("--help"), "its last message is quoted");
        let old = r#"{"id": "version", "return": {"qemu": {"major": 6, "minor": 2, "micro": 0}}}"#;
        let error = parse_qemu(Path::new("qemu"), old).unwrap_err().to_string();
        assert_eq!(error, "qemu has version 6.2.0; install version 7.2 or later");
        check_version(Path::new("swtpm"), "0.10.0", SWTPM_VERSION_MIN).unwrap();
    }
}
