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
    use crate::network::sandbox::{in_namespace, sh, wait_up};
    use guest_io::tap::{HEADER_BYTES, Received, Tap};
    use guest_net::{Ipv6Use, LinkState, NetConfig, NicFilter, guard::Verdict};
    use proto::{Epoch, VmId};
    use std::{net::UdpSocket, time::Duration};

    /// This kernel is the guest, on one tap. The test passes its frames through the guard to a tap on a snooping bridge.
    #[test]
    fn a_snooping_bridge_learns_the_groups_of_a_guest_that_has_moved() {
        in_namespace(|| {
            let [guest, port] = ["guest", "port"].map(|name| Tap::new(open(name).unwrap()).unwrap());
            [&guest, &port].iter().for_each(|tap| tap.set_link(LinkState::Up).unwrap());
            sh("ip link add lan up type bridge mcast_snooping 1; ip link set port master lan up
                echo 1 > /proc/sys/net/ipv4/conf/guest/igmpv3_unsolicited_report_interval
                echo 1 > /proc/sys/net/ipv6/conf/guest/mldv2_unsolicited_report_interval
                echo 0 > /proc/sys/net/ipv6/conf/guest/accept_dad
                ip link set guest address 0a:00:00:00:00:07 up
                ip address add 10.7.0.7/24 dev guest; ip address add fd00::abc:def/64 dev guest");
            wait_up(&["guest", "port"]);
            let member = UdpSocket::bind("0.0.0.0:0").unwrap();
            member.join_multicast_v4(&[239, 1, 2, 3].into(), &[10, 7, 0, 7].into()).unwrap();
            let config = NetConfig {
                mac: "0a:00:00:00:00:07".parse().unwrap(),
                addressing: None,
                ipv6: Ipv6Use::Lan,
                mtu: None,
                filter: NicFilter::default(),
            };
            // Passes on what the guest sends within half a second, if it is `connected`, and counts the learned groups.
            let groups = |is_connected: bool| {
                std::thread::sleep(Duration::from_millis(500));
                let mut packet = [0; 2048];
                while let Received::Frame(length) = guest.receive(&mut packet) {
                    if is_connected && config.judge(&packet[HEADER_BYTES..length]) == Verdict::Pass {
                        port.send(&packet[..length]).unwrap();
                    }
                }
                let learned = sh("bridge mdb show");
                ["239.1.2.3", "ff02::1:ffbc:def"]
                    .map(|group| learned.contains(&format!("port port grp {group} ")))
            };
            // The guest's own reports have gone to its former host.
            groups(false);
            assert_eq!(groups(true), [false; 2]);
            for query in guest_net::multicast::queries(&config) {
                guest.send(&[&[0; HEADER_BYTES], &query[..]].concat()).unwrap();
            }
            assert_eq!(groups(true), [true; 2]);
        });
    }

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
