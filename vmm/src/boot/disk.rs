//! Writes to a VM's disks in place of their boot loader.

use bootdisk::DiskWrite;
use guest_io::{BlockBackend, BlockCompletion};
use std::collections::BTreeSet;
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// Timeout of one write, equal to the read timeout in `bootdisk`.
const WRITE_LIMIT: Duration = Duration::from_secs(30);

/// Applies the writes that the disks' boot loader would have made, and flushes them.
pub fn write_back(disks: &[Arc<dyn BlockBackend>], writes: Vec<DiskWrite>) -> Result<(), String> {
    let mut written = BTreeSet::new();
    for DiskWrite { disk, offset, bytes } in writes {
        wait_for(|done| disks[disk].write(offset, bytes.into(), done))?;
        written.insert(disk);
    }
    written.into_iter().try_for_each(|disk| wait_for(|done| disks[disk].flush(done)))
}

fn wait_for(start: impl FnOnce(BlockCompletion<()>)) -> Result<(), String> {
    let (sender, answer) = mpsc::sync_channel(1);
    // Ignore a send error in the completion callback: it only means that the wait below has timed out.
    start(Box::new(move |result| drop(sender.send(result))));
    match answer.recv_timeout(WRITE_LIMIT) {
        Ok(result) => result.map_err(|error| error.to_string()),
        Err(_) => Err(format!("the write did not complete within {WRITE_LIMIT:?}")),
    }
}
