//! Discovers the host's name servers.

use std::{net::IpAddr, path::Path};

/// Files that list name servers: `/etc/resolv.conf`, then the upstream lists of local stub resolvers (systemd-resolved,
/// NetworkManager with any DNS plugin, and Debian's dnsmasq with resolvconf).
const FILES: [&str; 4] = [
    "etc/resolv.conf",
    "run/systemd/resolve/resolv.conf",
    "run/NetworkManager/no-stub-resolv.conf",
    "run/dnsmasq/resolv.conf",
];

/// Returns this host's name servers that other machines can use, i.e. without local stubs.
pub fn name_servers() -> Vec<IpAddr> {
    below(Path::new("/"))
}

fn below(root: &Path) -> Vec<IpAddr> {
    let mut servers = Vec::new();
    for file in FILES {
        let text = std::fs::read_to_string(root.join(file)).unwrap_or_default();
        let lines = text.lines().filter_map(|line| line.trim().strip_prefix("nameserver"));
        for server in lines.filter_map(|rest| rest.split_whitespace().next()?.parse::<IpAddr>().ok()) {
            if !server.is_loopback() && !server.is_unspecified() && !servers.contains(&server) {
                servers.push(server);
            }
        }
        // Stop at the first file that lists an IPv4 name server, since NAT guests have only IPv4.
        if servers.iter().any(IpAddr::is_ipv4) {
            break;
        }
    }
    servers
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(files: &[(&str, &str)]) -> Vec<String> {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in files {
            let path = root.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        below(root.path()).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn name_servers_of_this_host_alone_are_passed_over() {
        let text = "search example.org\nnameserver 127.0.0.53\n nameserver 192.0.2.53 # LAN\nnameserver fe80::1%eth0\n";
        assert_eq!(found(&[(FILES[0], text), (FILES[1], "nameserver 192.0.2.54")]), ["192.0.2.53"]);
    }

    #[test]
    fn the_servers_behind_a_local_stub_are_found() {
        let stub = (FILES[0], "nameserver 127.0.0.1\nnameserver 2001:db8::53\n");
        for file in &FILES[1..] {
            let upstream = (*file, "nameserver 2001:db8::53\nnameserver 192.0.2.53\n");
            assert_eq!(found(&[stub, upstream]), ["2001:db8::53", "192.0.2.53"], "{file}");
        }
    }
}
