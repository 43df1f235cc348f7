//! Runs and measures live migrations with Debian's qemu, driven over QMP, between the network namespaces of two hosts.

use super::guest::{GuestSpec, Machine, MigrationMetrics, TARGET_MEMORY_BYTES, WalkProgress};
use super::memory::FreeMemory;
use ::tests::debian::systems::newer_qemu;
use ::tests::fabric::in_namespace;
use ::tests::{Accelerator, Pool, Running, wait_until};
use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

/// Timeout for each qemu operation.
const PATIENCE: Duration = Duration::from_secs(120);

/// qemu's migration bandwidth limit, set far above any link's speed so that it does not affect the result.
const BANDWIDTH_BYTES_PER_S: u64 = 100 << 30;

/// qemu's downtime limit, which is the default of a pool.
const DOWNTIME_LIMIT_MS: u64 = 30;

/// Number of multifd channels; equal to the core count of the project's benchmark machines.
const CHANNELS: u64 = 2;

/// TCP port of the migration target.
const PORT: u16 = 4444;

/// Clock ticks per second in /proc; the same on every kernel that Debian builds.
const TICKS_PER_SECOND: f64 = 100.0;

/// The transport that qemu uses for migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Mode {
    /// One TCP connection
    Tcp,
    /// Several TCP connections
    Multifd,
    /// One TLS 1.3 connection with a pre-shared key
    Tls,
    /// Several TLS 1.3 connections, with QEMU 10 from Debian's backports
    TlsMultifd,
}

impl Mode {
    /// Returns the transport's label in the results table.
    pub fn name(self) -> &'static str {
        match self {
            Self::Tcp => "qemu, TCP",
            Self::Multifd => "qemu, multifd",
            Self::Tls => "qemu, TLS",
            Self::TlsMultifd => "qemu 10, TLS, multifd",
        }
    }

    /// Returns whether qemu encrypts the migration.
    pub fn has_tls(self) -> bool {
        matches!(self, Self::Tls | Self::TlsMultifd)
    }

    fn program(self) -> Result<PathBuf> {
        if self == Self::TlsMultifd { newer_qemu() } else { Ok("qemu-system-x86_64".into()) }
    }
}

/// Returns the arguments of the plain qemu that is compared with `machine`.
pub fn machine_arguments(machine: Machine) -> Vec<&'static str> {
    let accelerator = if machine == Machine::Q35(Accelerator::Tcg) { "tcg" } else { "kvm" };
    // Use qemu's default CPU model: `host` needs registers that a nested KVM may lack.
    let mut arguments = vec!["-accel", accelerator, "-smp", "1", "-nodefaults"];
    if machine == Machine::Builtin {
        arguments.push("-nographic");
        return arguments;
    }
    arguments.extend(["-machine", "q35,smm=off,hpet=off,vmport=off", "-display", "none"]);
    if machine == Machine::Q35(Accelerator::Tcg) {
        arguments.extend(["-cpu", "qemu64,-svm,+ssse3,+sse4.1,+sse4.2,+popcnt,+aes,+pclmulqdq,+rdrand"]);
    } else {
        // The default model lacks features that the pool's guests use, such as fast string copies.
        arguments.extend(["-cpu", "host"]);
    }
    let devices = [
        "VGA,addr=0x1",
        "pcie-pci-bridge,id=bridge,addr=0x2",
        "qemu-xhci",
        "usb-tablet",
        "vmgenid",
        "virtio-balloon-pci,bus=pcie.0",
        "virtio-rng-pci,bus=pcie.0",
        "virtio-serial-pci,max_ports=4,bus=bridge,addr=0x1a",
    ];
    arguments.extend(devices.into_iter().flat_map(|device| ["-device", device]));
    arguments
}

/// A qemu process and its QMP connection.
struct Qemu {
    child: Running,
    stream: BufReader<UnixStream>,
}

impl Qemu {
    fn start(pool: &Pool, host: usize, guest: &GuestSpec<'_>, mode: Mode, more: &[&str]) -> Result<Self> {
        let (dir, name) = (pool.dir(), if host == 0 { "source" } else { "target" });
        let (socket, console) = (dir.join(format!("{name}.qmp")), dir.join(format!("{name}.console")));
        let mut command = in_namespace(&pool.namespaces(host)?.0, &mode.program()?);
        command.args(["-L", "/usr/share/seabios", "-L", "/usr/share/qemu"]);
        command.args(machine_arguments(guest.machine));
        // Name the threads, so that vCPU threads can be identified.
        command.args(["-name", "bench,debug-threads=on"]);
        // Like a pool, add the 8 KiB without which an emulated CPU loses dirty pages.
        let padding_kib = if guest.machine == Machine::Q35(Accelerator::Tcg) { 8 } else { 0 };
        command.arg("-m").arg(format!("{}K", (guest.memory_mib << 10) + padding_kib));
        command.arg("-kernel").arg(guest.kernel);
        command.args(["-append", guest.cmdline]);
        command.arg("-serial").arg(format!("file:{}", console.display()));
        command.arg("-qmp").arg(format!("unix:{},server=on,wait=off", socket.display()));
        if mode.has_tls() {
            // With qemu's TLS-PSK credentials, the migration target is the server, and only the client (the source)
            // needs a user name.
            let endpoint = if name == "target" { "server" } else { "client,username=bench" };
            let object = format!("tls-creds-psk,id=tls0,dir={},endpoint={endpoint}", dir.display());
            command.arg("-object").arg(object);
        }
        let log = dir.join(format!("{name}.log"));
        let output = fs::File::create(&log)?;
        let child = command.args(more).stdin(Stdio::null()).stdout(Stdio::null()).stderr(output).spawn();
        let mut child = Running(child.context("start qemu-system-x86_64")?);
        let listens = wait_until(PATIENCE, "qemu listens", || {
            Ok(match child.try_wait()? {
                Some(status) => Some(Err(status)),
                None => UnixStream::connect(&socket).ok().map(Ok),
            })
        });
        let stream = match listens? {
            Ok(stream) => stream,
            Err(status) => bail!("qemu exited ({status}): {}", fs::read_to_string(&log)?.trim()),
        };
        stream.set_read_timeout(Some(PATIENCE))?;
        let mut qemu = Self { child, stream: BufReader::new(stream) };
        qemu.read()?;
        qemu.ask("qmp_capabilities", json!({}))?;
        let multifd = matches!(mode, Mode::Multifd | Mode::TlsMultifd);
        qemu.ask(
            "migrate-set-capabilities",
            json!({"capabilities": [{"capability": "multifd", "state": multifd}]}),
        )?;
        let mut parameters =
            json!({"max-bandwidth": BANDWIDTH_BYTES_PER_S, "downtime-limit": DOWNTIME_LIMIT_MS});
        if multifd {
            parameters["multifd-channels"] = json!(CHANNELS);
        }
        if mode.has_tls() {
            parameters["tls-creds"] = json!("tls0");
        }
        qemu.ask("migrate-set-parameters", parameters)?;
        Ok(qemu)
    }

    fn pid(&self) -> i32 {
        self.child.id().cast_signed()
    }

    fn read(&mut self) -> Result<Value> {
        let mut line = String::new();
        self.stream.read_line(&mut line)?;
        serde_json::from_str(&line).with_context(|| format!("unexpected output from qemu: `{line}`"))
    }

    fn ask(&mut self, command: &str, arguments: Value) -> Result<Value> {
        let request = json!({"execute": command, "arguments": arguments});
        writeln!(self.stream.get_mut(), "{request}")?;
        loop {
            let answer = self.read()?;
            if let Some(found) = answer.get("return") {
                return Ok(found.clone());
            }
            if let Some(error) = answer.get("error") {
                bail!("qemu rejected {command}: {error}");
            }
            // Any other QMP message is an event and is ignored.
        }
    }
}

/// Boots the guest, migrates it from the first host of `pool` to the second, and checks that it keeps running there.
pub fn migrate(
    pool: &Pool,
    guest: &GuestSpec<'_>,
    mode: Mode,
    memory: FreeMemory,
) -> Result<MigrationMetrics> {
    fs::write(pool.dir().join("keys.psk"), format!("bench:{}\n", "5a".repeat(32)))?;
    let mut source = Qemu::start(pool, 0, guest, mode, &[])?;
    guest.settle(source.pid())?;
    let speed = WalkProgress::speed(source.pid())?;
    let mut target = Qemu::start(pool, 1, guest, mode, &["-incoming", "defer"])?;
    let uri = format!("tcp:{}:{PORT}", pool.host(1).address().ip());
    target.ask("migrate-incoming", json!({"uri": uri}))?;
    memory.prepare(TARGET_MEMORY_BYTES)?;
    let spent_s = |source: &Qemu, target: &Qemu| anyhow::Ok(cpu_s(source.pid())? + cpu_s(target.pid())?);
    let (before_s, before) = (spent_s(&source, &target)?, WalkProgress::of(source.pid())?);
    source.ask("migrate", json!({"uri": uri}))?;
    let found = wait_until(PATIENCE, "qemu's migration completes", || {
        let found = source.ask("query-migrate", json!({}))?;
        match found["status"].as_str() {
            // qemu reports the completion before it has computed the times.
            Some("completed") if found["total-time"] != 0 => Ok(Some(found)),
            Some("failed" | "cancelled") => bail!("qemu's migration failed: {found}"),
            _ => Ok(None),
        }
    })?;
    let spent_s = spent_s(&source, &target)? - before_s;
    // Check that the guest's memory has arrived and that the guest makes progress on the target.
    let after = WalkProgress::of(target.pid())?;
    WalkProgress::wait(target.pid(), 1)?;
    let number = |value: &Value| value.as_f64().with_context(|| format!("a number is missing in {found}"));
    let total_ms = number(&found["total-time"])?;
    Ok(MigrationMetrics {
        total_ms,
        downtime_ms: number(&found["downtime"])?,
        bytes: number(&found["ram"]["transferred"])?,
        cpu_s: spent_s,
        lost_share: before.lost_share(after, speed, total_ms),
    })
}

/// Returns qemu's CPU time in seconds, including exited threads and excluding vCPU threads.
pub fn cpu_s(pid: i32) -> Result<f64> {
    let process = PathBuf::from(format!("/proc/{pid}"));
    let read = |dir: &Path| -> Result<u64> {
        let stat = fs::read_to_string(dir.join("stat"))?;
        ticks(&stat).with_context(|| format!("{stat} is not a valid stat file"))
    };
    let (mut spent, mut has_vcpu) = (read(&process)?, false);
    for thread in fs::read_dir(process.join("task"))? {
        let dir = thread?.path();
        if fs::read_to_string(dir.join("comm")).is_ok_and(|name| name.starts_with("CPU ")) {
            (spent, has_vcpu) = (spent.saturating_sub(read(&dir)?), true);
        }
    }
    // The time of a vCPU thread that has exited can't be subtracted.
    ensure!(has_vcpu, "qemu {pid} has no vCPU thread");
    Ok(spent as f64 / TICKS_PER_SECOND)
}

/// Parses the sum of user and system time, in clock ticks, from a `stat` file; see proc_pid_stat(5).
fn ticks(stat: &str) -> Option<u64> {
    // The command name in parentheses may contain any character; utime and stime are the 12th and 13th fields after it.
    let mut words = stat.rsplit_once(')')?.1.split_ascii_whitespace().skip(11);
    Some(words.next()?.parse::<u64>().ok()? + words.next()?.parse::<u64>().ok()?)
}

#[cfg(test)]
mod tests {
    use super::ticks;

    #[test]
    fn user_and_system_time_are_found_behind_any_name() {
        let stat = "77 (CPU 0/KVM) x) S 1 77 77 0 -1 4194560 1 2 3 4 50 7 0 0 20 0 3 0 99";
        assert_eq!(ticks(stat), Some(57));
        assert_eq!(ticks("77 (short) S 1"), None);
    }
}
