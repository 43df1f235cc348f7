//! A PCI function's configuration space (PCI Local Bus 3.0, 6): read-only identification, and some guest-writable bits.

/// Size of a configuration space in bytes.
pub const CONFIG_BYTES: usize = 256;

/// Offsets of the guest-writable registers in the PCI configuration header.
pub const COMMAND: usize = 0x04;
pub const BAR0: usize = 0x10;
/// Command register bits: BAR decoding enabled; bus master, which allows DMA and MSI-X messages; legacy interrupt
/// disabled.
pub const COMMAND_MEMORY: u16 = 1 << 1;
const COMMAND_MASTER: u16 = 1 << 2;
const COMMAND_NO_LINE: u16 = 1 << 10;

const STATUS_CAPABILITIES: u16 = 1 << 4;
const FIRST_CAPABILITY: u8 = 0x40;
const CAPABILITIES_POINTER: usize = 0x34;

/// The identification registers of a PCI function.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    pub vendor: u16,
    pub device: u16,
    /// PCI base class and subclass.
    pub class: u16,
    pub subsystem: u16,
}

/// The configuration space of one PCI function.
pub struct ConfigSpace {
    bytes: [u8; CONFIG_BYTES],
    /// Mask of the configuration space bits that the guest may write.
    writable: [u8; CONFIG_BYTES],
    /// Config space offset at which the next capability will be placed. The field `link` holds the offset of the list
    /// pointer that will point to it.
    next: u8,
    link: usize,
}

impl ConfigSpace {
    /// Creates a configuration space without a BAR or capabilities.
    pub fn new(identity: Identity) -> Self {
        let mut space = Self {
            bytes: [0; CONFIG_BYTES],
            writable: [0; CONFIG_BYTES],
            next: FIRST_CAPABILITY,
            link: CAPABILITIES_POINTER,
        };
        space.put(0x00, &identity.vendor.to_le_bytes());
        space.put(0x02, &identity.device.to_le_bytes());
        // A revision above 0 tells drivers that the virtio device is non-transitional.
        space.put(0x08, &[1]);
        space.put(0x0a, &identity.class.to_le_bytes());
        space.put(0x2c, &identity.vendor.to_le_bytes());
        space.put(0x2e, &identity.subsystem.to_le_bytes());
        space
    }

    /// Adds a memory BAR of `bytes` bytes (a power of two) at `address`. The guest may relocate it.
    pub fn add_window(&mut self, address: u32, bytes: u32) {
        let command = COMMAND_MEMORY | COMMAND_MASTER | COMMAND_NO_LINE;
        self.writable[COMMAND..COMMAND + 2].copy_from_slice(&command.to_le_bytes());
        self.put(BAR0, &address.to_le_bytes());
        self.writable[BAR0..BAR0 + 4].copy_from_slice(&(!(bytes - 1)).to_le_bytes());
    }

    /// Appends a capability and returns its offset. `content` follows the ID and next pointer.
    pub fn add_capability(&mut self, kind: u8, content: &[u8]) -> usize {
        let at = usize::from(self.next);
        self.put(self.link, &[self.next]);
        self.put(at, &[kind, 0]);
        self.put(at + 2, content);
        self.put(0x06, &STATUS_CAPABILITIES.to_le_bytes());
        self.link = at + 1;
        let end = (at + 2 + content.len()).next_multiple_of(4);
        self.next = u8::try_from(end).expect("a function has a handful of capabilities");
        at
    }

    /// Makes the bits in `mask` writable by the guest.
    pub fn allow(&mut self, at: usize, mask: &[u8]) {
        self.writable[at..at + mask.len()].copy_from_slice(mask);
    }

    /// Writes bytes into the PCI configuration space, including bits that the guest can't write.
    pub fn put(&mut self, at: usize, bytes: &[u8]) {
        self.bytes[at..at + bytes.len()].copy_from_slice(bytes);
    }

    /// Reads from the configuration space. Bytes past its end read as zero.
    pub fn read(&self, at: usize, out: &mut [u8]) {
        out.fill(0);
        for (to, from) in out.iter_mut().zip(self.bytes.iter().skip(at)) {
            *to = *from;
        }
    }

    /// Handles a guest write, changing only the writable bits.
    pub fn write(&mut self, at: usize, data: &[u8]) {
        let places = self.bytes.iter_mut().zip(&self.writable).skip(at);
        for ((byte, mask), new) in places.zip(data) {
            *byte = *byte & !mask | new & mask;
        }
    }

    /// Reads the 16-bit register at offset `at` of the PCI configuration space.
    pub fn u16_at(&self, at: usize) -> u16 {
        u16::from_le_bytes([self.bytes[at], self.bytes[at + 1]])
    }

    /// Reads the 32-bit register at offset `at` of the PCI configuration space.
    pub fn u32_at(&self, at: usize) -> u32 {
        u32::from(self.u16_at(at)) | u32::from(self.u16_at(at + 2)) << 16
    }

    /// Returns the BAR's address, or `None` if memory decoding is disabled.
    pub fn window(&self) -> Option<u32> {
        (self.u16_at(COMMAND) & COMMAND_MEMORY != 0).then(|| self.u32_at(BAR0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn space() -> ConfigSpace {
        ConfigSpace::new(Identity { vendor: 0x1af4, device: 0x1042, class: 0x0100, subsystem: 0x42 })
    }

    #[test]
    fn a_guest_learns_the_size_of_a_window_and_moves_it() {
        let mut space = space();
        space.add_window(0xe000_8000, 0x8000);
        assert_eq!(space.window(), None, "it answers when it is turned on");
        space.write(BAR0, &[0xff; 4]);
        assert_eq!(space.u32_at(BAR0), 0xffff_8000);
        space.write(BAR0, &0xe001_2345_u32.to_le_bytes());
        space.write(COMMAND, &[0xff; 2]);
        assert_eq!((space.u16_at(COMMAND), space.window()), (0x406, Some(0xe001_0000)));
    }

    #[test]
    fn capabilities_are_a_list_and_nothing_else_changes() {
        let mut space = space();
        assert_eq!((space.u16_at(0x06), space.bytes[0x34]), (0, 0));
        let first = space.add_capability(0x09, &[16; 14]);
        let second = space.add_capability(0x11, &[7; 10]);
        assert_eq!((first, second), (0x40, 0x50));
        assert_eq!((space.bytes[0x34], space.bytes[0x41], space.bytes[0x51]), (0x40, 0x50, 0));
        assert_eq!(space.u16_at(0x06), STATUS_CAPABILITIES);
        let before = space.bytes;
        for at in 0..CONFIG_BYTES + 8 {
            space.write(at, &[0xff; 4]);
        }
        assert!(space.bytes == before);
        let mut out = [1; 4];
        space.read(CONFIG_BYTES - 1, &mut out);
        assert_eq!(out, [0; 4]);
    }
}
