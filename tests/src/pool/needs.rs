//! The prerequisites of a test pool.

use super::PoolBuilder;
use anyhow::Result;
use nix::sys::stat::{major, minor, stat};
use nix::unistd::{AccessFlags, access};
use skip::{NO_KVM, Need};
use std::path::Path;

/// The test executable whose pools run VMs. Other pools start without KVM, with a placeholder for the device.
const WITH_VMS: &str = "with_vms";

/// Major and minor device number of the real /dev/kvm.
const KVM_DEVICE: (u64, u64) = (10, 232);

/// Returns the reason why KVM is unusable on this machine, or `None` if it is usable.
#[must_use]
pub fn kvm_is_missing() -> Option<String> {
    if std::env::var_os(NO_KVM).is_some() {
        return Some(format!("{NO_KVM} is set"));
    }
    let device = Path::new("/dev/kvm");
    match access(device, AccessFlags::R_OK | AccessFlags::W_OK) {
        Ok(()) => {}
        Err(nix::errno::Errno::ENOENT) => return Some(
            "/dev/kvm is missing (turn on virtualisation in the firmware, or `modprobe kvm-intel` or `kvm-amd`)".to_owned(),
        ),
        Err(error) => return Some(format!(
            "/dev/kvm can't be used: {error} (run as root or `usermod -aG kvm $USER`, then log in again)"
        )),
    }
    let number = stat(device).map(|found| (major(found.st_rdev), minor(found.st_rdev)));
    (number != Ok(KVM_DEVICE)).then(|| "/dev/kvm is not the KVM device".to_owned())
}

impl super::Pool {
    /// Returns whether the pool's probe guests run on q35 with an emulated CPU.
    #[must_use]
    pub fn is_emulated(&self) -> bool {
        self.settings.is_emulated
    }

    /// Waits until every host has probed its QEMU.
    ///
    /// # Errors
    /// Fails on timeout.
    pub fn wait_qemu(&self) -> Result<()> {
        crate::wait::wait_for(super::HOST_UP_DEADLINE, "every host has probed QEMU", || {
            Ok(self.items(&["host", "list"])?.iter().all(|host| host["qemu"].is_object()))
        })
    }

    /// Gives a newly installed host the QEMU and the guest files that the builder asked for.
    pub(super) fn configure_guests(&self, host: &crate::Host) -> Result<()> {
        if let Some(accelerator) = self.settings.qemu {
            host.enable_qemu(accelerator)?;
        }
        if self.settings.has_guest_files {
            let files = crate::containers::guest_files_of(&self.binaries.poold.with_file_name(""))?;
            host.configure("guest_dir", files.to_string_lossy())?;
        }
        Ok(())
    }

    /// Returns the options of `vm create` that select the machine of this pool's probe guests.
    #[must_use]
    pub fn probe_machine(&self) -> &'static [&'static str] {
        if self.is_emulated() {
            &["--machine", "q35", "--firmware", "bios", "--disk-model", "virtio"]
        } else {
            &[]
        }
    }
}

impl PoolBuilder {
    /// Runs the probe guests on q35 with an emulated CPU, so that the pool needs no KVM.
    #[must_use]
    pub fn emulated(self) -> Self {
        Self { is_emulated: true, ..self.qemu(crate::Accelerator::Tcg) }
    }

    /// Like [`Self::emulated`], but only on a machine without KVM.
    #[must_use]
    pub fn emulated_without_kvm(self) -> Self {
        if kvm_is_missing().is_none() { self } else { self.emulated() }
    }

    /// Skips the calling test if this machine can't run the pool.
    pub(super) fn check_needs(&self) -> Result<()> {
        if !self.is_emulated
            && std::env::current_exe()?
                .file_name()
                .is_some_and(|name| name.to_string_lossy().contains(WITH_VMS))
        {
            skip::check(Need::Kvm)?;
        }
        if self.has_guest_files {
            // The sandbox that unpacks container images needs root.
            skip::check(Need::Root)?;
        }
        if self.qemu == Some(crate::Accelerator::Tcg) {
            skip::check_tools(skip::tools::Q35)?;
        }
        Ok(())
    }
}
