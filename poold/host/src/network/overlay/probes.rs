//! Probes a private network with a small and a full-sized frame, which take the same path as those of guests.

use super::desired::Segment;
use crate::network::{arp, namespace::link_index};
use guest_net::frame::{ETHERNET_BYTES, ethernet};
use pool_state::state::private_network::{VXLAN_PORT, WIREGUARD_PORT};
use proto::{HostId, MacAddress};
use std::io::{self, Read as _, Write as _};
use std::time::{Duration, Instant};
use std::{collections::BTreeMap, fs::File};

/// An EtherType for local use (IEEE 802), and a group address that no bridge forwards from or to guests.
const ETHER_TYPE: u16 = 0x88b5;
const DESTINATION: MacAddress = MacAddress([1, 0x80, 0xc2, 0, 0, 0x0e]);
const SMALL_BYTES: usize = 64;
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Four passes of the reconciler.
const SILENCE_MAX: Duration = Duration::from_secs(12);
const READS_MAX: usize = 4096;

#[derive(Default)]
pub struct Prober {
    socket: Option<(u32, File)>,
    sent: Option<Instant>,
    /// When each peer's last small and last large probe arrived.
    heard: BTreeMap<HostId, [Instant; 2]>,
}

impl Prober {
    /// Sends and receives probes, and describes a peer whose probes are missing.
    pub fn poll(
        &mut self,
        link: &str,
        (me, mac): (HostId, MacAddress),
        segment: &Segment,
        peers: &BTreeMap<HostId, String>,
    ) -> io::Result<Option<String>> {
        let (index, now) = (link_index(link)?, Instant::now());
        let (_, socket) = match &mut self.socket {
            Some(open) if open.0 == index => open,
            other => other.insert((index, arp::open(index, ETHER_TYPE)?.into())),
        };
        self.heard = peers.keys().map(|id| (*id, self.heard.get(id).copied().unwrap_or([now; 2]))).collect();
        let mut frame = [0; SMALL_BYTES + 1];
        for _ in 0..READS_MAX {
            let Ok(length) = socket.read(&mut frame) else { break };
            if let Some(times) = frame[ETHERNET_BYTES..]
                .first_chunk()
                .and_then(|id| self.heard.get_mut(&HostId(u64::from_be_bytes(*id))))
            {
                times[usize::from(length > SMALL_BYTES)] = now;
            }
        }
        if self.sent.is_none_or(|at| now - at >= INTERVAL_MIN) {
            self.sent = Some(now);
            let mut frame = [ethernet(DESTINATION, mac, ETHER_TYPE), me.0.to_be_bytes().into()].concat();
            for bytes in [SMALL_BYTES, ETHERNET_BYTES + segment.mtu as usize] {
                frame.resize(bytes, 0);
                socket.write_all(&frame)?;
            }
        }
        let port = if segment.plain { VXLAN_PORT } else { WIREGUARD_PORT };
        Ok(peers.values().zip(self.heard.values()).find_map(|(host, times)| match times.map(|at| now - at > SILENCE_MAX) {
            [true, true] => Some(format!("no packets arrive from host {host}; allow UDP port {port} between the hosts")),
            [false, true] => Some(format!("packets of {} bytes don't arrive from host {host}; raise the MTU between the hosts, or lower the network's --mtu", segment.mtu)),
            [_, false] => None,
        }))
    }
}
