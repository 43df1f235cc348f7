//! Text format of the start counter file; a truncated file is rejected as a whole.

use crate::record::lines;
use proto::HostId;
use std::{collections::BTreeMap, fmt::Write as _};

/// First line of the start counter file, with the format version.
const VERSION: &str = "starts 1";

/// Written to the start counter file in place of a peer's address that is unknown.
const NO_ADDRESS: &str = "-";

/// The content of the start counter file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Record {
    /// Number of times that this host's daemon has started.
    pub own: u64,
    /// Whether this host's own count of daemon starts is unreliable, so that it must adopt the count that its peers
    /// recorded for it.
    pub own_is_unknown: bool,
    /// The kernel's boot ID at the last start.
    pub boot_id: String,
    /// The address of each other host, and the last known count of its daemon's starts.
    pub peers: BTreeMap<HostId, Peer>,
}

/// The start counter and address of another host.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Peer {
    /// Highest start counter that this peer's daemon is known to have announced; 0 if none.
    pub start: u64,
    /// ID of the daemon start attempt that announced the counter value in `start`; 0 if unknown.
    pub attempt: u64,
    /// The host's listen address; empty if unknown.
    pub address: String,
}

impl Record {
    pub fn text(&self) -> String {
        let mut text = format!("{VERSION}\nown {}\n", self.own);
        if self.own_is_unknown {
            text.push_str("anew\n");
        }
        // The results of `writeln!` are ignored because writing to a `String` does not fail.
        if !self.boot_id.is_empty() {
            let _ = writeln!(text, "boot {}", self.boot_id);
        }
        for (host, Peer { start, attempt, address }) in &self.peers {
            let address = if address.is_empty() { NO_ADDRESS } else { address };
            let _ = writeln!(text, "host {} {start} {attempt} {address}", host.0);
        }
        text.push_str("end\n");
        text
    }

    /// Parses a record of daemon starts. Returns `None` if the text is damaged or has a newer format.
    pub fn parse(text: &str) -> Option<Self> {
        let mut record = Self::default();
        for line in lines(text, VERSION)? {
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["own", own] => record.own = own.parse().ok()?,
                ["anew"] => record.own_is_unknown = true,
                ["boot", boot] => boot.clone_into(&mut record.boot_id),
                ["host", host, start, attempt, address] => {
                    let address = if address == NO_ADDRESS { "" } else { address }.to_owned();
                    let peer = Peer { start: start.parse().ok()?, attempt: attempt.parse().ok()?, address };
                    record.peers.insert(HostId(host.parse().ok()?), peer);
                }
                _ => return None,
            }
        }
        Some(record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read_and_nothing_that_was_cut_off() {
        let known = Peer { start: 3, attempt: 9, address: "10.0.0.2:7443".to_owned() };
        let peers = BTreeMap::from([(HostId(2), known), (HostId(3), Peer::default())]);
        for is_unknown in [false, true] {
            let record =
                Record { own: 12, own_is_unknown: is_unknown, boot_id: "b".to_owned(), peers: peers.clone() };
            let text = record.text();
            assert_eq!(Record::parse(&text), Some(record));
            for cut in 0..text.len() {
                assert_eq!(Record::parse(&text[..cut]), None, "cut at {cut}");
            }
        }
    }
}
