//! Network namespaces for tests. They have no name and no route out, and end with their threads.

use super::programs::run;
use nix::sched::{CloneFlags, setns, unshare};
use std::{
    fs::File,
    net::{SocketAddr, UdpSocket},
    os::fd::AsRawFd as _,
    time::{Duration, Instant},
};

/// Runs a test on a thread in a new network namespace. Without root there is none, and the test is skipped.
pub fn in_namespace(test: impl FnOnce() + Send) {
    if !nix::unistd::Uid::effective().is_root() {
        return;
    }
    std::thread::scope(|scope| {
        scope.spawn(|| {
            unshare(CloneFlags::CLONE_NEWNET).unwrap();
            test();
        });
    });
}

/// Runs shell commands in the thread's namespace, and returns their output.
pub fn sh(commands: &str) -> String {
    run("sh", &["-ec", commands], "").unwrap_or_else(|error| panic!("{commands}: {error}"))
}

/// Loads nftables rules in the thread's namespace.
pub fn nft(script: &str) {
    run("nft", &["-f", "-"], script).unwrap_or_else(|error| panic!("{script}: {error}"));
}

/// Waits until links pass packets. The kernel may act on a new carrier a second late.
pub fn wait_up(links: &[&str]) {
    let begun = Instant::now();
    for link in links {
        while !run("ip", &["link", "show", "dev", link], "").unwrap().contains("state UP") {
            assert!(begun.elapsed() < PATIENCE, "{link} does not come up");
        }
    }
}

/// For what must happen, on a busy machine.
const PATIENCE: Duration = Duration::from_secs(20);

/// How long a datagram may take. The kernel passes it between namespaces within the call that sends it, or just after.
const DELIVERY: Duration = Duration::from_millis(100);

/// A network namespace with sockets of the test.
pub struct Peer(File);

impl Peer {
    /// The thread's own namespace.
    pub fn here() -> Self {
        Self(File::open("/proc/thread-self/ns/net").unwrap())
    }

    /// A new namespace, joined to the thread's by a veth pair whose near end is `link`.
    pub fn new(link: &str, addresses: &[&str], gateway: &str) -> Self {
        let create = || {
            unshare(CloneFlags::CLONE_NEWNET).unwrap();
            // It may be inherited from the machine.
            std::fs::write("/proc/sys/net/ipv4/ip_forward", "0").unwrap();
            Self::here()
        };
        let peer = std::thread::spawn(create).join().unwrap();
        let path = format!("/proc/{}/fd/{}", std::process::id(), peer.0.as_raw_fd());
        sh(&format!("ip link add {link} up type veth peer name eth0 netns {path}"));
        let addresses: Vec<_> = addresses.iter().map(|it| format!("ip address add {it} dev eth0")).collect();
        let addresses = addresses.join("; ");
        peer.run(|| sh(&format!("ip link set eth0 up; {addresses}; ip route add default via {gateway}")));
        peer.run(|| wait_up(&["eth0"]));
        wait_up(&[link]);
        peer
    }

    /// Runs a function in this namespace.
    pub fn run<T: Send>(&self, function: impl FnOnce() -> T + Send) -> T {
        let enter = || {
            setns(&self.0, CloneFlags::CLONE_NEWNET).unwrap();
            function()
        };
        std::thread::scope(|scope| scope.spawn(enter).join().unwrap())
    }

    /// Whether a datagram arrives at an address of `server`. If so, its reply must arrive, too.
    pub fn reaches(&self, server: &Self, address: &str) -> bool {
        self.reaches_as(server, address, address)
    }

    /// The same for a datagram that is sent to `address` and expected at `bound`.
    pub fn reaches_as(&self, server: &Self, address: &str, bound: &str) -> bool {
        let Some((client, server, from)) = self.delivers(server, address, bound) else { return false };
        server.send_to(b"reply", from).unwrap();
        client.set_read_timeout(Some(PATIENCE)).unwrap();
        client.recv(&mut [0; 8]).unwrap_or_else(|error| panic!("no reply from {address}: {error}"));
        true
    }

    /// Sends a datagram. If it arrives, returns the sockets of client and server, and the source that the server saw.
    pub fn delivers(
        &self,
        server: &Self,
        address: &str,
        bound: &str,
    ) -> Option<(UdpSocket, UdpSocket, SocketAddr)> {
        let server = server.run(|| UdpSocket::bind(bound).unwrap());
        let client = self.run(|| UdpSocket::bind("0.0.0.0:0").unwrap());
        client.send_to(b"request", address).unwrap();
        server.set_read_timeout(Some(DELIVERY)).unwrap();
        let (_, from) = server.recv_from(&mut [0; 8]).ok()?;
        Some((client, server, from))
    }
}
