//! Takes an imported VM's Secure Boot setting from its UEFI variables.
//!
//! A descriptor only hints at that setting. If the setting contradicted the variables, the first boot would replace them.

use super::exports::broken;
use crate::supervisor::Machine;
use proto::{VolumeId, pc::FIRMWARE_VOLUME_BYTES, v1::VolumeReadRequest};
use qemu::nvram::Nvram;
use tonic::Status;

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
