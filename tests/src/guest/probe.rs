//! Parser for the lines that the probe guest prints on its serial console.
//!
//! A line consists of `PROBE`, a word for its kind, and `key=value` pairs. Unknown pairs are ignored, so the guest can
//! add more. Only complete lines are parsed, since the last line may still be being written.

/// One parsed line of probe guest output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Line {
    /// The guest has booted and verified its disk.
    Boot {
        /// Highest write counter that the guest found in its disk blocks at boot.
        disk_counter: u64,
        /// Number of disk blocks that passed verification at boot.
        verified: u64,
        /// Number of blocks that failed verification.
        errors: u64,
        /// Tells boots apart that find the same disk; 0 for the probe of a release.
        id: u64,
    },
    /// The guest reports how many of its numbered disk writes have been acknowledged.
    Disk {
        /// Counter value of the guest's newest acknowledged disk write.
        acked: u64,
    },
    /// The IP address that the guest has obtained by DHCP.
    Address(String),
    /// Datagram counters of the guest's NIC since boot.
    Net {
        /// Number of datagrams that the guest has sent to its echo peer.
        sent: u64,
        /// Echo replies received from the peer.
        echoed: u64,
        /// Echo requests from its network peer that the guest has answered.
        answered: u64,
    },
    /// The guest's periodic heartbeat, with its progress counters.
    Beat {
        /// Sequence number of the heartbeat since boot.
        beat: u64,
        /// Number of completed passes over the working set.
        pass: u64,
        /// Counter value of the probe guest's newest disk write that is known to be flushed.
        acked: u64,
        /// Number of inconsistencies that the guest has detected since boot.
        errors: u64,
    },
    /// A console line in which the probe guest reports an error that it has detected.
    Error(String),
}

/// Parses all complete probe lines of the console output, in order, and ignores other output.
#[must_use]
pub fn parse(console: &str) -> Vec<Line> {
    let complete = console.rfind('\n').map_or("", |end| &console[..end]);
    complete.lines().filter_map(parse_line).collect()
}

/// Parses one console line, or returns `None` if it is not a probe line.
#[must_use]
pub fn parse_line(line: &str) -> Option<Line> {
    let rest = line.trim().strip_prefix("PROBE ")?;
    let get = |key: &str| -> Option<u64> {
        rest.split_ascii_whitespace()
            .find_map(|word| word.strip_prefix(key)?.strip_prefix('='))
            .and_then(|value| value.parse().ok())
    };
    if let Some(error) = rest.strip_prefix("ERROR") {
        return Some(Line::Error(error.trim().to_owned()));
    }
    match rest.split_ascii_whitespace().next()? {
        "boot" => Some(Line::Boot {
            disk_counter: get("disk_counter")?,
            verified: get("verified")?,
            errors: get("errors")?,
            id: get("id").unwrap_or(0),
        }),
        "net" => match rest.strip_prefix("net ip=") {
            Some(address) => Some(Line::Address(address.to_owned())),
            None => {
                Some(Line::Net { sent: get("sent")?, echoed: get("echoed")?, answered: get("answered")? })
            }
        },
        "disk" => Some(Line::Disk { acked: get("acked")? }),
        word if word.starts_with("beat=") => Some(Line::Beat {
            beat: get("beat")?,
            pass: get("pass")?,
            acked: get("acked")?,
            errors: get("errors")?,
        }),
        _ => None,
    }
}

/// Summary of a probe guest's entire console output.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Summary {
    /// Number of times the guest has booted.
    pub boots: u64,
    /// The value of its write counter that the guest read back from its disk at the last boot.
    pub disk_counter: u64,
    /// Number of disk blocks verified at the last boot.
    pub verified: u64,
    /// Sequence number of the guest's last heartbeat.
    pub beat: u64,
    /// Number of passes over the working set at the last heartbeat.
    pub pass: u64,
    /// Highest write counter that the disk has acknowledged since the last boot.
    pub acked: u64,
    /// The guest's IP address; empty until DHCP has assigned one.
    pub address: String,
    /// Datagrams sent to the guest's peer since the last boot.
    pub net_sent: u64,
    /// Echoes received from the guest's peer since the last boot.
    pub net_echoed: u64,
    /// All errors that the guest has reported.
    pub errors: Vec<String>,
}

impl Summary {
    /// Summarizes the parsed console lines of the probe guest.
    #[must_use]
    pub fn of(lines: &[Line]) -> Self {
        let mut summary = Self::default();
        for line in lines {
            match line {
                Line::Boot { disk_counter, verified, errors, .. } => {
                    summary.boots += 1;
                    (summary.disk_counter, summary.verified) = (*disk_counter, *verified);
                    (summary.beat, summary.acked) = (0, 0);
                    summary.count_errors(*errors, "at boot");
                }
                Line::Disk { acked } => summary.acked = summary.acked.max(*acked),
                Line::Beat { beat, pass, acked, errors } => {
                    (summary.beat, summary.pass) = (*beat, *pass);
                    summary.acked = summary.acked.max(*acked);
                    summary.count_errors(*errors, "at a beat");
                }
                Line::Address(address) => summary.address.clone_from(address),
                Line::Net { sent, echoed, .. } => (summary.net_sent, summary.net_echoed) = (*sent, *echoed),
                Line::Error(error) => summary.errors.push(error.clone()),
            }
        }
        summary
    }

    /// Parses and summarizes console output.
    #[must_use]
    pub fn of_console(console: &str) -> Self {
        Self::of(&parse(console))
    }

    fn count_errors(&mut self, errors: u64, when: &str) {
        if errors > 0 {
            self.errors.push(format!("{errors} errors counted {when}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONSOLE: &str = "noise\nPROBE boot disk_counter=41 verified=40 errors=0 id=7 more=x\r\nPROBE disk acked=42\n\
        PROBE beat=1 pass=3 acked=43 errors=0\nPROBE ERROR memory page=7\nPROBE beat=2 pa";

    #[test]
    fn complete_lines_are_read_and_the_torn_tail_is_not() {
        assert_eq!(
            parse(CONSOLE),
            vec![
                Line::Boot { disk_counter: 41, verified: 40, errors: 0, id: 7 },
                Line::Disk { acked: 42 },
                Line::Beat { beat: 1, pass: 3, acked: 43, errors: 0 },
                Line::Error("memory page=7".to_owned()),
            ]
        );
    }

    #[test]
    fn a_summary_holds_the_last_boot_and_every_error() {
        let summary = Summary::of_console(CONSOLE);
        assert_eq!((summary.boots, summary.disk_counter, summary.acked, summary.beat), (1, 41, 43, 1));
        assert_eq!(summary.errors, ["memory page=7"]);
        let counted = Summary::of(&[Line::Beat { beat: 1, pass: 0, acked: 0, errors: 2 }]);
        assert_eq!(counted.errors.len(), 1);
    }
}
