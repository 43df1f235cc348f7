//! The prerequisites of a test pool.

use super::PoolBuilder;
use anyhow::Result;
use skip::Need;

/// The test executable whose pools run VMs. Other pools start without KVM, with a placeholder for the device.
const WITH_VMS: &str = "with_vms";

impl super::Pool {
    /// Returns whether the pool's probe guests run on q35 with an emulated CPU.
    pub(crate) fn is_emulated(&self) -> bool {
        self.settings.is_emulated
    }
}

impl PoolBuilder {
    /// Runs the probe guests on q35 with an emulated CPU, so that the pool needs no KVM.
    #[must_use]
    pub fn emulated(self) -> Self {
        Self { is_emulated: true, ..self.qemu(crate::Accelerator::Tcg) }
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
