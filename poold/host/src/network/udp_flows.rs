//! Makes UDP flows follow changes of the forwards.
//!
//! NAT rules see only the first packet of a flow, and a steady UDP flow never ends. So the flows that disagree with new
//! rules are deleted. The guest of an ended forward would restore its flows by answering, because source NAT preserves
//! ports. Its new flows therefore get random ports for a while.

use super::conntrack::{self, Tuple};
use poold_core::identity::write_private;
use proto::{Ipv4Subnet, nic::Forward, traffic::UDP};
use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How long an ended forward is remembered at least: the kernel's timeout for an idle UDP flow.
const ENDED_FOR: Duration = Duration::from_secs(120);

/// The file from which the next daemon learns which forwards have ended in between.
const RECORD: &str = "udp-forwards";

/// A forward with its guest's address.
type Target = (Ipv4Addr, Forward);

/// The UDP forwards of a host or a router.
#[derive(Debug)]
pub struct UdpFlows {
    record: PathBuf,
    /// The content of `record`.
    recorded: Vec<Target>,
    /// Whether the last write of `record` failed.
    has_failed: bool,
    current: Vec<Target>,
    ended: Vec<(Target, Instant)>,
    /// Whether the connection table agrees with `current`. That is unknown after a daemon restart.
    is_clean: bool,
}

impl UdpFlows {
    /// Starts from the forwards that an earlier daemon has recorded in `folder`.
    pub fn load(folder: &Path) -> Self {
        let record = folder.join(RECORD);
        let current: Vec<_> =
            serde_json::from_slice(&std::fs::read(&record).unwrap_or_default()).unwrap_or_default();
        Self {
            record,
            recorded: current.clone(),
            has_failed: false,
            current,
            ended: Vec::new(),
            is_clean: false,
        }
    }

    /// Makes the next [`Self::set`] write the record again, after its folder was emptied.
    pub fn forget_record(&mut self) {
        self.recorded.clear();
    }

    /// Records the forwards of the rules that are about to be loaded.
    pub fn set(&mut self, forwards: impl Iterator<Item = Target>) {
        let old = std::mem::replace(&mut self.current, forwards.filter(|it| it.1.protocol == UDP).collect());
        self.ended.retain(|(_, since)| since.elapsed() < ENDED_FOR);
        if old != self.current {
            self.is_clean = false;
            self.ended.extend(old.into_iter().map(|target| (target, Instant::now())));
            self.ended.retain(|(target, _)| !self.current.contains(target));
        }
        let all = Vec::from_iter(self.current.iter().copied().chain(self.ended.iter().map(|it| it.0)));
        if all == self.recorded {
            return;
        }
        match write_private(&self.record, serde_json::json!(all).to_string().as_bytes()) {
            Ok(()) => (self.recorded, self.has_failed) = (all, false),
            // A full disk must not keep the rules from being loaded.
            Err(_) if self.has_failed => {}
            Err(error) => {
                self.has_failed = true;
                tracing::warn!(%error, file = %self.record.display(), "can't record the UDP forwards");
            }
        }
    }

    /// Returns the rules that must precede the source NAT of a subnet.
    pub fn rules(&self, subnet: Ipv4Subnet) -> String {
        let ended = self.ended.iter().filter(|((ip, _), _)| subnet.contains(*ip));
        ended
            .map(|((ip, it), _)| {
                format!("ip saddr {ip} udp sport {} ip daddr != {subnet} masquerade random; ", it.guest)
            })
            .collect()
    }

    /// Deletes the flows that disagree with the loaded rules. `hosts` has the addresses at which unforwarded flows end.
    pub fn delete_stale(&mut self, is_guest: impl Fn(Ipv4Addr) -> bool, hosts: &BTreeSet<Ipv4Addr>) {
        if std::mem::replace(&mut self.is_clean, true) {
            return;
        }
        let is_stale = |Tuple { source, destination }, reply: Tuple| {
            let is_current = |port, guest| self.current.iter().any(|it| connects(*it, port, guest));
            let has_ended = |port, guest| self.ended.iter().any(|it| connects(it.0, port, guest));
            if reply.source != destination {
                let (port, guest) = (destination.port(), reply.source);
                !is_current(port, guest) && has_ended(port, guest)
            } else if is_guest(*source.ip()) {
                let port = reply.destination.port();
                !is_current(port, source) && has_ended(port, source)
            } else {
                hosts.contains(destination.ip())
                    && !hosts.contains(source.ip())
                    && self.current.iter().any(|it| it.1.public.contains(destination.port()))
            }
        };
        if let Err(error) = conntrack::delete_udp(is_stale) {
            tracing::warn!(%error, "UDP flows can't follow changed forwards; run `modprobe nf_conntrack_netlink`");
        }
    }
}

/// Returns whether a forward connects a public port with a guest's socket.
fn connects((ip, Forward { public, guest, .. }): Target, port: u16, socket: SocketAddrV4) -> bool {
    *socket.ip() == ip
        && public.contains(port)
        && socket.port().checked_sub(guest.first) == Some(port - public.first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_that_could_not_be_written_is_written_by_the_next_pass() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join("missing");
        let forwards = [([10, 7, 0, 2].into(), "udp/7".parse().unwrap())];
        let mut flows = UdpFlows::load(&folder);
        flows.set(forwards.into_iter());
        std::fs::create_dir(&folder).unwrap();
        flows.set(forwards.into_iter());
        assert_eq!(UdpFlows::load(&folder).current, forwards);
    }
}
