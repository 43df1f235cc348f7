//! Local preflight checks of a host before it joins or creates a pool.

use poold_core::addresses::reachable_remedy;
use poold_core::config::values::check_vm_memory;
use poold_core::hardware::local_facts;
use poold_host::replica::STORE_FREE_BYTES_MIN;
use poold_host::supervisor::ability;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::path::Path;

/// Minimum free space of a witness, for the Raft log and snapshots of the state.
const WITNESS_FREE_BYTES_MIN: u64 = 256 << 20;

/// The role of a new host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// A regular host, which runs VMs and stores replicas.
    RunsVms,
    /// A witness, which only votes.
    Votes,
}

/// Validates a pool or host name. Returns the problem with its remedy, or `None` if the name is valid.
#[must_use]
pub fn name_problem(what: &str, name: &str) -> Option<String> {
    if proto::limits::is_valid_name(name) {
        return None;
    }
    // Detect names that are invalid only because they look like an ID: those become valid with a letter in front.
    let is_id_form = proto::limits::is_valid_name(&format!("x{name}"));
    Some(if is_id_form && name.bytes().next().is_some_and(|first| first.is_ascii_alphanumeric()) {
        let example = name.replace('-', "");
        format!(
            "`{name}` looks like an id, so it can't be a {what}: choose another name, such as `{example}`"
        )
    } else {
        format!(
            "`{name}` is not a valid {what}: write 1 to 63 letters of a-z, digits, dots, dashes and underscores, with a \
             letter or digit at both ends"
        )
    })
}

/// Returns every problem that would keep this host from serving, one sentence each. Changes nothing, and the data
/// directory need not exist yet.
#[must_use]
pub fn local_problems(
    data_dir: &Path,
    listen: SocketAddr,
    vm_memory_bytes: u64,
    purpose: Purpose,
) -> Vec<String> {
    let mut problems = Vec::new();
    let free_min = match purpose {
        Purpose::RunsVms => STORE_FREE_BYTES_MIN,
        Purpose::Votes => WITNESS_FREE_BYTES_MIN,
    };
    problems.extend(ability::kvm().err().filter(|_| purpose == Purpose::RunsVms));
    let memory = check_vm_memory(vm_memory_bytes, local_facts().memory_total_bytes);
    problems.extend(memory.err().map(|problem| format!("--vm-memory: {problem}")));
    let is_of_many = match listen.ip() {
        IpAddr::V4(address) => address.is_multicast() || address.is_broadcast(),
        IpAddr::V6(address) => address.is_multicast(),
    };
    if listen.ip().is_unspecified() || is_of_many || listen.port() == 0 {
        let remedy = reachable_remedy();
        problems.push(format!(
            "{listen} is no address that other hosts can reach; {remedy}: write --listen IP:PORT"
        ));
    } else {
        let tcp = TcpListener::bind(listen).err().map(|error| ("TCP", error));
        let udp = UdpSocket::bind(listen).err().map(|error| ("UDP", error));
        for (protocol, error) in tcp.into_iter().chain(udp) {
            let remedy = match error.kind() {
                ErrorKind::AddrNotAvailable => format!("{}, for --listen", reachable_remedy()),
                _ => "choose another --listen address".to_owned(),
            };
            problems.push(format!("{protocol} {listen} can't be bound ({error}): {remedy}"));
        }
    }
    let there = data_dir.ancestors().find(|folder| folder.exists()).unwrap_or(data_dir);
    if !there.is_dir() {
        problems.push(format!("{} is not a directory: choose another --data", there.display()));
    }
    match nix::sys::statvfs::statvfs(there) {
        Ok(stat) => {
            let free = stat.blocks_available().saturating_mul(stat.fragment_size());
            if free < free_min {
                let (free_mib, need_mib) = (free >> 20, free_min >> 20);
                problems.push(format!(
                    "{} has {free_mib} MiB free, {need_mib} MiB are needed",
                    data_dir.display()
                ));
            }
        }
        Err(error) => problems.push(format!("{} can't be examined: {error}", data_dir.display())),
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_refused_for_what_is_wrong_with_it() {
        assert_eq!(name_problem("host name", "h1"), None);
        for (name, word) in [
            ("host-1", "such as `host1`"),
            ("vm-7", "looks like an id"),
            ("h 1", "1 to 63"),
            ("-h", "1 to 63"),
            ("Größe", "1 to 63"),
        ] {
            let problem = name_problem("host name", name).unwrap();
            assert!(problem.contains(word), "{name}: {problem}");
        }
    }

    #[test]
    fn what_the_daemon_would_refuse_is_a_problem_before_anything_is_there() {
        let root = tempfile::tempdir().unwrap();
        let data = root.path().join("not/yet");
        let told = |listen: &str, memory| {
            local_problems(&data, listen.parse().unwrap(), memory, Purpose::RunsVms).join("\n")
        };
        assert!(told("127.0.0.1:0", 1 << 30).contains("write --listen IP:PORT"));
        for of_many in ["224.0.0.1:7443", "255.255.255.255:7443", "[ff02::1]:7443"] {
            assert!(told(of_many, 1 << 30).contains("no address that other hosts can reach"), "{of_many}");
        }
        assert!(told("127.0.0.1:0", 0).contains("--vm-memory: 0 is 0 bytes"));
        assert!(told("127.0.0.1:0", 1 << 60).contains("of this machine"));
        assert!(!root.path().join("not").exists());
        std::fs::write(root.path().join("not"), "a file").unwrap();
        assert!(told("127.0.0.1:0", 1 << 30).contains("is not a directory"));
    }
}
