//! Network fault injection for a test pool: partitions, packet loss and bandwidth limits. Also sets up bridges for
//! guests.

use anyhow::Result;

use crate::{Pool, Traffic};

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
