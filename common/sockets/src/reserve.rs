//! UDP sockets with buffers above `net.core.rmem_max` and `wmem_max`.
//!
//! Most distributions limit socket buffers to 208 KiB, which a 10 Gbit/s link fills in a third of a millisecond. Only a
//! privileged process may exceed the limit, so a VM process opens its sockets before it enters its sandbox.

use nix::sys::socket::{setsockopt, sockopt};
use socket2::{Domain, Socket, Type};
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Size of a socket's send buffer: a few milliseconds at 10 Gbit/s.
const SEND_BUFFER_BYTES: usize = 2 << 20;

/// Opens an unbound UDP socket. Its receive buffer has `receive_bytes`, or as much as this process is allowed.
///
/// # Errors
/// Fails if the socket can't be created.
pub fn udp_socket(domain: Domain, receive_bytes: usize) -> io::Result<Socket> {
    let socket = Socket::new(domain, Type::DGRAM, None)?;
    if setsockopt(&socket, sockopt::RcvBufForce, &receive_bytes).is_err() {
        socket.set_recv_buffer_size(receive_bytes)?;
    }
    if setsockopt(&socket, sockopt::SndBufForce, &SEND_BUFFER_BYTES).is_err() {
        socket.set_send_buffer_size(SEND_BUFFER_BYTES)?;
    }
    Ok(socket)
}

/// Unbound UDP sockets, opened while the process was privileged. An unused one costs a descriptor but no buffer memory.
#[derive(Debug)]
pub struct SocketReserve {
    count: usize,
    receive_bytes: usize,
    sockets: Mutex<Vec<(Domain, Socket)>>,
}

impl SocketReserve {
    /// Creates an empty reserve for `count` sockets of each address family.
    #[must_use]
    pub const fn new(count: usize, receive_bytes: usize) -> Self {
        Self { count, receive_bytes, sockets: Mutex::new(Vec::new()) }
    }

    /// Opens the sockets. Skips an address family that the kernel doesn't support.
    pub fn fill(&self) {
        let open = |domain| Some((domain, udp_socket(domain, self.receive_bytes).ok()?));
        *self.sockets() =
            [Domain::IPV4, Domain::IPV6].repeat(self.count).into_iter().filter_map(open).collect();
    }

    /// Returns a socket from the reserve, or a new one if none is left.
    ///
    /// # Errors
    /// Fails if a new socket can't be created.
    pub fn take(&self, domain: Domain) -> io::Result<Socket> {
        let mut sockets = self.sockets();
        match sockets.iter().position(|(of, _)| *of == domain) {
            Some(index) => Ok(sockets.swap_remove(index).1),
            None => udp_socket(domain, self.receive_bytes),
        }
    }

    fn sockets(&self) -> MutexGuard<'_, Vec<(Domain, Socket)>> {
        self.sockets.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_sockets_keep_their_buffers_after_privileges_are_dropped() {
        const BYTES: usize = 64 << 20;
        let reserve = SocketReserve::new(2, BYTES);
        reserve.fill();
        let is_root = nix::unistd::geteuid().is_root();
        let unprivileged = move || {
            // SAFETY: the arguments are integers. Unlike the C library's wrapper, the call affects only this thread.
            unsafe { libc::syscall(libc::SYS_setresuid, 65534, 65534, 65534) };
            [(); 3].map(|()| reserve.take(Domain::IPV4).unwrap().recv_buffer_size().unwrap() >= BYTES)
        };
        assert_eq!(std::thread::spawn(unprivileged).join().unwrap(), [is_root, is_root, false]);
    }
}
