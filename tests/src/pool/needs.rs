//! The prerequisites of a test pool.

use super::PoolBuilder;
use anyhow::Result;
use skip::Need;

/// The test executable whose pools run VMs. Other pools start without KVM, with a placeholder for the device.
const WITH_VMS: &str = "with_vms";

impl PoolBuilder {
    /// Skips the calling test if this machine can't run the pool.
    pub(super) fn check_needs(&self) -> Result<()> {
        if std::env::current_exe()?.file_name().is_some_and(|name| name.to_string_lossy().contains(WITH_VMS))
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
