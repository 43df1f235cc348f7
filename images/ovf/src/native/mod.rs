//! Reads the descriptors in which Proxmox VE, VMware and libvirt keep a VM. Only [`files`] opens a file.

mod draft;
pub mod files;
mod libvirt;
mod proxmox;
#[cfg(test)]
mod tests;
mod vmx;

use crate::{
    Appliance, Machine, OvfError, TEXT_BYTES_MAX,
    text::{decode_windows_1252, decoded},
};
use draft::Draft;

/// The format of a descriptor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    Proxmox,
    Vmx,
    Libvirt,
}

fn text_of(bytes: &[u8]) -> String {
    let text = decoded(bytes).unwrap_or_else(|_| decode_windows_1252(bytes));
    text.trim_end_matches(['\0', '\x1a']).replace("\r\n", "\n").replace('\r', "\n")
}

/// The warning for a VM that [loses its hardware](Machine::use_builtin_machine).
pub const WITHOUT_QEMU: &str = "no host has QEMU, so the VM gets the built-in machine with virtio devices, and without its UUID, NIC names, tags and notes";

impl Machine {
    /// Drops the settings that need the q35 machine.
    pub fn use_builtin_machine(&mut self) {
        self.native = None;
        self.disks.retain(|disk| !disk.is_firmware);
        self.disks.iter_mut().for_each(|disk| disk.model = None);
    }
}

impl Dialect {
    /// Recognises a descriptor by its first bytes.
    #[must_use]
    pub fn of(head: &[u8]) -> Option<Self> {
        let text = text_of(head).to_lowercase();
        let has_key = |separator, keys: &str| {
            let found = text.lines().filter_map(|line| line.split_once(separator));
            found.into_iter().any(|(key, _)| keys.split(' ').any(|it| it == key.trim()))
        };
        if text.contains('\0') {
            None
        } else if text.trim_start().starts_with('<') {
            text.split('<')
                .find(|tag| tag.starts_with(char::is_alphabetic))?
                .starts_with("domain")
                .then_some(Self::Libvirt)
        } else if has_key('=', ".encoding config.version virtualhw.version memsize") {
            Some(Self::Vmx)
        } else {
            has_key(':', "bootdisk cores ostype scsihw smbios1 vmgenid ide0 sata0 scsi0 virtio0")
                .then_some(Self::Proxmox)
        }
    }

    /// Reads a descriptor. Its VM gets `name` unless it has its own.
    ///
    /// # Errors
    /// Fails if the descriptor is invalid, or if the VM depends on its host's hardware.
    pub fn parse(self, bytes: &[u8], name: &str) -> Result<Appliance, OvfError> {
        if bytes.len() > TEXT_BYTES_MAX {
            return Err(OvfError::TooComplex("bytes"));
        }
        let (text, mut draft) = (text_of(bytes), Draft::named(name));
        match self {
            Self::Proxmox => proxmox::read(&text, &mut draft),
            Self::Vmx => vmx::read(&text, &mut draft),
            Self::Libvirt => libvirt::read(&text, &mut draft),
        }?;
        draft.finish()
    }
}
