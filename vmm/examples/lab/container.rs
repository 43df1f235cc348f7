//! Boots a container from the packaged guest files, and migrates it during an `exec` session.

use crate::guest::{FileDisk, GUEST_TIMEOUT, Guest, GuestSpec, POLL};
use anyhow::{Context as _, Result, bail, ensure};
use guest_io::{MachineBus, PciPositions, Seed, SeedState};
use guest_protocol::boot::{CMDLINE, settings_extent};
use guest_protocol::{Exec, Frame, FrameReader, ProcessState, Request, Response, Settings};
use serde_json::{Value, json};
use std::fs::File;
use std::path::Path;
use std::process::Command;
use std::time::Instant;
use tests::containers::INSTALLED;
use vmm::BootConfig;

const SESSION: &str = "0123456789abcdef";
const WAIT_MS: u64 = 10_000;

/// Creates the ext4 image `disk` with BusyBox as its only program.
const MAKE_ROOT: &str =
    "mkdir -p root/bin; cp /bin/busybox root/bin/sh; /lab/tools/mke2fs -qF -t ext4 -b 4096 -d root disk 16M";

/// Runs the scenario and returns its measurements.
pub fn run() -> Result<Value> {
    let (files, dir) = (Path::new("/").join(INSTALLED), tempfile::tempdir_in("/run")?);
    let spec = spec(&files, dir.path())?;
    let began = Instant::now();
    let mut guest = Guest::new(&spec)?;
    let (kernel, initrd) = (files.join("vmlinux"), Some(files.join("initrd")));
    guest.machine.boot(&BootConfig { kernel, initrd, cmdline: CMDLINE.to_owned() })?;
    guest.machine.resume();
    wait_until_running(&guest)?;
    let boot_seconds = began.elapsed().as_secs_f64();

    let exec = Exec { command: shell("read one; read two; echo $one $two"), ..Exec::default() };
    call(&guest, Request::Start { session: SESSION.into(), exec }, b"")?;
    let write = |offset| Request::Write {
        session: SESSION.into(),
        offset,
        end: false,
        resize: None,
        wait_ms: WAIT_MS,
    };
    call(&guest, write(0), b"before\n")?;
    guest.migrate(&spec)?;
    call(&guest, write(7), b"after\n")?;
    let wait_ms = GUEST_TIMEOUT.as_secs() * 1000;
    let (_, output) = call(&guest, Request::Read { session: SESSION.into(), offset: 0, wait_ms }, b"")?;
    ensure!(output == b"before after\n", "the command printed {:?}", String::from_utf8_lossy(&output));
    Ok(json!({"boot_seconds": boot_seconds}))
}

fn shell(script: &str) -> Vec<String> {
    ["sh", "-c", script].map(str::to_owned).to_vec()
}

/// Creates the root disk in `dir`, and returns the VM's hardware.
fn spec(files: &Path, dir: &Path) -> Result<GuestSpec> {
    ensure!(
        Command::new("sh").args(["-ec", MAKE_ROOT]).current_dir(dir).status()?.success(),
        "mke2fs failed"
    );
    let mut settings =
        Settings { root_serial: "disk".into(), host_name: "lab".into(), ..Settings::default() };
    settings.process.command = Some(shell("sleep 1000"));
    let tools = File::open(files.join("tools"))?;
    let (offset, extent) = settings_extent(tools.metadata()?.len(), &settings.to_json());
    let disk = SeedState::new(offset + extent.len() as u64, offset, [(offset, extent)]);
    Ok(GuestSpec {
        vcpus: 1,
        memory_mib: 128,
        bus: MachineBus::Pci(PciPositions::default()),
        disks: vec![("disk".to_owned(), FileDisk::open(&dir.join("disk"))? as _)],
        seed: Some(Seed { disk, base: Some(tools.into()), uuid: [1; 16] }),
        ..GuestSpec::default()
    })
}

fn wait_until_running(guest: &Guest) -> Result<()> {
    let mut known = None;
    loop {
        match call(guest, Request::Status { known, wait_ms: WAIT_MS }, b"")?.0 {
            Response::Status(status) if status.process == ProcessState::Running => return Ok(()),
            Response::Status(status) if status.problem.is_empty() => known = Some(status),
            other => bail!("the container does not start: {other:?}\n{}", guest.text()),
        }
    }
}

/// Sends a request as soon as the agent has opened its port, and returns the response with its data.
fn call(guest: &Guest, request: Request, data: &[u8]) -> Result<(Response, Vec<u8>)> {
    let port = guest.machine.agent().context("the machine has no agent port")?;
    let mut unsent = Some(Frame::Request { id: 1, request, data: data.to_vec() });
    let (mut reader, began) = (FrameReader::default(), Instant::now());
    while began.elapsed() < GUEST_TIMEOUT {
        if let Some(frame) = unsent.take_if(|_| port.session().is_some()) {
            ensure!(port.send(&frame.encode()).is_ok(), "the agent's port is full");
        }
        if let Some(Frame::Response { response, data, .. }) = reader.push(&port.receive()).pop() {
            ensure!(!matches!(response, Response::Refused { .. }), "{response:?}");
            return Ok((response, data));
        }
        std::thread::park_timeout(POLL);
    }
    bail!("the agent does not respond:\n{}", guest.text())
}
