//! Starts VM processes with a q35 machine.

use crate::support::{FIRMWARE, Host, PATIENCE, UID, VM, VmProcess, until};
use nix::unistd::{Pid, Uid};
use proto::v1;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::time::Instant;

pub const QEMU: &str = "/usr/bin/qemu-system-x86_64";
/// User id of QEMU when the tests run as root.
pub const QEMU_UID: u32 = UID + (1 << 24);
/// A workload that checks memory and disk, and takes little CPU time.
pub const PROBE: &str = "wss=4M rate=40M disk=1";

static FIRMWARE_IMAGE: LazyLock<Vec<u8>> =
    LazyLock::new(|| qemu::host::collect_firmware(Path::new("/")).unwrap().encode());

impl Host {
    /// Returns the path of a file in the process directory of `epoch`.
    pub fn process_file(&self, epoch: u64, name: &str) -> String {
        self.path(&format!("vm-{VM}-e{epoch}")).join(name).display().to_string()
    }

    /// Like [`Host::command`], for the q35 process of `epoch` with the program `qemu`.
    pub fn q35_command(&self, epoch: u64, qemu: &str) -> (Command, PathBuf) {
        skip::require_tools(skip::tools::Q35);
        let (mut command, directory) = self.command(&format!("vm-{VM}-e{epoch}"));
        std::fs::write(directory.join("firmware"), &*FIRMWARE_IMAGE).unwrap();
        command.args(["--qemu", qemu, "--swtpm", "/usr/bin/swtpm", "--accelerator", "tcg"]);
        if Uid::effective().is_root() {
            command.args(["--qemu-uid", &QEMU_UID.to_string()]);
        }
        (command, directory)
    }

    pub async fn spawn_q35(&self, epoch: u64) -> VmProcess {
        let (command, directory) = self.q35_command(epoch, QEMU);
        VmProcess::begin(command, &directory).await
    }

    /// Returns the configuration of the probe guest on q35, with BIOS and a virtio disk.
    pub fn q35_config(&self, epoch: u64, cmdline: &str) -> v1::MachineConfig {
        self.q35_config_with(epoch, cmdline, |_| {})
    }

    /// Like [`Self::q35_config`], with changed settings and the firmware volume that they need.
    pub fn q35_config_with(
        &self,
        epoch: u64,
        cmdline: &str,
        change: impl FnOnce(&mut v1::PcConfig),
    ) -> v1::MachineConfig {
        let mut pc = v1::PcConfig {
            machine_type: proto::pc::MACHINE_TYPE_DEFAULT.to_owned(),
            firmware_path: self.process_file(epoch, "firmware"),
            uuid: vec![7; 16],
            boot: vec!["disk".to_owned(), "cdrom".to_owned()],
            disk_models: vec!["virtio".to_owned()],
            disk_profile: "modern".to_owned(),
            ..Default::default()
        };
        change(&mut pc);
        let mut config = self.config(epoch, cmdline);
        if pc.tpm || pc.firmware == "uefi" {
            pc.firmware_volume_id = FIRMWARE.0;
            config.volumes.push(self.attachment_of(FIRMWARE));
        }
        v1::MachineConfig {
            pc: Some(pc),
            pci: Some(v1::PciPlaces { disks: vec![3], nics: Vec::new() }),
            ..config
        }
    }
}

/// Returns a field of a process's status, or `None` if the process is gone.
pub fn status_field(pid: Pid, field: &str) -> Option<String> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status.lines().find_map(|line| Some(line.strip_prefix(field)?.strip_prefix(':')?.trim().to_owned()))
}

fn child(parent: Pid, name: &str) -> Option<Pid> {
    let entries = std::fs::read_dir("/proc").unwrap().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok().map(Pid::from_raw));
    let mut children = pids.filter(|pid| status_field(*pid, "PPid") == Some(parent.to_string()));
    children.find(|pid| status_field(*pid, "Name").is_some_and(|own| own.starts_with(name)))
}

impl VmProcess {
    /// Returns the process with this name: poold-vm, poold-keeper, qemu or swtpm.
    pub fn process(&self, name: &str) -> Pid {
        match name {
            "poold-vm" => Pid::from_raw(self.pid().cast_signed()),
            "poold-keeper" => child(self.process("poold-vm"), name).expect(name),
            _ => child(self.process("poold-keeper"), name).expect(name),
        }
    }

    pub async fn type_in(&self, text: &str) {
        let session = text.len().to_string();
        let input = v1::MachineTypeRequest { session, offset: 0, data: text.into() };
        assert_eq!(
            self.client.clone().console_type(input).await.unwrap().into_inner().next_offset,
            text.len() as u64
        );
    }

    /// Waits for `text` on the serial console, and returns all output.
    pub async fn wait_output(&self, text: &str) -> String {
        let deadline = Instant::now() + PATIENCE;
        until(text, || async {
            let (status, console) = (self.status().await, self.console().await);
            let can_wait = status.guest_exit.is_empty() && Instant::now() < deadline;
            assert!(
                console.contains(text) || can_wait,
                "no {text:?} from a {} guest: {}\n{console}",
                status.state,
                status.error
            );
            console.contains(text).then_some(console)
        })
        .await
    }
}
