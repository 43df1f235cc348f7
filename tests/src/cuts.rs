//! Network fault injection for a test pool: partitions, packet loss and bandwidth limits. Also sets up bridges for
//! guests.

use anyhow::Result;
use nix::sched::{CloneFlags, setns};
use nix::sys::socket::{setsockopt, sockopt::SndBufForce};
use std::fs::File;
use std::net::UdpSocket;
use std::sync::Arc;

use crate::{Pool, Traffic};

/// Keeps the queue of a link filled until it is dropped.
#[derive(Debug)]
pub struct QueueFiller {
    _alive: Arc<()>,
}

impl Pool {
    /// Partitions the network into groups of host indexes. The operator stays connected to the first group.
    ///
    /// # Errors
    /// Fails if the pool does not use network namespaces.
    pub fn cut(&self, groups: &[&[usize]]) -> Result<()> {
        self.fabric.cut(groups)
    }

    /// Drops all packets from host index `from` to host index `to`; the other direction keeps working.
    ///
    /// # Errors
    /// Fails if the pool does not use network namespaces.
    pub fn cut_one_way(&self, from: usize, to: usize) -> Result<()> {
        self.fabric.cut_one_way(from, to)
    }

    /// Drops one kind of traffic to and from a host, until [`Pool::lift_filter`] is called with `name`.
    ///
    /// # Errors
    /// Fails if the pool does not use network namespaces, or nftables is not installed.
    pub fn cut_traffic(&self, index: usize, traffic: Traffic, name: &str) -> Result<()> {
        self.fabric.drop_packets(index, self.hosts().len(), name, traffic.matches())
    }

    /// Drops `percent` percent of the packets to and from a host, until [`Pool::lift_filter`] is called with `name`.
    ///
    /// # Errors
    /// Fails in the same cases as [`Pool::cut_traffic`].
    pub fn lose_packets(&self, index: usize, percent: u32, name: &str) -> Result<()> {
        let rule = format!("numgen random mod 100 < {percent}");
        self.fabric.drop_packets(index, self.hosts().len(), name, &[&rule])
    }

    /// Drops the packets to a host's TCP port, while its own connections work, until [`Pool::lift_filter`] is called.
    ///
    /// # Errors
    /// Fails in the same cases as [`Pool::cut_traffic`].
    pub fn close_port(&self, index: usize, name: &str) -> Result<()> {
        let address = self.host(index).address();
        let rule = format!("ip daddr {} tcp dport {}", address.ip(), address.port());
        self.fabric.drop_packets(index, self.hosts().len(), name, &[&rule])
    }

    /// Drops all packets to and from a host, until [`Pool::lift_filter`] is called with `name`.
    ///
    /// # Errors
    /// Fails in the same cases as [`Pool::cut_traffic`].
    pub fn unplug(&self, index: usize, name: &str) -> Result<()> {
        self.fabric.drop_packets(index, self.hosts().len(), name, &["iifname eth0"])
    }

    /// Makes a host's packets wait for about a second, without loss, until [`Pool::limit_link`] removes the limit.
    ///
    /// Not every kernel has `netem`, so a blocking socket keeps the queue of a slow link as full as its send buffer.
    ///
    /// # Errors
    /// Fails if the pool does not use network namespaces.
    pub fn fill_queue(&self, index: usize) -> Result<QueueFiller> {
        let namespace = File::open(format!("/run/netns/{}", self.namespaces(index)?.0))?;
        let open = std::thread::spawn(move || -> Result<UdpSocket> {
            setns(namespace, CloneFlags::CLONE_NEWNET)?;
            Ok(UdpSocket::bind("0.0.0.0:0")?)
        });
        let socket = open.join().map_err(|_| anyhow::anyhow!("the socket's thread panicked"))??;
        setsockopt(&socket, SndBufForce, &1_000_000)?;
        self.fabric.limit(index, Some(8_000), "3s")?;
        let alive = Arc::new(());
        let filler = Arc::downgrade(&alive);
        // The discard port of the pool's switch.
        std::thread::spawn(move || {
            while filler.strong_count() > 0 && socket.send_to(&[0; 1400], "10.99.0.254:9").is_ok() {}
        });
        Ok(QueueFiller { _alive: alive })
    }

    /// Removes the packet filter `name` from all hosts.
    ///
    /// # Errors
    /// Fails if nftables is not installed.
    pub fn lift_filter(&self, name: &str) -> Result<()> {
        (0..self.hosts().len()).try_for_each(|host| self.fabric.lift(host, name))
    }

    /// Limits a host's bandwidth in each direction; `None` removes the limit.
    ///
    /// # Errors
    /// Fails if the pool does not use network namespaces.
    pub fn limit_link(&self, index: usize, kbit_per_s: Option<u64>) -> Result<()> {
        self.fabric.limit(index, kbit_per_s, "200ms")
    }

    /// Undoes [`Pool::cut`] and [`Pool::cut_one_way`].
    ///
    /// # Errors
    /// Fails if the pool does not use network namespaces.
    pub fn heal(&self) -> Result<()> {
        let all: Vec<usize> = (0..self.hosts().len()).collect();
        all.iter().try_for_each(|&host| self.fabric.mend(host))?;
        self.fabric.cut(&[&all])
    }

    /// Creates a bridge `guest0` on every host and connects all of them to one switch.
    ///
    /// # Errors
    /// Fails if the pool does not use network namespaces.
    pub fn connect_guests(&self) -> Result<()> {
        (0..self.hosts().len()).try_for_each(|host| self.fabric.add_guest_bridge(host))
    }

    /// Returns the network namespace names of the host with this index and of the guest switch.
    ///
    /// # Errors
    /// Fails if the pool does not use network namespaces.
    pub fn namespaces(&self, host: usize) -> Result<(String, String)> {
        self.fabric.namespaces(host)
    }
}
