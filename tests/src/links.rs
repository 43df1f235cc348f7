//! Inspects network links in a namespace, and runs test servers and clients inside it.

use anyhow::{Context, Result, bail};
use nix::libc;
use nix::sched::{CloneFlags, setns};
use serde_json::Value;
use std::fs::File;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::os::fd::{FromRawFd as _, OwnedFd};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

/// Receive timeout after which a test socket checks whether it should stop.
const RECEIVE_TIMEOUT: Duration = Duration::from_millis(100);

/// Timeouts for connecting to a guest and for the echo of one chunk. They allow for an emulated guest that polls a few
/// times per second and for a live migration in between.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
const STREAM_TIMEOUT: Duration = Duration::from_secs(120);

/// Size in bytes of one chunk of an echo stream.
const PIECE_BYTES: usize = 800;

/// Returns the links of a network namespace, as printed by `ip -j -d address`.
///
/// # Errors
/// Fails if the namespace does not exist.
pub fn links(namespace: &str) -> Result<Vec<Value>> {
    let output = Command::new("ip").args(["-n", namespace, "-j", "-d", "address"]).output()?;
    if !output.status.success() {
        bail!("{}", String::from_utf8_lossy(&output.stderr).trim());
    }
    let Value::Array(links) = serde_json::from_slice(&output.stdout)? else {
        bail!("`ip -j` printed no list")
    };
    Ok(links)
}

/// Returns the VMs' tap devices in a network namespace.
///
/// # Errors
/// Fails in the same cases as [`links`].
pub fn taps(namespace: &str) -> Result<Vec<Value>> {
    let is_tap = |link: &Value| link["linkinfo"]["info_kind"] == "tun";
    Ok(links(namespace)?.into_iter().filter(is_tap).collect())
}

/// Returns whether a link has a carrier (`LOWER_UP`).
#[must_use]
pub fn has_carrier(link: &Value) -> bool {
    link["flags"].as_array().is_some_and(|flags| flags.iter().any(|flag| flag == "LOWER_UP"))
}

/// Runs a closure in another network namespace. Sockets and processes that it creates stay in that namespace.
///
/// # Errors
/// Fails if the namespace does not exist or the closure fails.
pub fn within<T: Send>(namespace: &str, run: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    let path = format!("/run/netns/{namespace}");
    // Enter the network namespace on a temporary thread, so that the calling thread stays in its own.
    let enter = move || {
        let file = File::open(&path).with_context(|| format!("open {path}"))?;
        setns(file, CloneFlags::CLONE_NEWNET).context("enter the namespace")?;
        run()
    };
    std::thread::scope(|scope| scope.spawn(enter).join())
        .map_err(|_| anyhow::anyhow!("the thread in the namespace panicked"))?
}

/// Starts a UDP echo server in a namespace. It runs until the process exits.
///
/// # Errors
/// Fails if the address can't be bound.
pub fn echo(namespace: &str, address: &str) -> Result<()> {
    let address = address.to_owned();
    let socket = within(namespace, move || Ok(UdpSocket::bind(&address)?))?;
    std::thread::spawn(move || {
        let mut datagram = [0; 2048];
        while let Ok((len, from)) = socket.recv_from(&mut datagram) {
            // Ignore send errors: the guest that sent the datagram may no longer be reachable.
            socket.send_to(&datagram[..len], from).ok();
        }
    });
    Ok(())
}

/// Starts a minimal DHCP server that offers `given` to every client, in the role of a LAN's own server. It runs until
/// the process exits.
///
/// # Errors
/// Fails if the port can't be bound.
pub fn dhcp_server(namespace: &str, broadcast: Ipv4Addr, given: Ipv4Addr) -> Result<()> {
    const COOKIE: [u8; 4] = [99, 130, 83, 99];
    /// Offset of the DHCP magic cookie and options. The guest sends the message type as its first option.
    const OPTIONS: usize = 236;
    let socket = within(namespace, || Ok(UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 67))?))?;
    socket.set_broadcast(true)?;
    std::thread::spawn(move || {
        let mut message = [0; 2048];
        while let Ok((len, _)) = socket.recv_from(&mut message) {
            let Some(kind) = message[..len].get(OPTIONS + 6) else { continue };
            // Answer DHCPDISCOVER with DHCPOFFER, and DHCPREQUEST with DHCPACK.
            let answer = if *kind == 1 { 2 } else { 5 };
            let mut reply = message[..OPTIONS].to_vec();
            reply[0] = 2;
            reply[16..20].copy_from_slice(&given.octets());
            reply.extend(COOKIE);
            reply.extend([53, 1, answer, 255]);
            socket.send_to(&reply, (broadcast, 68)).ok();
        }
    });
    Ok(())
}

/// A TCP connection to an echo server that sends numbered chunks and verifies their echoes until it is dropped.
pub struct EchoStream {
    echoed: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<Result<()>>>,
    longest_gap_us: Arc<AtomicU64>,
}

impl EchoStream {
    /// Connects to `server` from within a namespace.
    ///
    /// # Errors
    /// Fails if the server does not accept the connection.
    pub fn open(namespace: &str, server: SocketAddr) -> Result<Self> {
        Self::with_chunks(namespace, server, PIECE_BYTES)
    }

    /// Like [`Self::open`], with chunks of this size.
    ///
    /// # Errors
    /// Fails if the server does not accept the connection.
    pub fn with_chunks(namespace: &str, server: SocketAddr, bytes: usize) -> Result<Self> {
        let connection =
            within(namespace, move || Ok(TcpStream::connect_timeout(&server, CONNECT_TIMEOUT)?))?;
        connection.set_read_timeout(Some(STREAM_TIMEOUT))?;
        let (echoed, stop) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
        let longest_gap_us = Arc::<AtomicU64>::default();
        let (count, gap, ended) = (echoed.clone(), longest_gap_us.clone(), stop.clone());
        let thread = std::thread::spawn(move || run_echo_client(connection, bytes, &count, &gap, &ended));
        Ok(Self { echoed, stop, thread: Some(thread), longest_gap_us })
    }

    /// Waits for further echoes, and returns the longest round trip since the last call.
    ///
    /// # Errors
    /// The stream has broken.
    pub fn continues(&mut self) -> Result<Duration> {
        let before = self.echoed()?;
        crate::wait::wait_for(STREAM_TIMEOUT, "the stream continues", || {
            Ok(self.echoed.load(Ordering::SeqCst) > before + 2
                || self.thread.as_ref().is_some_and(JoinHandle::is_finished))
        })?;
        self.echoed().map(|_| Duration::from_micros(self.longest_gap_us.swap(0, Ordering::SeqCst)))
    }

    /// Returns the number of chunks echoed so far.
    ///
    /// # Errors
    /// Fails if the connection broke or an echo was corrupted.
    pub fn echoed(&mut self) -> Result<u64> {
        if self.thread.as_ref().is_some_and(JoinHandle::is_finished)
            && let Some(thread) = self.thread.take()
        {
            thread.join().map_err(|_| anyhow::anyhow!("the stream's thread panicked"))??;
        }
        Ok(self.echoed.load(Ordering::SeqCst))
    }
}

impl Drop for EchoStream {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
        if let Some(thread) = self.thread.take() {
            // Ignore the echo thread's result: the test has already checked it or no longer needs it.
            thread.join().ok();
        }
    }
}

fn run_echo_client(
    mut connection: TcpStream,
    bytes: usize,
    echoed: &AtomicU64,
    gap_us: &AtomicU64,
    stop: &AtomicBool,
) -> Result<()> {
    for number in 0_u64.. {
        if stop.load(Ordering::SeqCst) {
            break;
        }
        let piece: Vec<u8> = number.to_be_bytes().into_iter().cycle().take(bytes).collect();
        let sent = std::time::Instant::now();
        connection.write_all(&piece).context("send on the stream")?;
        let mut back = vec![0; bytes];
        connection.read_exact(&mut back).with_context(|| format!("piece {number} does not come back"))?;
        if back != piece {
            bail!("piece {number} came back wrong");
        }
        gap_us.fetch_max(sent.elapsed().as_micros() as u64, Ordering::SeqCst);
        echoed.store(number + 1, Ordering::SeqCst);
    }
    Ok(())
}

/// Captures the frames of one Ethernet type in a namespace.
pub struct Sniffer {
    /// A packet socket, wrapped in `UdpSocket` because its `recv` works on any socket.
    pub(crate) socket: UdpSocket,
}

impl Sniffer {
    /// Starts capturing frames of `ether_type` on all links of the namespace.
    ///
    /// # Errors
    /// Fails without root privileges, which packet sockets require.
    pub fn open(namespace: &str, ether_type: u16) -> Result<Self> {
        within(namespace, move || {
            let protocol = i32::from(ether_type.to_be());
            // SAFETY: the call takes only integer arguments.
            let fd = unsafe { libc::socket(libc::AF_PACKET, libc::SOCK_RAW | libc::SOCK_CLOEXEC, protocol) };
            let fd = nix::errno::Errno::result(fd).context("open a packet socket")?;
            // SAFETY: the descriptor was just opened and has no other owner.
            let socket = UdpSocket::from(unsafe { OwnedFd::from_raw_fd(fd) });
            socket.set_read_timeout(Some(RECEIVE_TIMEOUT))?;
            Ok(Self { socket })
        })
    }

    /// Returns the next frame, or `None` if the receive timeout expires.
    ///
    /// # Errors
    /// Fails on a socket error.
    pub fn next(&self) -> Result<Option<Vec<u8>>> {
        let mut frame = vec![0; 2048];
        match self.socket.recv(&mut frame) {
            Ok(len) => {
                frame.truncate(len);
                Ok(Some(frame))
            }
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}
