//! Network namespaces for tests. They are anonymous, have no route to the outside, and vanish with their threads.

use super::programs::run;
use nix::sched::{CloneFlags, setns, unshare};
use std::{
    fs::File,
    io::ErrorKind,
    net::{SocketAddr, UdpSocket},
    os::fd::AsRawFd as _,
    time::{Duration, Instant},
};

/// Runs a test on a thread in a new network namespace. The test is skipped without root.
pub fn in_namespace(test: impl FnOnce() + Send) {
    skip::require(skip::Need::Root);
    skip::require_tools("ip nft iptables-nft");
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

/// Waits until the links are up. The kernel may take a second to act on a new carrier.
pub fn wait_up(links: &[&str]) {
    let begun = Instant::now();
    for link in links {
        while !run("ip", &["link", "show", "dev", link], "").unwrap().contains("state UP") {
            assert!(begun.elapsed() < PATIENCE, "{link} does not come up");
        }
    }
}

/// Timeout for events that must happen, long enough for a busy machine.
const PATIENCE: Duration = Duration::from_secs(20);

/// Timeout for the delivery of a datagram. The kernel passes it between namespaces during or just after the send call.
pub const DELIVERY: Duration = Duration::from_millis(100);

/// A network namespace in which a test opens sockets.
pub struct Peer(File);

impl Peer {
    /// Returns the current thread's namespace.
    pub fn here() -> Self {
        Self(File::open("/proc/thread-self/ns/net").unwrap())
    }

    /// Creates a network namespace and connects it to the current thread's namespace with a veth pair, whose local end
    /// is named `link`.
    pub fn new(link: &str, addresses: &[&str], gateway: &str) -> Self {
        let create = || {
            unshare(CloneFlags::CLONE_NEWNET).unwrap();
            // Disable IP forwarding explicitly, since a new network namespace may inherit the machine's setting.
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

    /// Binds a socket in this namespace as soon as the address is free. A closed socket stays bound while another test's
    /// child process holds a copy of it, between fork and exec.
    pub fn bind(&self, address: &str) -> UdpSocket {
        let begun = Instant::now();
        loop {
            match self.run(|| UdpSocket::bind(address)) {
                Err(error) if error.kind() == ErrorKind::AddrInUse && begun.elapsed() < PATIENCE => {
                    std::thread::sleep(Duration::from_millis(1));
                }
                bound => return bound.unwrap_or_else(|error| panic!("bind {address}: {error}")),
            }
        }
    }

    /// Returns whether a datagram reaches `server` at `address`. If so, asserts that the reply arrives too.
    pub fn reaches(&self, server: &Self, address: &str) -> bool {
        self.reaches_as(server, address, address)
    }

    /// Like [`Self::reaches`], for a datagram that is sent to `address` and received at `bound`.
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
        let server = server.bind(bound);
        let client = self.bind("0.0.0.0:0");
        client.send_to(b"request", address).unwrap();
        server.set_read_timeout(Some(DELIVERY)).unwrap();
        let (_, from) = server.recv_from(&mut [0; 8]).ok()?;
        Some((client, server, from))
    }
}

#[test]
fn an_address_is_bound_again_while_another_thread_starts_programs() {
    in_namespace(|| {
        let (peer, programs) = (Peer::here(), std::thread::spawn(|| (0..100).for_each(|_| drop(sh(":")))));
        while !programs.is_finished() {
            assert_eq!(peer.bind("0.0.0.0:7").local_addr().unwrap().port(), 7);
        }
        programs.join().unwrap();
    });
}
