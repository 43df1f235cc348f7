//! Validated description of the saved memory from which a VM resumes.

use crate::request::Refusal;
use crate::volumes::LastSequences;
use crate::volumes::attachment::Attachment;
use proto::{Sequence, VolumeId, v1};

/// The volume that holds a suspended VM's memory, and the sequence number of the last write to each of the VM's disks.
#[derive(Debug, Clone)]
pub struct StoredMemory {
    pub volume: Attachment,
    pub disks: LastSequences,
}

impl StoredMemory {
    /// Validates and converts the API message that describes a VM's saved memory.
    ///
    /// # Errors
    /// A field is invalid.
    pub fn from_message(message: &v1::StoredMemory) -> Result<Self, Refusal> {
        let disks = message.disks.iter().map(|disk| (VolumeId(disk.volume_id), Sequence(disk.sequence)));
        Ok(Self { volume: volume_of(message.volume.as_ref())?, disks: disks.collect() })
    }
}

/// Validates and converts the memory volume of a request.
///
/// # Errors
/// The volume is missing or has an invalid field.
pub fn volume_of(message: Option<&v1::VolumeAttachment>) -> Result<Attachment, Refusal> {
    let missing = || Refusal::Invalid { field: "memory.volume", problem: "is missing".to_owned() };
    Attachment::from_message(message.ok_or_else(missing)?)
}
