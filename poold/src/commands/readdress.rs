//! `poold readdress`: changes the addresses of all hosts at the same time.
//!
//! The same command line works on every host: it writes the host's own address into its configuration, and records the
//! others' addresses for its next start.

use super::serve::lock;
use super::{Failure, chain, quoted};
use pool_state::PoolState;
use pool_state::state::Host;
use poold_core::address_changes::{self, MovedHost};
use poold_core::config::HostConfig;
use poold_core::config::values::listen_address;
use poold_core::consensus::recover::{HostStores, held_state};
use proto::HostId;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

/// Arguments of `poold readdress`.
#[derive(Debug, clap::Args)]
pub struct ReaddressArgs {
    /// New address of each host that moves, such as h1=198.51.100.1. Without a port, the host keeps its port.
    #[arg(required = true, value_name = "HOST=IP[:PORT]")]
    pub hosts: Vec<String>,
    /// Data directory of this host.
    #[arg(long, value_parser = crate::args::absolute, default_value = "/var/lib/poold")]
    pub data: PathBuf,
}

/// Runs `poold readdress`.
pub async fn run(args: ReaddressArgs) -> Result<(), Failure> {
    let data = args.data.as_path();
    let config = HostConfig::load(data)
        .map_err(|error| Failure::of_config(&error))?
        .ok_or_else(|| Failure::blocked(format!("{} belongs to no pool", data.display())))?;
    let _lock = lock(data)?;
    let (pool_id, host, feature_level) = (config.pool_id.as_str(), config.host(), config.feature_level());
    let place = HostStores { data_dir: data, pool_id, host, feature_level };
    let state = held_state(place).await.map_err(|error| Failure::failed(chain(&error)))?;
    let moved: Vec<MovedHost> = args.hosts.iter().map(|word| read(&state, word)).collect::<Result<_, _>>()?;
    let hosts: Vec<(HostId, &str, &str)> =
        state.members().map(|host| (host.id, host.name.as_str(), host.address.as_str())).collect();
    if let Some(problem) = conflict(&hosts, &moved) {
        return Err(Failure::usage(format!("{problem}; nothing was changed")));
    }
    let others: Vec<MovedHost> = moved.iter().filter(|it| it.host != host).cloned().collect();
    address_changes::save(data, &others)
        .map_err(|error| Failure::failed(format!("{}: {error}", data.display())))?;
    if let Some(own) = moved.iter().find(|it| it.host == host) {
        HostConfig::set_listen(data, own.to).map_err(|error| Failure::failed(chain(&error)))?;
        eprintln!("This host, {}, will listen on {} after its next start.", config.host_name, own.to);
    }
    for other in &others {
        eprintln!("Host {} will be contacted at {}.", state.host_name(other.host), other.to);
    }
    for host in state.members().filter(|host| moved.iter().all(|it| it.host != host.id)) {
        eprintln!("Host {} stays at {}.", host.name, host.address);
    }
    eprintln!(
        "Run the same command on every other host. Then, on each of them:\n  poold serve --data {}",
        quoted(data)
    );
    Ok(())
}

/// Returns an error message if a host is given two new addresses or two hosts would share one, which indicates a typo.
/// `hosts` lists each host's id, name and current address.
fn conflict(hosts: &[(HostId, &str, &str)], moved: &[MovedHost]) -> Option<String> {
    let mut taken: BTreeMap<String, &str> = BTreeMap::new();
    for (id, name, address) in hosts {
        let mut own = moved.iter().filter(|it| it.host == *id).map(|it| it.to.to_string());
        let new = own.next().unwrap_or_else(|| (*address).to_owned());
        if own.next().is_some() {
            return Some(format!("host {name} is given twice"));
        }
        if let Some(other) = taken.get(&new) {
            return Some(format!("hosts {other} and {name} can't both be at {new}"));
        }
        taken.insert(new, name);
    }
    None
}

fn read(state: &PoolState, word: &str) -> Result<MovedHost, Failure> {
    let usage = |problem: String| Failure::usage(format!("`{word}`: {problem}"));
    let (name, address) =
        word.split_once('=').ok_or_else(|| usage("write HOST=IP, such as h1=198.51.100.1".to_owned()))?;
    let host = state.resolve_host(name).ok().filter(|host| host.is_member()).ok_or_else(|| {
        let names: Vec<&str> = state.members().map(|host| host.name.as_str()).collect();
        Failure::blocked(format!("`{word}`: the pool has no host {name}; its hosts are {}", names.join(", ")))
    })?;
    let to = new_address(host, address).map_err(usage)?;
    if to.ip().is_unspecified() || to.port() == 0 {
        return Err(usage("no other host could reach that address".to_owned()));
    }
    Ok(MovedHost { host: host.id, from: host.address.clone(), to })
}

fn new_address(host: &Host, text: &str) -> Result<SocketAddr, String> {
    let old = host.address.parse::<SocketAddr>();
    match (text.trim_matches(['[', ']']).parse::<IpAddr>(), old) {
        (Ok(ip), Ok(old)) => Ok(SocketAddr::new(ip, old.port())),
        _ => listen_address(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_hosts_get_one_address_and_none_gets_two() {
        let hosts = [(HostId(1), "h1", "10.0.0.1:7443"), (HostId(2), "h2", "10.0.0.2:7443")];
        let moved = |id, to: &str| MovedHost {
            host: HostId(id),
            from: "10.0.0.9:7443".to_owned(),
            to: to.parse().unwrap(),
        };
        let told = |moved: &[MovedHost]| conflict(&hosts, moved).unwrap_or_default();
        assert_eq!(told(&[moved(1, "10.1.0.1:7443"), moved(2, "10.1.0.2:7443")]), "");
        let both = told(&[moved(1, "10.1.0.1:7443"), moved(2, "10.1.0.1:7443")]);
        assert_eq!(both, "hosts h1 and h2 can't both be at 10.1.0.1:7443");
        assert!(told(&[moved(2, "10.0.0.1:7443")]).contains("h1 and h2"), "one that stays has it");
        assert!(told(&[moved(1, "10.1.0.1:7443"), moved(1, "10.1.0.2:7443")]).contains("h1 is given twice"));
    }
}
