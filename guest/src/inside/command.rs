//! Replaces a child process with a command of the container.

use super::accounts::User;
use crate::child::Failure;
use crate::sys;
use anyhow::{Context as _, Result, ensure};
use guest_protocol::Exec;
use nix::sys::stat::{Mode, fchmod, fstat};
use std::io::{self, IsTerminal as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::fchown;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use types::container::Process;

/// The tools image's `/bin` in the container. Under `/dev` it leaves no trace on the root disk.
pub const TOOLS: &str = "/dev/.tools";
pub const BUSYBOX: &str = "/dev/.tools/busybox";

const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Runs a command with the container's environment, user and working directory. Returns only on failure.
pub fn run(process: &Process, words: &[String]) -> Result<()> {
    let (program, arguments) =
        words.split_first().context("the image has no command: give one after `--`")?;
    let user = User::find(process.user.as_deref().unwrap_or_default())?;
    let workdir = process.workdir.as_deref().filter(|path| !path.is_empty()).unwrap_or("/");
    std::env::set_current_dir(workdir)
        .with_context(|| format!("can't enter the working directory {workdir}"))?;
    // Programs open /dev/stdout, often after a change of user. Other users can't reach a pipe through /proc.
    for stream in [io::stdin().as_fd(), io::stdout().as_fd(), io::stderr().as_fd()] {
        if stream.is_terminal() {
            fchown(stream, Some(user.uid), None)?;
        } else if fstat(stream)?.st_mode & libc::S_IFMT == libc::S_IFIFO {
            fchmod(stream, Mode::from_bits_truncate(0o666))?;
        }
    }
    user.assume().with_context(|| format!("can't become user {}:{}", user.uid, user.gid))?;
    let host_name = nix::unistd::gethostname()?;
    let path = process.env.get("PATH").map_or(PATH, String::as_str);
    let exec = |file: &str, path: &str| {
        let mut command = Command::new(file);
        command.arg0(program).args(arguments).env_clear().env("HOME", &user.home).env("HOSTNAME", &host_name);
        command.envs(&process.env).env("PATH", path).exec()
    };
    let mut error = exec(program, path);
    if error.kind() == io::ErrorKind::NotFound && matches!(program.as_str(), "sh" | "/bin/sh") {
        error = exec(BUSYBOX, &format!("{path}:{TOOLS}"));
    }
    let (code, cause) = match error.kind() {
        io::ErrorKind::NotFound if path.split(':').any(|folder| Path::new(folder).join(program).exists()) => {
            (127, "its interpreter or loader was not found in the container".to_owned())
        }
        io::ErrorKind::NotFound => (127, "command not found in the container".to_owned()),
        _ => (126, error.to_string()),
    };
    Err(Failure { code, message: format!("can't run {program}: {cause}") }.into())
}

/// Runs the command of an `exec` session, or a shell.
pub fn run_session(defaults: &Process, exec: &Exec) -> Result<()> {
    let set = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
    let own = Process {
        env: exec.env.clone(),
        user: set(&exec.user),
        workdir: set(&exec.workdir),
        ..Process::default()
    };
    let mut process = own.or(defaults.clone());
    if exec.terminal.is_some() {
        process.env.entry("TERM".to_owned()).or_insert_with(|| "xterm".to_owned());
        // SAFETY: the call takes no pointers.
        nix::errno::Errno::result(unsafe { libc::ioctl(0, libc::TIOCSCTTY, 0) })?;
    }
    let shell = [if Path::new("/bin/bash").exists() { "/bin/bash" } else { "/bin/sh" }.to_owned()];
    run(&process, if exec.command.is_empty() { &shell } else { &exec.command })
}

/// Asks a whole system's init, other than systemd, to shut down.
pub fn power_off() -> Result<()> {
    let _ = Command::new("poweroff").env("PATH", PATH).exec();
    Err(Command::new(BUSYBOX).arg("poweroff").exec().into())
}

/// Returns whether an `inittab` starts a login or a shell on the serial console.
pub fn serves_console(inittab: &str) -> bool {
    let entries = inittab.lines().filter(|line| !line.trim_start().starts_with('#'));
    entries.filter(|line| line.contains(":respawn:") || line.contains(":askfirst:")).any(|line| {
        let is_interactive = line.ends_with("/sh") || line.contains("login") || line.ends_with(" -");
        line.contains("console") || line.contains("ttyS0") || line.starts_with(':') && is_interactive
    })
}

/// Offers a login on the serial console.
pub fn getty() -> Result<()> {
    let login =
        if Path::new("/bin/login").exists() { "/bin/login".to_owned() } else { format!("{TOOLS}/login") };
    Err(Command::new(BUSYBOX).args(["getty", "-L", "-l", &login, "0", "console", "vt220"]).exec().into())
}

/// Returns a password's hash in the format of `/etc/shadow`.
pub fn hash_password(password: &[u8]) -> Result<String> {
    let is_line = !password.is_empty() && !password.iter().any(u8::is_ascii_control);
    ensure!(is_line, "the password is empty or has a control character");
    let salt = sys::text("/proc/sys/kernel/random/uuid").replace('-', "");
    let mut command = Command::new(BUSYBOX);
    command.args([
        "mkpasswd",
        "-m",
        "sha512",
        "-P",
        "0",
        "-S",
        salt.get(16..).context("/proc is not mounted")?,
    ]);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    child.stdin.take().expect("the input is a pipe").write_all(password)?;
    Ok(String::from_utf8(child.wait_with_output()?.stdout)?.trim().to_owned())
}
