//! A second switch for a pool in namespaces, and zones.

use crate::{Pool, fabric::ip};
use anyhow::Result;
use serde::{Deserialize, Serialize};

/// One of the two networks between the hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Link {
    Main,
    Spare,
}

impl Pool {
    /// Connects all hosts to a second switch, and adds that to the running pool as the link `spare`.
    ///
    /// # Errors
    /// Fails unless the pool is in namespaces.
    pub fn add_spare_link(&self) -> Result<()> {
        let run = |line: String| ip(&line.split(' ').collect::<Vec<_>>());
        let mut command = "host link add spare".to_owned();
        run(format!("-n {} link add br1 up type bridge", self.namespaces(0)?.1))?;
        for host in self.hosts() {
            let ((own, switch), number) = (self.namespaces(host.index())?, host.index() + 1);
            run(format!("link add s{number} netns {switch} type veth peer name eth2 netns {own}"))?;
            run(format!("-n {own} addr add 10.98.0.{number}/24 dev eth2"))?;
            run(format!("-n {own} link set eth2 up"))?;
            self.set_link(host.index(), Link::Spare, true)?;
            command += &format!(" {}=10.98.0.{number}", host.name());
        }
        self.run(&command).map(drop)
    }

    /// Lets a host's switch port forward frames, or drop them although it has a carrier.
    ///
    /// # Errors
    /// Fails if the host has no such link.
    pub fn set_link(&self, index: usize, link: Link, forwards: bool) -> Result<()> {
        let (prefix, bridge) = if link == Link::Main { ("p", "br0") } else { ("s", "br1") };
        let (switch, port) = (self.namespaces(index)?.1, format!("{prefix}{}", index + 1));
        let master: &[&str] = if forwards { &["master", bridge] } else { &["nomaster"] };
        ip(&[&["-n", &switch, "link", "set", "dev", &port, "up"], master].concat())
    }

    /// Puts each host into the zone that the next letter names.
    ///
    /// # Errors
    /// Fails if the pool refuses a label.
    pub fn set_zones(&self, zones: impl Iterator<Item = char>) -> Result<()> {
        self.hosts().iter().zip(zones).try_for_each(|(host, zone)| {
            self.run(&format!("host label {} zone={zone}", host.name())).map(drop)
        })
    }
}
