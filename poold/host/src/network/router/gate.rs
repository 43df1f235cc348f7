//! The nftables gate that silences a router when its host's lease ends, whatever becomes of the daemon.
//!
//! A frame passes only while a set element has not timed out and the time of day is before a limit. The first holds if
//! the clock is set back, and the second if `nft` is delayed or the host sleeps.

use poold_core::clock::{boottime_ns, unix_ms};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Gate {
    Closed,
    /// Open until this boot time in nanoseconds.
    Until(u64),
    /// Open without a lease, while no other host would take over.
    Open,
}

/// Returns the script that creates a closed gate on the interfaces.
pub fn create<'a>(interfaces: impl Iterator<Item = &'a str>) -> String {
    let chains = interfaces.flat_map(|name| ["ingress", "egress"].map(|hook| {
        format!("chain {name}_{hook} {{ type filter hook {hook} device {name:?} priority 0; policy drop; jump leased; }}\n")
    }));
    format!(
        "table netdev gate {{\nset lease {{ type mark; flags timeout; }}\nchain leased {{ }}\n{}}}\n",
        chains.collect::<String>()
    )
}

impl Gate {
    pub fn script(self) -> String {
        let now_ms = unix_ms();
        let opening = match self {
            Self::Closed => String::new(),
            Self::Open => "add rule netdev gate leased accept".to_owned(),
            Self::Until(deadline_ns) => match deadline_ns.saturating_sub(boottime_ns()) / 1_000_000 {
                0 => String::new(),
                // `meta time` has whole seconds. A host is declared down at least a second after its lease.
                left_ms => format!(
                    "add element netdev gate lease {{ 0 timeout {left_ms}ms }}
                    add rule netdev gate leased meta mark @lease meta time < {} accept",
                    (now_ms + left_ms).div_ceil(1000)
                ),
            },
        };
        format!("flush chain netdev gate leased\nflush set netdev gate lease\n{opening}\n")
    }
}
