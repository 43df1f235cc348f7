//! Tap devices, which the daemon opens and the VM process holds.
//!
//! Taps are not persistent, since they would leak if the VM process died while no daemon runs. The daemon also doesn't
//! take links down when a lease expires, since fencing must work without it; the VM process turns its tap's carrier off
//! itself.

use super::link_name::{NAME_BYTES, base36, interface_name};
use crate::supervisor::{ProcessKey, Subject};
use nix::errno::Errno;
use std::{
    fs::File,
    io,
    os::fd::{AsRawFd as _, OwnedFd},
};

/// `_IOW('T', 202, int)` from linux/if_tun.h, and the flags for a tap whose frames have only a virtio header.
const TUNSETIFF: libc::c_ulong = 0x4004_54ca;
const IFF_TAP: u16 = 0x0002;
const IFF_NO_PI: u16 = 0x1000;
const IFF_VNET_HDR: u16 = 0x4000;

/// Size of `struct ifreq`, which begins with the interface name.
const REQUEST_BYTES: usize = 40;

/// Failure to create a tap.
#[derive(Debug, thiserror::Error)]
pub enum TapError {
    /// `/dev/net/tun` is missing or inaccessible.
    #[error("/dev/net/tun: {0}; load the module (`modprobe tun`)")]
    Device(io::Error),
    /// The kernel has refused to create the tap.
    #[error("tap {name} can't be created: {source}")]
    Refused { name: String, source: io::Error },
    /// The process serves a volume, not a VM, and so has no taps.
    #[error("{key} has no NICs, and no tap")]
    NoName { key: ProcessKey },
}

/// Returns the tap name for a NIC of a VM process. The name is deterministic, so that a later daemon finds the tap.
///
/// # Errors
/// Fails if the process does not run a VM.
pub fn name(key: ProcessKey, nic: usize) -> Result<String, TapError> {
    // Only VM processes have NICs; a volume process has none.
    let Subject::Vm(vm) = key.subject else { return Err(TapError::NoName { key }) };
    Ok(interface_name("pv", &format!("{}-{}-{nic}", base36(vm.0), base36(key.epoch.0))))
}

/// Creates a tap, which exists until its last file descriptor is closed.
///
/// # Errors
/// Fails if `/dev/net/tun` can't be opened or the kernel refuses the tap.
pub fn open(name: &str) -> Result<OwnedFd, TapError> {
    let tun = File::options().read(true).write(true).open("/dev/net/tun").map_err(TapError::Device)?;
    let mut request = [0_u8; REQUEST_BYTES];
    request[..name.len()].copy_from_slice(name.as_bytes());
    let flags = IFF_TAP | IFF_NO_PI | IFF_VNET_HDR;
    request[NAME_BYTES..NAME_BYTES + 2].copy_from_slice(&flags.to_ne_bytes());
    // SAFETY: the descriptor is open, and the buffer has the size of the kernel's `struct ifreq`.
    let made = unsafe { libc::ioctl(tun.as_raw_fd(), TUNSETIFF, request.as_mut_ptr()) };
    let refused = |errno: Errno| TapError::Refused { name: name.to_owned(), source: errno.into() };
    Errno::result(made).map_err(refused)?;
    Ok(tun.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::{Epoch, VmId};

    #[test]
    fn names_fit_and_differ() {
        let key = |vm, epoch| ProcessKey::vm(VmId(vm), Epoch(epoch));
        assert_eq!(name(key(35, 36), 1).unwrap(), "pvz-10-1");
        assert_ne!(name(key(1, 11), 0).unwrap(), name(key(11, 1), 0).unwrap());
        assert!(name(key(2_000_000_000, 1_000_000), 7).unwrap().len() < NAME_BYTES);
        // Tap names must stay within the interface name limit even with the very large VM ids and epochs of a recovered
        // pool.
        let recovered = |nic| name(key(1 << 50, 1 << 50), nic).unwrap();
        assert!(recovered(0).len() < NAME_BYTES && recovered(0) != recovered(1));
    }
}
