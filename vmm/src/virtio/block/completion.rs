//! Completes a block request in guest memory.

use super::super::request::Chain;
use guest_memory::memory::GuestRam;
use std::io::Write as _;
use virtio_queue::{Queue, QueueT};

/// Writes the status to the last byte of the chain and puts the chain on the used ring. Returns whether the guest wants
/// an interrupt.
pub(super) fn complete_chain(
    queue: &mut Queue,
    ram: &GuestRam,
    chain: &Chain,
    status: u32,
    written: usize,
) -> Result<bool, String> {
    let mut writer = chain.clone().writer(ram).map_err(|error| error.to_string())?;
    let room = writer.available_bytes().checked_sub(1).ok_or("no space for the status byte")?;
    let mut last = writer.split_at(room).map_err(|error| error.to_string())?;
    let status = u8::try_from(status).expect("virtio's status codes are bytes");
    last.write_all(&[status]).map_err(|error| error.to_string())?;
    let written = u32::try_from(written.min(room) + 1).unwrap_or(u32::MAX);
    queue.add_used(ram, chain.head_index(), written).map_err(|error| error.to_string())?;
    queue.needs_notification(ram).map_err(|error| error.to_string())
}
