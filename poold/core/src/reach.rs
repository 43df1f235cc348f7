//! Port reachability probes, which detect a firewall before a join or migration depends on the port.
//!
//! A UDP port answers if a QUIC server listens on it: the server must answer an unknown protocol version, which needs
//! no keys. Where no server listens yet, [`answer_for`] stands in.

use std::{
    fmt,
    io::{self, ErrorKind},
    net::SocketAddr,
    time::Duration,
};
use tokio::net::{TcpStream, UdpSocket};

/// TCP connect timeout, long enough for a slow link.
const TCP_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for the answer to one datagram, and number of datagrams sent to tolerate packet loss.
const UDP_TIMEOUT: Duration = Duration::from_millis(400);
const UDP_TRIES: u32 = 4;

/// Minimum size of an initial datagram that a QUIC server answers.
const DATAGRAM_BYTES: usize = 1_200;

/// Maximum number of probes that [`answer_for`] handles: a few of each size from every host in a pool.
const ANSWERS_MAX: usize = 16_384;

/// The transport protocol of a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    Tcp,
    Udp,
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Tcp => "TCP",
            Self::Udp => "UDP",
        })
    }
}

/// A TCP or UDP port to probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Port {
    /// Whether the port is probed over TCP or UDP.
    pub protocol: Protocol,
    /// IP address and port number to probe.
    pub address: SocketAddr,
}

/// The result of probing a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// The probed port is reachable and answered.
    Open,
    /// The probe was refused, either by a kernel with no listener on the port or by a firewall that rejects.
    Refused,
    /// The probe timed out or found no route, so something on the network path is dropping the traffic.
    Blocked,
}

impl Port {
    /// Probes whether the port is open, refused or blocked when contacted from this machine.
    pub async fn reach(self) -> Reach {
        let reached = match self.protocol {
            Protocol::Tcp => tcp(self.address).await,
            Protocol::Udp => udp(self.address).await,
        };
        match reached {
            Ok(()) => Reach::Open,
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => Reach::Refused,
            Err(_) => Reach::Blocked,
        }
    }
}

/// A network path from one host to a port of another, for use in error messages.
#[derive(Debug, Clone, Copy)]
pub struct NetworkPath<'a> {
    /// The transport protocol of the path.
    pub protocol: Protocol,
    /// The sending host, e.g. `host h1`.
    pub from: &'a str,
    /// Description of the receiving host for messages, e.g. `host h2`.
    pub to: &'a str,
    /// IP address and port of the receiving host.
    pub address: &'a str,
}

impl NetworkPath<'_> {
    /// Returns the error message for a firewall that blocks this network path, including the remedy.
    #[must_use]
    pub fn blocked(self) -> String {
        let Self { protocol, from, to, address } = self;
        format!(
            "{protocol} from {from} to {address} of {to} is blocked: allow it in the firewalls between them"
        )
    }

    /// Returns the message for a connection that was refused on a port where poold should listen. `daemon` is the
    /// result of probing the same host's API port, which distinguishes a firewall from a stopped daemon.
    #[must_use]
    pub fn refused(self, daemon: Reach) -> String {
        let Self { protocol, from, to, address } = self;
        match daemon {
            Reach::Open => format!(
                "{protocol} from {from} to {address} of {to} is rejected, while poold answers there: allow it in the firewalls \
                 between them, or try again if poold has just started"
            ),
            Reach::Refused | Reach::Blocked => format!(
                "nothing answers {from} at {address} ({protocol}) of {to}: poold is not running there, or a firewall rejects it"
            ),
        }
    }
}

/// Probes all ports in parallel, and returns the results in the same order.
pub async fn reach(ports: impl IntoIterator<Item = Port>) -> Vec<Reach> {
    futures::future::join_all(ports.into_iter().map(Port::reach)).await
}

async fn tcp(address: SocketAddr) -> io::Result<()> {
    tokio::time::timeout(TCP_TIMEOUT, TcpStream::connect(address)).await?.map(drop)
}

/// Creates a UDP socket connected to an address.
pub(crate) async fn socket_to(address: SocketAddr) -> io::Result<UdpSocket> {
    let any: SocketAddr = if address.is_ipv4() { ([0, 0, 0, 0], 0).into() } else { ([0_u16; 8], 0).into() };
    let socket = UdpSocket::bind(any).await?;
    socket.connect(address).await?;
    Ok(socket)
}

async fn udp(address: SocketAddr) -> io::Result<()> {
    let socket = socket_to(address).await?;
    let mut answer = [0; 64];
    for _ in 0..UDP_TRIES {
        socket.send(&probe_datagram()).await?;
        if let Ok(answered) = tokio::time::timeout(UDP_TIMEOUT, socket.recv(&mut answer)).await {
            return answered.map(drop);
        }
    }
    Err(ErrorKind::TimedOut.into())
}

/// Builds a QUIC long-header packet with a reserved version (RFC 9000, section 15), which forces a version negotiation
/// reply.
pub(crate) fn probe_datagram() -> [u8; DATAGRAM_BYTES] {
    let mut datagram = [0; DATAGRAM_BYTES];
    // Fill in the QUIC long header: flags, the reserved version, and two random connection IDs of eight bytes each.
    datagram[..6].copy_from_slice(&[0xC0, 0x1A, 0x2A, 0x3A, 0x4A, 8]);
    datagram[6..14].copy_from_slice(&rand::random::<[u8; 8]>());
    datagram[14] = 8;
    datagram[15..23].copy_from_slice(&rand::random::<[u8; 8]>());
    datagram
}

/// Answers probes on a UDP socket for a limited time, in place of a server. Replies are shorter than the probes, so
/// they can't amplify traffic.
pub async fn answer_for(socket: UdpSocket, time: Duration) {
    let mut datagram = [0; DATAGRAM_BYTES];
    let answers = async {
        for _ in 0..ANSWERS_MAX {
            if let Ok((DATAGRAM_BYTES, sender)) = socket.recv_from(&mut datagram).await {
                // Ignore send errors: the probing host retries.
                let _ = socket.send_to(b"pool", sender).await;
            }
        }
    };
    let _ = tokio::time::timeout(time, answers).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_port_that_answers_one_that_refuses_and_one_that_says_nothing_differ() {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let udp = Port { protocol: Protocol::Udp, address: socket.local_addr().unwrap() };
        assert_eq!(reach([udp]).await, [Reach::Blocked], "it is open and mute");
        let answers = tokio::spawn(answer_for(socket, Duration::from_secs(20)));
        assert_eq!(udp.reach().await, Reach::Open);
        answers.abort();
        let _ = answers.await;
        assert_eq!(udp.reach().await, Reach::Refused, "nobody is there, or a firewall says so");
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let tcp = Port { protocol: Protocol::Tcp, address: listener.local_addr().unwrap() };
        assert_eq!(tcp.reach().await, Reach::Open);
        drop(listener);
        assert_eq!(tcp.reach().await, Reach::Refused);
    }

    #[test]
    fn a_refusal_blames_a_firewall_alone_only_where_the_daemon_answers() {
        let (from, to, address) = ("this host", "host h2", "10.0.0.2:7001");
        let way = NetworkPath { protocol: Protocol::Udp, from, to, address };
        let unclear = way.refused(Reach::Refused);
        for part in ["10.0.0.2:7001 (UDP) of host h2", "poold is not running there", "a firewall rejects it"]
        {
            assert!(unclear.contains(part), "{unclear}");
        }
        let clear = way.refused(Reach::Open);
        assert!(clear.contains("allow it in the firewalls") && !clear.contains("not running"), "{clear}");
    }
}
