//! The files from which a container boots.
//!
//! ```text
//!  initramfs    /init                  the agent, linked statically
//!               /modules/*.ko          BOOT_MODULES and their dependencies, loaded in the order of their file names
//!
//!  tools image  /bin/busybox           linked statically
//!  (squashfs)   /sbin/mke2fs           with its libraries and /etc/mke2fs.conf
//!               /lib/modules/RELEASE   the kernel's modules, with modules.dep and modules.alias
//!
//!  seed disk    │ tools image │ zeros │ settings in JSON │ spaces │ length: u64 │ magic │
//!                                     ▲ block boundary                   block boundary ▲
//! ```

/// The kernel command line of a container. It leaves out the files of tracefs, whose inodes take 9 MiB.
pub const CMDLINE: &str =
    "console=ttyS0 quiet panic=-1 no_timer_check cryptomgr.notests initcall_blacklist=tracer_init_tracefs";

/// The modules of the initramfs, unless the kernel has them built in.
pub const BOOT_MODULES: &[&str] = &[
    "virtio_pci",
    "virtio_mmio",
    "virtio_blk",
    "virtio_console",
    "virtio_net",
    "virtio_balloon",
    "virtio_rng",
    "squashfs",
    "ext4",
    "button",
    "evdev",
];

/// Size of the length and the magic number that end a seed disk.
pub const TRAILER_BYTES: usize = 16;

const MAGIC: &[u8; 8] = b"pooldct1";
const BLOCK_BYTES: usize = 4096;

/// Returns the offset and the content of the extent that follows the tools image. The seed disk ends with this extent.
#[must_use]
pub fn settings_extent(tools_bytes: u64, settings: &[u8]) -> (u64, Vec<u8>) {
    let padded = (settings.len() + TRAILER_BYTES).next_multiple_of(BLOCK_BYTES) - TRAILER_BYTES;
    let mut extent = settings.to_vec();
    extent.resize(padded, b' ');
    extent.extend((padded as u64).to_le_bytes());
    extent.extend(MAGIC);
    (tools_bytes.next_multiple_of(BLOCK_BYTES as u64), extent)
}

/// Returns the length of the settings that precede a disk's last bytes, or `None` if the disk is not a seed disk.
#[must_use]
pub fn settings_bytes(trailer: &[u8; TRAILER_BYTES]) -> Option<u64> {
    Some(u64::from_le_bytes(trailer.strip_suffix(MAGIC)?.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_settings_are_found_from_the_end_of_the_disk() {
        for length in [0, 1, 4080, 4081, 70_000] {
            let settings = vec![b'x'; length];
            let (offset, extent) = settings_extent(5000, &settings);
            assert_eq!((offset, extent.len() % BLOCK_BYTES), (8192, 0));
            let (padded, trailer) = extent.split_last_chunk().unwrap();
            assert_eq!(settings_bytes(trailer), Some(padded.len() as u64));
            assert_eq!(padded.trim_ascii_end(), settings);
        }
        assert_eq!(settings_bytes(&[0; TRAILER_BYTES]), None);
    }
}
