//! Checks from the LAN that no two routers of a network pass frames at once.

use crate::links::{Sniffer, within};
use anyhow::{Context as _, Result};
use nix::sys::socket::{MsgFlags, sendto};
use std::collections::BTreeSet;
use std::os::fd::AsRawFd as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{
    net::Ipv4Addr,
    time::{Duration, Instant},
};

const INTERVAL: Duration = Duration::from_millis(10);
/// Position of the sender's IP address in an ARP frame.
const SENDER_ADDRESS: std::ops::Range<usize> = 28..32;

#[derive(Debug, Default)]
pub struct Answers {
    /// The numbers of the requests that were answered.
    pub once: BTreeSet<u32>,
    pub twice: u32,
}

/// Broadcasts numbered ARP probes for a router's address, which every open router answers.
pub struct RouterWatch(Arc<Mutex<Answers>>);

impl RouterWatch {
    /// Starts probing on a bridge of the switch.
    ///
    /// # Errors
    /// The bridge does not exist.
    pub fn start(namespace: &str, bridge: &str, router: Ipv4Addr) -> Result<Self> {
        let link = within(namespace, || {
            nix::ifaddrs::getifaddrs()?
                .filter(|it| it.interface_name == bridge)
                .find_map(|it| it.address?.as_link_addr().copied())
                .context("find the bridge")
        })?;
        // The answers are addressed to the number, so only a promiscuous bridge passes them up.
        crate::fabric::ip(&["-n", namespace, "link", "set", bridge, "promisc", "on"])?;
        let (sniffer, answers) = (Sniffer::open(namespace, 0x0806)?, Arc::<Mutex<Answers>>::default());
        sniffer.socket.set_read_timeout(Some(INTERVAL))?;
        let shared = Arc::downgrade(&answers);
        std::thread::spawn(move || {
            for (number, watch) in (0_u32..).map_while(|number| Some((number, Self(shared.upgrade()?)))) {
                let header = [&[0xff; 6][..], &[2; 6], &[8, 6, 0, 1, 8, 0, 6, 4, 0, 1, 2, 0]].concat();
                let probe = [&header[..], &number.to_be_bytes(), &[0; 10], &router.octets()].concat();
                sendto(sniffer.socket.as_raw_fd(), &probe, &link, MsgFlags::empty()).ok();
                let sent = Instant::now();
                // Other ARP traffic must not delay the next probe.
                while sent.elapsed() < INTERVAL
                    && let Ok(Some(frame)) = sniffer.next()
                {
                    if let [2, 0, a, b, c, d, ..] = frame[..]
                        && frame.get(SENDER_ADDRESS) == Some(&router.octets())
                    {
                        let mut answers = watch.answers();
                        answers.twice += u32::from(!answers.once.insert(u32::from_be_bytes([a, b, c, d])));
                    }
                }
            }
        });
        Ok(Self(answers))
    }

    pub fn answers(&self) -> MutexGuard<'_, Answers> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
