//! Advice for a volume whose next replica can't be placed.

use crate::state::{Host, PoolState, Volume};
use types::StoreId;

impl PoolState {
    /// Returns the cause and remedy when no store can take another replica of a volume, or a replacement for the
    /// replica on `replaces`. A host holds at most one replica of a volume, so more space helps only on a host that has
    /// none.
    #[must_use]
    pub fn replica_placement_advice(&self, volume: &Volume, replaces: Option<StoreId>) -> String {
        let mut present = self.staying_replicas(volume);
        present.retain(|store| Some(*store) != replaces);
        let is_candidate = |host: &&Host| {
            let has_replica = present.iter().any(|store| self.host_of_store(*store) == host.id);
            host.is_up() && !host.is_witness() && !has_replica && self.host_removal_policy(host.id).is_none()
        };
        let (in_service, drained): (Vec<&Host>, Vec<&Host>) =
            self.members().filter(is_candidate).partition(|host| host.keeps_replicas());
        match (in_service.first(), drained.first()) {
            (Some(Host { name, .. }), _) => {
                format!(
                    "no disk of host {name} can take a new replica: add a disk or free space there, or add a host"
                )
            }
            (None, Some(Host { name, .. })) => {
                format!(
                    "host {name} takes no replicas during maintenance: run `poolctl host restore {name}`, or add a host"
                )
            }
            (None, None) => "every host that is up already has a replica: add a host".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{command::HostCommand, explain::explain_volume, fixture::Pool, state::StoreSpace};
    use types::ByteCount;

    #[test]
    fn space_is_advised_only_where_it_helps() {
        let mut pool = Pool::new(3);
        let (id, lost) = (pool.volume("data"), pool.hosts()[0]);
        pool.accept(HostCommand::HostLost { host: lost }.into());
        let advice = |pool: &Pool| {
            explain_volume(&pool.state, pool.state.volume(id).unwrap(), &[].into()).remedies.join("; ")
        };
        assert!(advice(&pool).contains("add a host") && !advice(&pool).contains("disk"), "{}", advice(&pool));
        let host = pool.join(4);
        pool.serve(host, 1);
        let full = StoreSpace { used: ByteCount(99), capacity: ByteCount(100) };
        pool.state.hosts.get_mut(&host).unwrap().store = Some(full);
        assert!(advice(&pool).contains("no disk of host h4"), "{}", advice(&pool));
        pool.accept(HostCommand::DrainHost { host }.into());
        assert!(advice(&pool).contains("poolctl host restore h4"), "{}", advice(&pool));
    }
}
