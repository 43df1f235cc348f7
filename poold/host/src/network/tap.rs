//! Tap devices, which the daemon opens and the VM process holds.
//!
//! Taps are not persistent, since they would leak if the VM process died while no daemon runs. The daemon also doesn't
//! take links down when a lease expires, since fencing must work without it; the VM process turns its tap's carrier off
//! itself.

use super::link_name::{base36, interface_name};
use crate::supervisor::{ProcessKey, Subject};
use std::{io, os::fd::OwnedFd};

/// Failure to create a tap.
#[derive(Debug, thiserror::Error)]
pub enum TapError {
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
    guest_io::tap::create(name).map_err(|source| TapError::Refused { name: name.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::link_name::NAME_BYTES;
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
