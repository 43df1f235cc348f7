//! Takes a VM's Secure Boot setting from the UEFI variables that it is given.
//!
//! A descriptor only hints at that setting. If the setting contradicted the variables, the first boot would replace them.

use super::exports::{VolumeTransfers, broken};
use crate::supervisor::Machine;
use pool_state::PoolState;
use poold_core::{auth::Principal, dry_run, status::detailed};
use proto::{
    VolumeId,
    pc::{FIRMWARE_VOLUME_BYTES, Firmware},
    v1::{self, VolumeReadRequest},
};
use qemu::nvram::Nvram;
use tonic::{Code, Status};

impl VolumeTransfers {
    /// Completes a request that names an existing firmware volume with the Secure Boot setting of its variables.
    ///
    /// # Errors
    /// The volume can't be read, or the request has the other setting.
    pub async fn match_secure_boot(
        &self,
        principal: &Principal,
        state: &PoolState,
        named: Option<&mut v1::VmSpec>,
    ) -> Result<(), Status> {
        let Some(pc) = named.and_then(|spec| spec.pc.as_mut()) else { return Ok(()) };
        // The state machine refuses the other volumes, unless the VM has them already.
        let volume = state.resolve_volume(&pc.firmware_volume).ok();
        let volume =
            volume.filter(|volume| volume.attached_to.is_none() && volume.size.0 <= FIRMWARE_VOLUME_BYTES);
        let Some(volume) =
            volume.filter(|_| pc.firmware() != Firmware::Bios.as_str() && !dry_run::is_running())
        else {
            return Ok(());
        };
        if self.context.witness {
            return Err(Status::unavailable("a witness can't read a firmware volume; use another host"));
        }
        let id = volume.id;
        let read = |machine| async move { has_keys(&machine, id).await };
        let Some(has_keys) = self.read_unused(principal, id, read).await? else { return Ok(()) };
        if *pc.secure_boot.get_or_insert(has_keys) == has_keys {
            return Ok(());
        }
        let cause = format!(
            "its UEFI variables have Secure Boot {}, and the other setting would replace them",
            if has_keys { "on" } else { "off" }
        );
        let remedy = "omit the setting; `poolctl vm set --secure-boot` switches it later, and keeps only the boot entries";
        let object = format!("volume {}", volume.name);
        Err(detailed(Code::FailedPrecondition, "SECURE_BOOT_DIFFERS", &object, remedy, &cause))
    }
}

/// Returns whether the variables in a firmware volume have Secure Boot keys, or `None` if it has no variables.
pub(super) async fn has_keys(machine: &Machine, volume: VolumeId) -> Result<Option<bool>, Status> {
    let request = VolumeReadRequest { volume_id: volume.0, ..VolumeReadRequest::default() };
    let mut pieces = machine.volume_read(request).await.map_err(|error| broken(&error))?;
    let mut content = vec![0; FIRMWARE_VOLUME_BYTES as usize];
    while let Some(piece) = pieces.message().await? {
        let Some(rest) = content.get_mut(piece.offset as usize..) else { break };
        let len = piece.data.len().min(rest.len());
        rest[..len].copy_from_slice(&piece.data[..len]);
    }
    Ok(Nvram::newest(&content)
        .ok()
        .filter(|nvram| !nvram.variables.is_empty())
        .map(|nvram| nvram.secure_boot))
}
