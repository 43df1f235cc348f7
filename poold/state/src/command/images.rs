//! Commands for boot images.

use crate::state::{ContentHash, FirmwareSupport};
use serde::{Deserialize, Serialize};
use types::{ByteCount, HostId, ImageId};

/// A command that registers, replicates or deletes a boot image.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum ImageCommand {
    /// Registers an imported file as a boot image. Returns `Outcome::Image`.
    CreateImage {
        name: String,
        /// BLAKE3 hash of the image file.
        blake3: ContentHash,
        /// Size of the image file.
        size: ByteCount,
        /// Hosts that have stored the image durably.
        holders: Vec<HostId>,
    },
    /// Records that another host has stored an image durably.
    AddImageHolder { image: ImageId, host: HostId },
    /// Deletes an image that no VM uses.
    DeleteImage { image: ImageId },
    /// Registers an imported file as a firmware image, like `CreateImage`. Returns `Outcome::Image`.
    CreateFirmwareImage {
        name: String,
        blake3: ContentHash,
        size: ByteCount,
        holders: Vec<HostId>,
        support: FirmwareSupport,
    },
}
