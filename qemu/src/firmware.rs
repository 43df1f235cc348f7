//! The firmware image: SeaBIOS, OVMF and the option ROMs in one file.
//!
//! A VM keeps its image wherever it runs. A migration needs ROMs of equal sizes on both hosts, and a changed firmware
//! changes the TPM's measurements, so that BitLocker asks for its recovery key.
//!
//! Format: [`MAGIC`], then a postcard map from file names to contents. Equal files give an equal image.

use bytes::Bytes;
use std::collections::BTreeMap;
use types::pc::NicModel;

/// First bytes of a firmware image, with the format's version.
pub const MAGIC: &[u8] = b"poold firmware 1\n";

/// Maximum size of a firmware image. Debian's files take 10 MiB.
pub const IMAGE_BYTES_MAX: u64 = 64 << 20;

/// A file in the firmware image.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FirmwareFile {
    Bios,
    VgaBios,
    /// The network boot ROM of a NIC model.
    NicRom(NicModel),
    UefiCode,
    /// An empty variable store.
    UefiVariables,
    /// OVMF with Secure Boot and SMM.
    SecureBootCode,
    /// A variable store with enrolled Secure Boot keys.
    SecureBootVariables,
}

impl FirmwareFile {
    /// Returns the file's name in the image.
    #[must_use]
    pub fn name(self) -> String {
        match self {
            Self::Bios => "bios-256k.bin".to_owned(),
            Self::VgaBios => "vgabios-stdvga.bin".to_owned(),
            Self::NicRom(model) => format!("efi-{model}.rom"),
            Self::UefiCode => "OVMF_CODE.fd".to_owned(),
            Self::UefiVariables => "OVMF_VARS.fd".to_owned(),
            Self::SecureBootCode => "OVMF_CODE.secboot.fd".to_owned(),
            Self::SecureBootVariables => "OVMF_VARS.secboot.fd".to_owned(),
        }
    }

    /// Returns the Debian package that has the file.
    #[must_use]
    pub const fn package(self) -> &'static str {
        match self {
            Self::Bios | Self::VgaBios => "seabios",
            Self::NicRom(_) => "ipxe-qemu",
            Self::UefiCode | Self::UefiVariables | Self::SecureBootCode | Self::SecureBootVariables => "ovmf",
        }
    }
}

/// Reasons why a firmware image can't be used.
#[derive(Debug, thiserror::Error)]
pub enum FirmwareError {
    #[error("the image is not a firmware image: create one with `poolctl firmware import`")]
    NotFirmware,
    #[error(
        "the firmware image has no {}: install the package {} on a host, and run `poolctl firmware import`",
        .0.name(),
        .0.package()
    )]
    Missing(FirmwareFile),
}

/// The files of a firmware image.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FirmwareImage(BTreeMap<String, Bytes>);

impl FirmwareImage {
    /// Parses an image.
    ///
    /// # Errors
    /// The bytes are not a complete firmware image.
    pub fn decode(bytes: &[u8]) -> Result<Self, FirmwareError> {
        let files = bytes.strip_prefix(MAGIC).and_then(|rest| postcard::from_bytes(rest).ok());
        files.map(Self).ok_or(FirmwareError::NotFirmware)
    }

    /// Returns the image's bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        postcard::to_extend(&self.0, &mut bytes).expect("a map of bytes can be serialised");
        bytes
    }

    /// Adds or replaces a file.
    pub fn insert(&mut self, file: FirmwareFile, content: Bytes) {
        self.0.insert(file.name(), content);
    }

    /// Returns the content of a file.
    ///
    /// # Errors
    /// The image lacks the file.
    pub fn get(&self, file: FirmwareFile) -> Result<&Bytes, FirmwareError> {
        self.0.get(&file.name()).ok_or(FirmwareError::Missing(file))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_released_image_is_read_and_written_unchanged() {
        let bytes = include_bytes!("../recorded/firmware-image-1");
        let image = FirmwareImage::decode(bytes).unwrap();
        assert_eq!(image.encode(), bytes);
        for (file, content) in [
            (FirmwareFile::Bios, "bios-256k.bin\n"),
            (FirmwareFile::VgaBios, "vgabios-stdvga.bin\n"),
            (FirmwareFile::NicRom(NicModel::E1000e), "efi-e1000e.rom\n"),
            (FirmwareFile::UefiCode, "code\n"),
            (FirmwareFile::UefiVariables, "vars\n"),
            (FirmwareFile::SecureBootCode, "code\n"),
            (FirmwareFile::SecureBootVariables, "vars\n"),
        ] {
            assert_eq!(image.get(file).unwrap(), content);
        }
    }
}
