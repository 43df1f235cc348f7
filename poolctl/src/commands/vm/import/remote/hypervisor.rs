//! The operations on a source VM, which `source.sh` implements for each platform.

use super::shell::Shell;
use crate::{
    cells::printable,
    commands::volume::source::DiskFile,
    failure::{Exit, Failure},
};
use images::NbdDisk;
use ovf::{Disk, native::Dialect};
use serde_json::{Value, json};
use std::fmt::Display;

/// A session with the host of a source VM.
pub struct Hypervisor {
    address: String,
    shell: Shell,
}

fn failure(address: &str, cause: impl Display) -> Failure {
    Failure::new(Exit::Failed, "SOURCE_FAILED", format!("source {address}"), printable(&cause.to_string()))
}

impl Hypervisor {
    /// Connects to `ssh://[USER@]HOST[:PORT]/VM`.
    pub fn connect(address: &str) -> Result<Self, Failure> {
        let parts = address.trim_start_matches("ssh://").split_once('/');
        let Some((host, vm)) = parts.filter(|(host, vm)| !host.is_empty() && !vm.is_empty()) else {
            let remedy = "write ssh://root@HOST/100 for Proxmox, or ssh://root@HOST/NAME for libvirt";
            return Err(Failure::new(
                Exit::Usage,
                "USAGE",
                format!("source {address}"),
                "it names no host or no VM",
            )
            .with_remedy(remedy));
        };
        let opened = Shell::open(host).and_then(|mut shell| shell.run(&["find_vm", vm]).map(|_| shell));
        let remedy =
            "check that `ssh` logs in there as root, and that `qm list` or `virsh list --all` shows the VM";
        Ok(Self {
            address: address.to_owned(),
            shell: opened.map_err(|error| failure(address, error).with_remedy(remedy))?,
        })
    }

    pub(super) fn failed(&self, cause: impl Display) -> Failure {
        failure(&self.address, cause)
    }

    fn blocked(&self, cause: &str, remedy: &str) -> Failure {
        Failure {
            exit: Exit::Blocked,
            reason: "SOURCE_IN_USE".to_owned(),
            ..self.failed(cause).with_remedy(printable(remedy))
        }
    }

    pub(super) fn run(&mut self, words: &[&str]) -> Result<String, Failure> {
        self.shell.run(words).map_err(|error| self.failed(error))
    }

    /// Runs a command of the VM's QEMU, and returns its result.
    pub(super) fn qmp(&mut self, command: &str, arguments: Value) -> Result<Value, Failure> {
        let output =
            self.run(&["qmp", &json!({ "execute": command, "arguments": arguments }).to_string()])?;
        let reply: Value =
            serde_json::from_str(output.lines().last().unwrap_or_default()).unwrap_or_default();
        let cause = reply["error"]["desc"].as_str().unwrap_or("no reply");
        reply.get("return").cloned().ok_or_else(|| self.failed(format!("QEMU refuses {command}: {cause}")))
    }

    /// Returns the VM's descriptor.
    pub fn describe(&mut self) -> Result<(Dialect, String), Failure> {
        let dialect = if self.run(&["platform"])? == "proxmox" { Dialect::Proxmox } else { Dialect::Libvirt };
        Ok((dialect, self.run(&["describe"])?))
    }

    /// Returns the VM's firewall file, which is empty if it has none.
    pub fn firewall(&mut self) -> Result<String, Failure> {
        self.run(&["firewall"])
    }

    /// Fails unless the VM is either running or powered off.
    pub fn is_running(&mut self) -> Result<bool, Failure> {
        match self.run(&["state"])?.as_str() {
            "running" => Ok(true),
            "stopped" => Ok(false),
            other => {
                Err(self
                    .blocked(&format!("its state is {other:?}"), "let it run on this host, or shut it down"))
            }
        }
    }

    pub fn check_is_off(&mut self) -> Result<(), Failure> {
        if self.is_running()? {
            Err(self.blocked("it is running", "shut it down, or import it with --warm"))
        } else {
            Ok(())
        }
    }

    /// Checks that the platform keeps the VM as it is after a shutdown.
    pub fn check_stays_off(&mut self) -> Result<(), Failure> {
        match self.run(&["restarts"])?.replace('\n', " and ").as_str() {
            "" => Ok(()),
            remedy => Err(self.blocked("its platform would not keep it stopped", remedy)),
        }
    }

    /// Opens an export of the NBD server that was started last.
    pub(super) fn open_export(
        &self,
        disk: &str,
        export: &str,
        selection: Option<&str>,
    ) -> Result<DiskFile, Failure> {
        let opened = NbdDisk::at_socket(&self.shell.socket, export, selection).map_err(|error| {
            self.failed(format!("disk {disk}: {error}")).with_remedy("check that its sshd allows forwarding")
        })?;
        Ok(DiskFile { path: format!("{}, disk {disk}", self.address).into(), stream: opened.into() })
    }

    /// Opens a disk of the stopped VM, read-only.
    pub fn open_stopped(&mut self, disk: &Disk) -> Result<DiskFile, Failure> {
        self.run(&[
            "serve_disk",
            disk.file.as_deref().unwrap_or_default(),
            disk.format.as_deref().unwrap_or("raw"),
        ])?;
        self.open_export(&disk.key, "", None)
    }
}
