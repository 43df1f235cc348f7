//! Receives the taps of hot-plugged NICs. Only the daemon may open taps; it passes them over a dedicated unix socket,
//! because gRPC can't carry file descriptors.
//!
//! ```text
//!  daemon ── MAC address (6 bytes) and descriptor ──▶ inbox ── acknowledgement (1 byte) ──▶ daemon ── SetDevices ──▶ taken out
//! ```

use guest_io::NICS_MAX;
use proto::MacAddress;
use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Time that the daemon has to send its tap after connecting.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);

/// Taps that have been received but not yet claimed, by MAC address.
#[derive(Clone, Default)]
pub struct TapInbox(Arc<Mutex<BTreeMap<MacAddress, OwnedFd>>>);

impl TapInbox {
    /// Starts a thread that receives taps on the socket at `path` for the life of the process.
    ///
    /// # Errors
    /// The socket or its thread can't be created.
    pub fn open(path: &Path) -> io::Result<Self> {
        let (inbox, listener) = (Self::default(), UnixListener::bind(path)?);
        let filled = inbox.clone();
        let work = move || {
            for stream in listener.incoming() {
                if let Err(error) = stream.and_then(|stream| filled.take_in(stream)) {
                    tracing::warn!(%error, "can't receive a tap from the daemon");
                }
            }
        };
        std::thread::Builder::new().name("taps".to_owned()).spawn(work)?;
        Ok(inbox)
    }

    fn taps(&self) -> MutexGuard<'_, BTreeMap<MacAddress, OwnedFd>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Removes and returns the tap for the NIC with this MAC address.
    pub fn take(&self, nic: MacAddress) -> Option<OwnedFd> {
        self.taps().remove(&nic)
    }

    fn take_in(&self, mut stream: UnixStream) -> io::Result<()> {
        stream.set_read_timeout(Some(SEND_TIMEOUT))?;
        let (nic, tap) = receive(&stream)?;
        let mut taps = self.taps();
        if taps.len() >= usize::from(NICS_MAX) && !taps.contains_key(&nic) {
            return Err(io::Error::other("received more taps than the maximum number of NICs"));
        }
        taps.insert(nic, tap);
        drop(taps);
        stream.write_all(&[1])
    }
}

fn receive(stream: &UnixStream) -> io::Result<(MacAddress, OwnedFd)> {
    let mut nic = [0; 6];
    let (length, mut descriptors) = qemu::fds::receive(stream, &mut nic)?;
    match descriptors.pop().filter(|_| length == nic.len()) {
        Some(tap) => Ok((MacAddress(nic), tap)),
        None => Err(io::Error::other("the message lacks a MAC address or a file descriptor")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::File;
    use std::io::Read as _;
    use std::os::fd::{AsFd as _, BorrowedFd};

    fn send(path: &Path, bytes: &[u8], descriptors: &[BorrowedFd<'_>]) -> io::Result<usize> {
        let mut stream = UnixStream::connect(path)?;
        qemu::fds::send(&stream, bytes, descriptors)?;
        stream.read(&mut [0])
    }

    #[test]
    fn a_tap_that_has_come_is_taken_once_and_nonsense_is_none() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("taps.sock");
        let inbox = TapInbox::open(&path).unwrap();
        let file = File::open("/dev/null").unwrap();
        let nic = MacAddress([2, 0, 0, 0, 0, 7]);
        assert_eq!(send(&path, &nic.0, &[]).unwrap(), 0);
        assert_eq!(send(&path, &[1, 2], &[file.as_fd()]).unwrap(), 0);
        assert!(inbox.take(nic).is_none());
        assert_eq!(send(&path, &nic.0, &[file.as_fd()]).unwrap(), 1);
        assert!(inbox.take(nic).is_some() && inbox.take(nic).is_none());
    }
}
