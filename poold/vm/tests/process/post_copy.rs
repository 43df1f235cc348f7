//! A probe guest that dirties memory much faster than its migration's link can carry it, even on a loaded, emulated CPU.
//!
//! The working set is a random initrd, because compressible pages would all reach the target before the guest could
//! fault on them. The guest checks and rewrites only the two ends of each page, and the test checks the rest. If an
//! emulated CPU had to fill whole pages, it would be hardly faster than the link.

use crate::migration::Pair;
use crate::support::{MEMORY_BYTES, VmProcess};
use proto::v1;
use std::collections::HashSet;
use std::fs;
use std::ops::Range;

const PAGE: usize = 4096;
const PAGES: usize = 64;
/// The bytes of a page between the guest's two stamps.
const UNSTAMPED: Range<usize> = 24..PAGE - 24;

fn working_set() -> Vec<u8> {
    let mut content = vec![0; PAGES * PAGE];
    blake3::Hasher::new().finalize_xof().fill(&mut content);
    content
}

/// Starts the guest and a listening target. Returns them with the request for a post-copy migration.
pub async fn pair() -> (Pair, v1::StartOutgoingRequest) {
    // Without a disk to wait for, the guest dirties its whole working set within one pre-copy round.
    let cmdline = format!("wss={} initrd=1 rate=0 disk=0", PAGES * PAGE);
    let (pair, outgoing) = Pair::with_initrd(&cmdline, Some(&working_set())).await;
    let outgoing = v1::StartOutgoingRequest {
        policy: "post-copy".to_owned(),
        bandwidth_bytes_per_s: 96 << 10,
        downtime_ms: 1,
        ..outgoing
    };
    (pair, outgoing)
}

/// Checks the bytes of the working set that the guest does not check. All pages must have arrived.
pub fn assert_unstamped_bytes_intact(target: &VmProcess) {
    let files = fs::read_dir(format!("/proc/{}/fd", target.pid())).unwrap();
    let memory = files
        .map(|file| file.unwrap().path())
        .find(|path| fs::metadata(path).is_ok_and(|file| file.len() == MEMORY_BYTES))
        .expect("the process holds the guest's memory");
    let memory = fs::read(memory).unwrap();
    let found: HashSet<_> = memory.chunks(PAGE).map(|page| &page[UNSTAMPED]).collect();
    for (index, page) in working_set().chunks(PAGE).enumerate() {
        assert!(found.contains(&page[UNSTAMPED]), "page {index} of the working set has changed");
    }
}
