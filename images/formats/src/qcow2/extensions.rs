//! Parser for qcow2 header extensions: typed records that follow the fixed header fields in the first cluster.

use crate::bytes::{big, index};
use std::{fs::File, io, os::unix::fs::FileExt as _};

/// Range of cluster sizes that QEMU accepts, as powers of two.
pub const CLUSTER_BITS: std::ops::RangeInclusive<u64> = 9..=21;

/// Length of a version 2 header and minimum length of a version 3 header.
pub const LEN_V2: usize = 72;
pub const LEN_V3: usize = 104;

/// A header extension: its type and data.
pub struct Extension<'a> {
    pub kind: u64,
    pub data: &'a [u8],
    /// Offset of the header extension in the qcow2 file's first cluster.
    pub at: usize,
}

/// Iterates over the header extensions in the first cluster, including the end marker.
pub fn extensions(cluster: &[u8]) -> impl Iterator<Item = Extension<'_>> {
    let len = if big(cluster, 4, 4) == 2 { LEN_V2 } else { index(big(cluster, 100, 4)) };
    let mut next = Some(len);
    std::iter::from_fn(move || {
        let at = next?;
        let kind = big(cluster.get(at..at.checked_add(8)?)?, 0, 4);
        let len = index(big(cluster, at + 4, 4));
        let data = cluster.get(at + 8..(at + 8).checked_add(len)?)?;
        next = (kind != 0).then(|| at + 8 + len.next_multiple_of(8));
        Some(Extension { kind, data, at })
    })
}

/// Reads the first cluster of a qcow2 file.
pub fn first_cluster(file: &File) -> io::Result<Vec<u8>> {
    let mut fields = [0; 24];
    file.read_exact_at(&mut fields, 0)?;
    let bits = big(&fields, 20, 4).clamp(*CLUSTER_BITS.start(), *CLUSTER_BITS.end());
    let mut cluster = vec![0; 1 << bits];
    let mut read = 0;
    while read < cluster.len() {
        match file.read_at(&mut cluster[read..], read as u64) {
            Ok(0) => break,
            Ok(more) => read += more,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    cluster.truncate(read);
    Ok(cluster)
}
