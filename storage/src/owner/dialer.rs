//! Connects an owner to a remote replica on the best link that works.
//!
//! The next connection is established before the current one is closed. The owner then attaches again and resends its
//! unconfirmed writes, well before it would evict the replica.

use crate::server::ClientEndpoint;
use futures::future::select_ok;
use quinn::Connection;
use sockets::Pacing;
use std::{io, net::SocketAddr, sync::OnceLock, time::Duration};
use tokio::time::{sleep, timeout};
use types::CertificateFingerprint;

/// Timeout for connecting to a replica, and for its greeting.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay between the attempts on successive links.
const HEAD_START: Duration = Duration::from_millis(100);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
/// Number of samples without an answer after which other links are tried. They span more than a keep-alive interval.
const SILENT_SAMPLES: u32 = 3;
/// Time between attempts to return to a better link, and for which that link must then stay up.
const RETURN_AFTER: Duration = Duration::from_secs(5);

pub struct Dialer<'a> {
    addresses: &'a [SocketAddr],
    fingerprint: CertificateFingerprint,
    pacing: Pacing,
    /// For IPv4 and IPv6.
    endpoints: [OnceLock<ClientEndpoint>; 2],
}

impl<'a> Dialer<'a> {
    pub fn new(addresses: &'a [SocketAddr], fingerprint: CertificateFingerprint, pacing: Pacing) -> Self {
        Self { addresses, fingerprint, pacing, endpoints: Default::default() }
    }

    pub async fn connect(&self) -> io::Result<Connection> {
        self.connect_any(self.addresses).await
    }

    async fn connect_any(&self, addresses: &[SocketAddr]) -> io::Result<Connection> {
        if addresses.is_empty() {
            return std::future::pending().await;
        }
        let attempts = (0..addresses.len()).map(|rank| Box::pin(self.attempt(addresses[rank], rank as u32)));
        Ok(timeout(CONNECT_TIMEOUT, select_ok(attempts)).await??.0)
    }

    async fn attempt(&self, address: SocketAddr, rank: u32) -> io::Result<Connection> {
        if rank > 0 {
            sleep(HEAD_START * rank).await;
        }
        let slot = &self.endpoints[usize::from(address.is_ipv6())];
        let endpoint = slot
            .get()
            .cloned()
            .map_or_else(|| ClientEndpoint::new(address.is_ipv6(), self.pacing.clone()), Ok)?;
        slot.get_or_init(|| endpoint).connect(address, self.fingerprint).await.map_err(io::Error::other)
    }

    /// Returns a connection on another link once `current` has fallen silent, or a better link is back.
    pub async fn replacement(&self, current: &Connection) -> Connection {
        let is_other = |address: &SocketAddr| *address != current.remote_address();
        let others: Vec<_> = self.addresses.iter().copied().filter(is_other).collect();
        let better: Vec<_> = self.addresses.iter().copied().take_while(is_other).collect();
        if others.is_empty() {
            return std::future::pending().await;
        }
        tokio::select! {
            next = self.fail_over(current, &others) => next,
            next = self.fail_back(&better) => next,
        }
    }

    async fn fail_over(&self, current: &Connection, others: &[SocketAddr]) -> Connection {
        let asked = |stats: &quinn::ConnectionStats| {
            stats.frame_tx.stream + stats.frame_tx.ping + stats.frame_tx.immediate_ack
        };
        let (mut answered, mut silent) = (current.stats(), 0);
        loop {
            sleep(SAMPLE_INTERVAL).await;
            // After a failure in one direction, packets still arrive, but acknowledge nothing new. quinn shows
            // that only by the round-trip time, which each new acknowledgement changes.
            let answers = |now: &quinn::ConnectionStats| match asked(now) > asked(&answered) {
                true => now.path.rtt != answered.path.rtt,
                false => now.udp_rx.datagrams > answered.udp_rx.datagrams,
            };
            silent += 1;
            if answers(&current.stats()) {
                (answered, silent) = (current.stats(), 0);
            } else if silent >= SILENT_SAMPLES
                && let Ok(next) = self.connect_any(others).await
                && !answers(&current.stats())
            {
                return next;
            }
        }
    }

    async fn fail_back(&self, better: &[SocketAddr]) -> Connection {
        loop {
            sleep(RETURN_AFTER).await;
            if let Ok(next) = self.connect_any(better).await
                && timeout(RETURN_AFTER, next.closed()).await.is_err()
            {
                return next;
            }
        }
    }
}
