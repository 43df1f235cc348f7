//! Moves a QUIC connection between several paths to its peer, while quinn sees only the first.
//!
//! Packets take the best path on which the peer was heard last. While the peer is silent they take all paths, and QUIC
//! discards the duplicates. Both ends follow this rule, so they need no messages to agree.

use quinn::udp::RecvMeta;
use std::net::IpAddr;
use std::time::{Duration, Instant};

const SILENCE: Duration = Duration::from_millis(100);

/// The addresses of this host and its peer on one link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Path {
    pub local: IpAddr,
    pub remote: IpAddr,
}

/// The paths of a socket, best first, and when a packet last arrived on each.
#[derive(Debug)]
pub struct Paths(Vec<(Path, Option<Instant>)>);

impl Paths {
    /// Returns `None` for a socket without paths, which sends as quinn says.
    pub fn new(paths: &[Path]) -> Option<Self> {
        (!paths.is_empty()).then(|| Self(paths.iter().map(|path| (*path, None)).collect()))
    }

    pub fn first(&self) -> Path {
        self.0[0].0
    }

    /// Notes the path of a packet, and makes it appear to have taken the first.
    pub fn received(&mut self, packet: &mut RecvMeta, now: Instant) {
        let first = self.first();
        let taken = packet.dst_ip.map(|local| Path { local, remote: packet.addr.ip() });
        if let Some((_, heard)) = self.0.iter_mut().find(|(path, _)| Some(*path) == taken) {
            *heard = Some(now);
            packet.addr.set_ip(first.remote);
            packet.dst_ip = Some(first.local);
        }
    }

    /// Returns the paths for the next packet to `remote`.
    pub fn choose(&self, remote: IpAddr, now: Instant) -> Vec<Path> {
        if remote != self.first().remote {
            return vec![Path { remote, ..self.first() }];
        }
        match self.0.iter().find(|(_, heard)| heard.is_some_and(|heard| now < heard + SILENCE)) {
            Some((path, _)) => vec![*path],
            None => self.0.iter().map(|(path, _)| *path).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_follow_the_peer_and_take_all_paths_while_it_is_silent() {
        let all @ [main, spare] =
            [0, 1].map(|link| Path { local: [10, link, 0, 1].into(), remote: [10, link, 0, 2].into() });
        let (mut paths, mut now) = (Paths::new(&all).unwrap(), Instant::now());
        for (heard, expected) in [(&[spare, main, spare][..], main), (&[spare], spare)] {
            assert_eq!(paths.choose(main.remote, now), all);
            for path in heard {
                let mut packet = RecvMeta {
                    addr: (path.remote, 7).into(),
                    dst_ip: Some(path.local),
                    ..Default::default()
                };
                paths.received(&mut packet, now);
                assert_eq!((packet.addr, packet.dst_ip), ((main.remote, 7).into(), Some(main.local)));
            }
            assert_eq!(paths.choose(main.remote, now), [expected]);
            now += SILENCE;
        }
    }
}
