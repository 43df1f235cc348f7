//! Imported kernels, initrds, CDs and firmware images.

use crate::form::is_default;
use crate::spec::content_hash::ContentHash;
use serde::{Deserialize, Serialize};
use types::{ByteCount, HostId, ImageId};

/// An imported file, stored on one or more hosts under its content hash.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Image {
    /// Log index of the entry that created the image.
    pub id: ImageId,
    /// Name, unique among images.
    pub name: String,
    /// BLAKE3 hash of the image file.
    pub blake3: ContentHash,
    /// Size of the image file.
    pub size: ByteCount,
    /// The distinct hosts that store the image durably.
    pub holders: Vec<HostId>,
    /// Unix time of the image's creation; 0 if unknown.
    #[serde(default, skip_serializing_if = "is_default")]
    pub created_ms: u64,
    /// Set if this is a firmware image for q35 VMs.
    #[serde(default, skip_serializing_if = "is_default")]
    pub firmware: Option<FirmwareSupport>,
}

/// The firmware that an image has in addition to the BIOS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirmwareSupport {
    pub uefi: bool,
    pub secure_boot: bool,
}
