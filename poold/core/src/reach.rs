//! Whether packets get through from this machine to a port, so that a firewall is found before something depends on it.
//!
//! A UDP port answers if a QUIC server listens there: it must answer a version that it does not know, and needs no key for that. Where none
//! listens yet, [`answer_for`] stands in.

use std::{
    fmt,
    io::{self, ErrorKind},
    net::SocketAddr,
    time::Duration,
};
use tokio::net::{TcpStream, UdpSocket};

/// A host that is up answers within this, also over a slow link.
const TCP_TIMEOUT: Duration = Duration::from_secs(2);

/// The same for one datagram, and how many are sent: one may be lost.
const UDP_TIMEOUT: Duration = Duration::from_millis(400);
const UDP_TRIES: u32 = 4;

/// Bytes of a first datagram that a QUIC server answers.
const DATAGRAM_BYTES: usize = 1_200;

/// Answers of a stand-in at most: some of each size for each host of a pool.
const ANSWERS_MAX: usize = 16_384;

/// What is sent to a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// A connection.
    Tcp,
    /// Datagrams.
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

/// A port of a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Port {
    /// What it takes.
    pub protocol: Protocol,
    /// Where it is.
    pub address: SocketAddr,
}

/// What became of what was sent to a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// Somebody answered.
    Open,
    /// A packet came back that says that nobody listens. The kernel there sends it, and so does a firewall that rejects.
    Refused,
    /// Nothing came back, or that there is no way: something in between keeps it.
    Blocked,
}

impl Port {
    /// Tries it from here.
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

/// From one host to a port of another, in the words of an operator.
#[derive(Debug, Clone, Copy)]
pub struct Way<'a> {
    /// What is sent.
    pub protocol: Protocol,
    /// Who sends it, e.g. `host h1`.
    pub from: &'a str,
    /// To whom.
    pub to: &'a str,
    /// The port there.
    pub address: &'a str,
}

impl Way<'_> {
    /// That a firewall keeps it, with the remedy.
    #[must_use]
    pub fn blocked(self) -> String {
        let Self { protocol, from, to, address } = self;
        format!(
            "{protocol} from {from} to {address} of {to} is blocked: allow it in the firewalls between them"
        )
    }

    /// That it is refused where poold should listen. `daemon`: what became of a connection to the API there, which tells a firewall
    /// from a daemon that does not run.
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

/// Tries all at once; the results are in the same order.
pub async fn reach(ports: impl IntoIterator<Item = Port>) -> Vec<Reach> {
    futures::future::join_all(ports.into_iter().map(Port::reach)).await
}

async fn tcp(address: SocketAddr) -> io::Result<()> {
    tokio::time::timeout(TCP_TIMEOUT, TcpStream::connect(address)).await?.map(drop)
}

/// A UDP socket that is connected to an address.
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
        socket.send(&question()).await?;
        if let Ok(answered) = tokio::time::timeout(UDP_TIMEOUT, socket.recv(&mut answer)).await {
            return answered.map(drop);
        }
    }
    Err(ErrorKind::TimedOut.into())
}

/// The beginning of a QUIC connection of a version that is reserved for this (RFC 9000, 15): nobody knows it.
pub(crate) fn question() -> [u8; DATAGRAM_BYTES] {
    let mut datagram = [0; DATAGRAM_BYTES];
    // Long header; version; two connection ids of eight bytes.
    datagram[..6].copy_from_slice(&[0xC0, 0x1A, 0x2A, 0x3A, 0x4A, 8]);
    datagram[6..14].copy_from_slice(&rand::random::<[u8; 8]>());
    datagram[14] = 8;
    datagram[15..23].copy_from_slice(&rand::random::<[u8; 8]>());
    datagram
}

/// Answers at a UDP port for some time, as if a server listened there. An answer is shorter than what it answers.
pub async fn answer_for(socket: UdpSocket, time: Duration) {
    let mut datagram = [0; DATAGRAM_BYTES];
    let answers = async {
        for _ in 0..ANSWERS_MAX {
            if let Ok((DATAGRAM_BYTES, sender)) = socket.recv_from(&mut datagram).await {
                // Whoever has not heard it asks again.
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
        let way = Way { protocol: Protocol::Udp, from, to, address };
        let unclear = way.refused(Reach::Refused);
        for part in ["10.0.0.2:7001 (UDP) of host h2", "poold is not running there", "a firewall rejects it"]
        {
            assert!(unclear.contains(part), "{unclear}");
        }
        let clear = way.refused(Reach::Open);
        assert!(clear.contains("allow it in the firewalls") && !clear.contains("not running"), "{clear}");
    }
}
