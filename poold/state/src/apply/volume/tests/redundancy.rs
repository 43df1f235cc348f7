//! Tests of the wanted replica count during drains and outages, and after hosts are added.

use super::replicas::settle;
use crate::{
    Command, Outcome,
    apply::tests::volume,
    command::{HostCommand, SetVolume, VmCommand, VolumeCommand},
    fixture::{GIB, Pool},
    redundancy,
    state::HaPolicy,
};
use types::{ByteCount, VolumeId};

fn create(name: &str, replicas: u32) -> Command {
    VolumeCommand::CreateVolume { name: name.into(), size: ByteCount(GIB), replicas: Some(replicas) }.into()
}

fn set_replicas(volume: VolumeId, replicas: u32) -> Command {
    let (name, replicas) = (None, Some(replicas));
    VolumeCommand::SetVolume(SetVolume { volume, name, replicas, operations_per_s: None, bytes_per_s: None })
        .into()
}

/// Returns a volume's number of in-sync replicas and its wanted replica count.
fn counts(pool: &Pool, id: VolumeId) -> (usize, u32) {
    (volume(pool, id).isr.len(), volume(pool, id).replicas_wanted)
}

fn add_host(pool: &mut Pool, number: usize) {
    let host = pool.join(number);
    pool.serve(host, 0);
}

#[test]
fn volumes_created_during_a_drain_are_degraded_and_repaired_afterwards() {
    let mut pool = Pool::new(3);
    let host = pool.hosts()[2];
    let Outcome::Volume(raised) = pool.accept(create("raised", 1)) else { panic!("a volume") };
    pool.accept(HostCommand::DrainHost { host }.into());
    settle(&mut pool);
    let default = pool.volume("default");
    let Outcome::Volume(explicit) = pool.accept(create("explicit", 3)) else { panic!("a volume") };
    pool.accept(set_replicas(raised, 3));
    settle(&mut pool);
    assert_eq!([default, explicit, raised].map(|id| counts(&pool, id)), [(2, 3); 3]);
    assert_eq!(pool.reject(create("many", 4)), "NOT_ENOUGH_HOSTS");
    assert_eq!(pool.reject(set_replicas(raised, 4)), "NOT_ENOUGH_HOSTS");
    let shortage = redundancy::shortage(&pool.state).expect("a host is drained");
    assert!(shortage.contains("2 of 3 replicas while host h3 is unavailable"), "{shortage}");

    pool.accept(HostCommand::RestoreHost { host }.into());
    settle(&mut pool);
    assert_eq!([default, explicit, raised].map(|id| counts(&pool, id)), [(3, 3); 3]);
    assert_eq!((redundancy::shortage(&pool.state), redundancy::warning(&pool.state)), (None, None));
}

#[test]
fn memory_that_is_saved_during_an_outage_wants_a_replica_on_the_lost_host() {
    let mut pool = Pool::new(3);
    let hosts = pool.hosts();
    let vm = pool.running_vm("web", hosts[0], HaPolicy::Restart);
    pool.accept(HostCommand::HostLost { host: hosts[2] }.into());
    pool.accept(VmCommand::SuspendVm { vm }.into());
    let memory = pool.vm(vm).memory_volume().expect("it is being saved");
    assert_eq!(counts(&pool, memory), (2, 3));
    assert!(pool.state.holds_memory(volume(&pool, memory)) && !pool.state.holds_memory(pool.disk(vm)));
}

#[test]
fn a_pool_that_has_grown_warns_until_one_command_raises_its_volumes() {
    let mut pool = Pool::new(1);
    let data = pool.volume("data");
    let Outcome::Volume(scratch) = pool.accept(create("scratch", 1)) else { panic!("a volume") };
    assert_eq!(redundancy::warning(&pool.state), None);
    for hosts in [2, 3] {
        add_host(&mut pool, hosts as usize);
        let warning = redundancy::warning(&pool.state).expect("the pool has grown");
        assert!(warning.starts_with("volume data has") && warning.contains("raise-replicas"), "{warning}");
        pool.accept(VolumeCommand::RaiseReplicas.into());
        settle(&mut pool);
        assert_eq!((counts(&pool, data), counts(&pool, scratch)), ((hosts as usize, hosts), (1, 1)));
        assert_eq!(redundancy::warning(&pool.state), None);
    }
}

#[test]
fn an_operator_who_confirms_a_low_number_is_not_warned_again() {
    let mut pool = Pool::new(1);
    let data = pool.volume("data");
    add_host(&mut pool, 2);
    pool.accept(set_replicas(data, 1));
    assert_eq!(redundancy::warning(&pool.state), None);
}
