//! New addresses of other hosts, which an operator recorded while this host was stopped.
//!
//! If all hosts move to another subnet at once, each knows only the others' old addresses and can't find them. A
//! recorded change applies until the pool state no longer has that host's old address.

use crate::{consensus::Consensus, context::NodeContext, identity::write_private};
use pool_state::PoolState;
use proto::HostId;
use std::{fmt::Write as _, fs, io, net::SocketAddr, path::Path};

/// File in the data directory, with one line per host: its ID, old address and new address.
const FILE: &str = "moved";

/// A host whose address has changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MovedHost {
    pub host: HostId,
    /// The host's old address, as still recorded in the pool state.
    pub from: String,
    /// The host's new address.
    pub to: SocketAddr,
}

impl MovedHost {
    fn parse(line: &str) -> Option<Self> {
        let mut words = line.split(' ');
        let host = HostId(words.next()?.parse().ok()?);
        let (from, to) = (words.next()?.to_owned(), words.next()?.parse().ok()?);
        Some(Self { host, from, to })
    }

    fn still_applies(&self, state: &PoolState) -> bool {
        state.hosts.get(&self.host).is_some_and(|host| host.is_member() && host.address == self.from)
    }
}

/// Saves the address changes in the data directory.
///
/// # Errors
/// The file can't be written.
pub fn save(data_dir: &Path, hosts: &[MovedHost]) -> io::Result<()> {
    let mut text = String::new();
    for MovedHost { host, from, to } in hosts {
        // Ignore the result, since writing to a `String` can't fail.
        let _ = writeln!(text, "{} {from} {to}", host.0);
    }
    write_private(&data_dir.join(FILE), text.as_bytes())
}

/// Loads the saved address changes, ignoring a missing file and malformed lines.
#[must_use]
pub fn load(data_dir: &Path) -> Vec<MovedHost> {
    let text = fs::read_to_string(data_dir.join(FILE)).unwrap_or_default();
    text.lines().filter_map(MovedHost::parse).collect()
}

/// Updates the host addresses in `others` according to the address changes recorded in `noted`.
pub fn redirect(noted: &[MovedHost], others: &mut [(HostId, String)]) {
    for (host, address) in others {
        if let Some(moved) = noted.iter().find(|moved| moved.host == *host && moved.from == *address) {
            *address = moved.to.to_string();
        }
    }
}

/// Points this host's gRPC clients at the other hosts' new addresses, as saved in the data directory.
pub fn follow(data_dir: &Path, consensus: &Consensus) {
    let state = consensus.local();
    for moved in load(data_dir).into_iter().filter(|moved| moved.still_applies(&state)) {
        tracing::info!(host = %moved.host, from = moved.from, to = %moved.to, "using the host's new address");
        consensus.clients().note_address(moved.host, moved.to);
    }
}

/// Removes the file of host address changes once the pool state has all the new addresses.
pub async fn forget(context: NodeContext) {
    let noted = load(&context.data_dir);
    if noted.is_empty() || !context.caught_up().await {
        return;
    }
    let mut states = context.consensus.watch();
    let known = states.wait_for(|state| !noted.iter().any(|moved| moved.still_applies(state)));
    tokio::select! {
        known = known => if known.is_err() { return },
        () = context.shutdown.cancelled() => return,
    }
    // Ignore a failure to remove the file: its address changes no longer apply, so it is harmless.
    let _ = fs::remove_file(context.data_dir.join(FILE));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_looked_for_at_its_new_address_until_it_has_another_one() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(load(dir.path()), []);
        let moved = |id, from: &str, to: &str| MovedHost {
            host: HostId(id),
            from: from.to_owned(),
            to: to.parse().unwrap(),
        };
        let hosts =
            [moved(2, "10.0.0.2:7443", "10.1.0.2:7443"), moved(3, "[fd00::3]:7443", "[fd01::3]:7443")];
        save(dir.path(), &hosts).unwrap();
        assert_eq!(load(dir.path()), hosts);
        let mut others =
            vec![(HostId(2), "10.0.0.2:7443".to_owned()), (HostId(3), "[fd02::3]:7443".to_owned())];
        redirect(&hosts, &mut others);
        assert_eq!(others[0].1, "10.1.0.2:7443");
        assert_eq!(others[1].1, "[fd02::3]:7443", "it has moved once more since");
    }
}
