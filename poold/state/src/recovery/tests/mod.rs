//! Tests of disaster recovery after a permanent loss of quorum.

mod operations;

use super::{JUMP, Losses, Recovery, RecoveryError, is_another_log, recover};
use crate::{
    Command, Outcome, PoolState, Seed,
    command::{HostFacts, IsrChange, UserCommand, VmCommand, VolumeCommand},
    features::NEWEST,
    fixture::{Pool, hosts_of, incarnation},
    invariants,
    limits::EPOCH_HISTORY_MAX,
    state::{EpochStart, HaPolicy, Position, Role},
    stored::{Claims, StoreContents},
};
use std::collections::BTreeSet;
use types::{ByteCount, Epoch, HostId, Incarnation, Sequence, SnapshotId, VolumeId};

/// Returns the parameters for recovering a pool on the `survivors` hosts, with no newer pool state to consult.
pub(crate) fn of(survivors: &[HostId]) -> Recovery<'_> {
    Recovery { survivors, now_ms: 1_000_000, seed: Seed([5; 32]), newest: None, newcomer: None, stores: &[] }
}

fn recovered(pool: &Pool, survivors: &[HostId]) -> Result<(PoolState, Losses), RecoveryError> {
    recover(&pool.state, &of(survivors))
}

#[test]
fn the_survivors_are_the_pool_and_everything_else_is_behind_them() {
    let mut pool = Pool::new(5);
    let hosts = pool.hosts();
    let here = pool.running_vm("here", hosts[0], HaPolicy::Restart);
    let there = pool.running_vm("there", hosts[3], HaPolicy::Restart);
    pool.start_migration(here, Some(hosts[4]));
    let secret = pool.disk(here).secret.clone();
    let (state, losses) = recovered(&pool, &hosts[..2]).unwrap();
    assert_eq!(state.members().map(|host| host.id).collect::<Vec<_>>(), hosts[..2]);
    assert!(state.revision > pool.state.revision + JUMP);
    assert_eq!(losses.stopped_vms, ["there"]);
    assert_eq!(state.running_migrations().count(), 0);
    assert_eq!(state.tasks.values().filter(|task| task.is_running()).count(), 0);
    let (old, new) = (pool.disk(here), state.volume(pool.disk(here).id).unwrap());
    assert!(new.epoch.0 >= old.epoch.0 + JUMP && new.secret != secret && new.secret.is_some());
    assert_eq!(state.vm(here).unwrap().placement, Some(hosts[0]));
    assert_eq!(state.vm(there).unwrap().placement, None);
    assert_eq!(invariants::check_step(&pool.state, &state), Ok(()));
}

#[test]
fn a_recovery_from_a_backup_revives_no_key_that_was_revoked_after_it() {
    let mut pool = Pool::new(3);
    for name in ["ann", "bob"] {
        let (name, scope) = (name.to_owned(), Default::default());
        pool.accept(Command::User(UserCommand::CreateUser {
            name,
            role: Role::Admin,
            key_hash: [1; 32],
            scope,
        }));
    }
    let backup = pool.state.clone();
    pool.accept(Command::User(UserCommand::DeleteUser { name: "ann".into() }));
    pool.accept(Command::User(UserCommand::RotateUser {
        name: "bob".into(),
        key_hash: [2; 32],
        keeps_access: false,
    }));
    let (state, _) = recover(&backup, &Recovery { newest: Some(&pool.state), ..of(&pool.hosts()) }).unwrap();
    let roles = [("ann", 1), ("bob", 1), ("bob", 2)].map(|(name, key)| state.role_of(name, &[key; 32]));
    assert_eq!(roles, [None, None, Some(Role::Admin)]);
}

#[test]
fn a_pool_is_recovered_whose_volume_has_had_more_owners_than_are_remembered() {
    let mut pool = Pool::new(3);
    let (hosts, id) = (pool.hosts(), pool.volume("data"));
    let owners = EPOCH_HISTORY_MAX as u64 + 1;
    pool.state.revision += owners;
    let volume = pool.state.volumes.get_mut(&id).unwrap();
    (1..=owners).for_each(|owner| volume.begin_epoch(Epoch(owner), Some(Sequence(owner))));
    let known = volume.epoch_history.clone();
    for newest in [None, Some(&pool.state)] {
        let (state, _) = recover(&pool.state, &Recovery { newest, ..of(&hosts) }).unwrap();
        let volume = state.volume(id).unwrap();
        let present = EpochStart { epoch: volume.epoch, start_seq: None };
        assert_eq!(volume.epoch_history, [&known[1..], &[present]].concat());
    }
}

#[test]
fn a_survivor_that_was_not_in_sync_is_better_than_nothing_and_is_named() {
    let mut pool = Pool::new(3);
    let hosts = pool.hosts();
    let vm = pool.stopped_vm("web", HaPolicy::Restart);
    let volume = pool.disk(vm).clone();
    pool.accept(Command::Volume(VolumeCommand::RemoveFromIsr(IsrChange {
        volume: volume.id,
        epoch: volume.epoch,
        isr_version: volume.isr_version,
        store: hosts[0].into(),
        incarnation: incarnation(hosts[0], 0),
    })));
    let (state, losses) = recovered(&pool, &hosts[..1]).unwrap();
    assert_eq!(losses.stale_volumes, ["web-disk"]);
    assert_eq!(state.volume(volume.id).unwrap().isr.len(), 1);
    let (_, losses) = recovered(&pool, &hosts[1..2]).unwrap();
    assert_eq!(losses.stale_volumes, [""; 0]);
}

#[test]
fn a_copy_that_may_never_have_been_filled_does_not_take_the_place_of_one_whose_disk_is_out() {
    let mut pool = Pool::new(2);
    let (hosts, volume) = (pool.hosts(), pool.volume("data"));
    let data = pool.state.volume(volume).unwrap().clone();
    pool.accept(Command::Volume(VolumeCommand::RemoveFromIsr(IsrChange {
        volume,
        epoch: data.epoch,
        isr_version: data.isr_version,
        store: hosts[1].into(),
        incarnation: incarnation(hosts[1], 0),
    })));
    let right = pool.state.volume(volume).unwrap().isr.clone();
    pool.state.hosts.get_mut(&hosts[0]).unwrap().incarnation = Some(Incarnation("boot-9:empty".to_owned()));
    let (state, losses) = recovered(&pool, &hosts).unwrap();
    assert_eq!((losses.stale_volumes, losses.unavailable_volumes.len()), (Vec::new(), 1));
    assert_eq!(state.volume(volume).unwrap().isr, right);
    // If the only in-sync replica's host doesn't survive, the volume is recovered from a stale replica.
    let (_, losses) = recovered(&pool, &hosts[1..]).unwrap();
    assert_eq!(losses.stale_volumes, ["data"]);
}

#[test]
fn a_survivor_that_has_every_flushed_write_does_not_share_the_set_with_one_that_was_out_of_it() {
    let mut pool = Pool::new(3);
    let hosts = pool.hosts();
    let volume = pool.volume("data");
    let data = pool.state.volume(volume).unwrap().clone();
    pool.accept(Command::Volume(VolumeCommand::RemoveFromIsr(IsrChange {
        volume,
        epoch: data.epoch,
        isr_version: data.isr_version,
        store: hosts[1].into(),
        incarnation: incarnation(hosts[1], 0),
    })));
    // Simulate a power loss and reboot of the first two hosts.
    pool.serve(hosts[0], 1);
    pool.serve(hosts[1], 1);
    let (state, losses) = recovered(&pool, &hosts[..2]).unwrap();
    let members: Vec<HostId> =
        state.volume(volume).unwrap().isr.iter().map(|member| HostId(member.store.0)).collect();
    assert_eq!(members, hosts[..1], "if the one that has all comes late, the other one's state counts");
    assert_eq!(losses.stale_volumes, [""; 0]);
}

#[test]
fn a_store_keeps_what_a_second_recovery_does_not_know_however_soon_it_follows_the_first() {
    let pool = Pool::new(3);
    let hosts = pool.hosts();
    let at = |seconds: u64| {
        let recovery = Recovery { now_ms: 1_798_000_000_000 + seconds * 1000, ..of(&hosts) };
        recover(&pool.state, &recovery).unwrap().0
    };
    let (first, second, store) = (at(0), at(60), hosts[1].into());
    let (claims, _) = Claims::default().settle(&first, store, &[]);
    let between = VolumeId(first.revision + 1);
    let (claims, freed) = claims.settle(&second, store, &[between]);
    assert_eq!((freed, &claims.volumes), (Vec::new(), &BTreeSet::from([between])));
    let deleted = VolumeId(second.revision + 1);
    assert_eq!(claims.settle(&second, store, &[between, deleted]).1, [deleted]);
}

#[test]
fn a_recovery_is_past_all_that_an_earlier_one_from_the_same_backup_gave_out_whoever_leads_it() {
    let mut pool = Pool::new(3);
    let volume = pool.volume("data");
    let hosts = pool.hosts();
    let mut newest = (0, Epoch(0));
    // Recover the pool several times from the same backup, each time with no knowledge of the earlier recoveries.
    // Assume that each recovered pool appends Raft entries at the highest plausible rate until the next recovery.
    for (leader, at_s) in [(0, 0_u64), (1, 1), (2, 60), (0, 90_000)] {
        let now_ms = 1_798_000_000_000 + at_s * 1000;
        let survivors = &hosts[leader..=leader];
        let recovery = Recovery { now_ms, seed: Seed([leader as u8; 32]), ..of(survivors) };
        let (state, _) = recover(&pool.state, &recovery).unwrap();
        let epoch = state.volume(volume).unwrap().epoch;
        assert!(
            state.revision > newest.0 && epoch > newest.1,
            "{at_s} s: {} after {newest:?}",
            state.revision
        );
        assert!(is_another_log(pool.state.revision, state.revision));
        assert!(state.revision < 1 << 53, "not exact in JSON");
        let entries = if at_s == 0 { 50_000 } else { 1_000_000 };
        newest = (state.revision + entries, Epoch(epoch.0 + entries));
    }
}

#[test]
fn two_recoveries_at_the_same_moment_begin_at_two_places() {
    let pool = Pool::new(1);
    let hosts = pool.hosts();
    let revisions = [1, 2, 3].map(|seed| {
        let recovery = Recovery { seed: Seed([seed; 32]), ..of(&hosts) };
        recover(&pool.state, &recovery).unwrap().0.revision
    });
    assert!(revisions[0] != revisions[1] && revisions[1] != revisions[2] && revisions[0] != revisions[2]);
}

#[test]
fn a_second_recovery_from_a_backup_is_past_every_epoch_that_stores_have_promised_since() {
    let mut pool = Pool::new(1);
    let volume = pool.volume("data");
    let (survivors, backup) = (&pool.hosts()[..], pool.state.clone());
    let mut newest = backup.clone();
    for seed in 0..16 {
        let recovery = Recovery { seed: Seed([seed; 32]), newest: Some(&newest), ..of(survivors) };
        let (state, _) = recover(&backup, &recovery).unwrap();
        assert!(state.revision >= newest.revision + JUMP, "recovery {seed}");
        assert!(
            state.volume(volume).unwrap().epoch > newest.volume(volume).unwrap().epoch,
            "recovery {seed}"
        );
        newest = state;
    }
}

#[test]
fn a_recovered_pool_counts_on_no_store_and_chooses_none_before_its_host_has_told_what_it_holds() {
    let mut pool = Pool::new(4);
    let hosts = pool.hosts();
    let volume = pool.volume("data");
    let replicas = pool.state.volume(volume).unwrap().replicas.clone();
    assert_eq!(hosts_of(&replicas), hosts[..3]);
    // Recover without the third host. The fourth must not get a replacement replica yet, since it may hold newer data
    // that it has not reported.
    let survivors = [hosts[0], hosts[1], hosts[3]];
    let (state, _) = recovered(&pool, &survivors).unwrap();
    assert_eq!(hosts_of(&state.volume(volume).unwrap().replicas), hosts[..2]);
    assert!(survivors.iter().all(|host| !state.store((*host).into()).unwrap().takes_replicas()));
    let why = state.why_unavailable(state.volume(volume).unwrap()).unwrap();
    assert!(why.contains("host h1 has not reported its replica"), "{why}");
    pool.state = state;
    for host in survivors {
        assert!(pool.state.why_unavailable(pool.state.volume(volume).unwrap()).is_some());
        pool.report(host, incarnation(host, 0), Vec::new());
        pool.serve(host, 0);
    }
    assert_eq!(pool.state.why_unavailable(pool.state.volume(volume).unwrap()), None);
}

#[test]
fn volumes_that_are_newer_than_the_recovered_state_are_named_with_their_places() {
    let mut pool = Pool::new(1);
    let backup = pool.state.clone();
    let precious = pool.volume("precious");
    let hosts = pool.hosts();
    let recovery = Recovery { newest: Some(&pool.state), ..of(&hosts) };
    let (state, losses) = recover(&backup, &recovery).unwrap();
    assert!(state.volume(precious).is_err());
    let place = format!("{precious}, 1 GiB at h1");
    assert_eq!(losses.unknown_volumes, [("precious".to_owned(), place.clone())]);
    let event = state.events.iter().next_back().unwrap();
    assert!(event.object == "volume precious" && event.message.contains(&place), "{event:?}");
}

#[test]
fn a_volume_that_has_grown_since_the_backup_stays_as_large() {
    let mut pool = Pool::new(1);
    let volume = pool.volume("data");
    let backup = pool.state.clone();
    let size = ByteCount(2 * backup.volume(volume).unwrap().size.0);
    pool.accept(Command::Volume(VolumeCommand::ResizeVolume { volume, size }));
    let hosts = pool.hosts();
    let recovery = Recovery { newest: Some(&pool.state), ..of(&hosts) };
    let (state, _) = recover(&backup, &recovery).unwrap();
    assert_eq!(state.volume(volume).unwrap().size, size);
}

#[test]
fn a_copy_that_has_left_the_set_since_the_backup_stays_out() {
    let mut pool = Pool::new(3);
    let (hosts, id) = (pool.hosts(), pool.volume("data"));
    let backup = pool.state.clone();
    let data = pool.state.volume(id).unwrap().clone();
    pool.accept(Command::Volume(VolumeCommand::RemoveFromIsr(IsrChange {
        volume: id,
        epoch: data.epoch,
        isr_version: data.isr_version,
        store: hosts[0].into(),
        incarnation: incarnation(hosts[0], 0),
    })));
    let (state, losses) = recover(&backup, &Recovery { newest: Some(&pool.state), ..of(&hosts) }).unwrap();
    let members =
        |state: &PoolState| state.volume(id).unwrap().isr.iter().map(|it| it.store).collect::<Vec<_>>();
    assert_eq!((members(&state), losses.stale_volumes), (members(&pool.state), Vec::new()));
}

#[test]
fn a_copy_that_was_chosen_since_the_backup_is_compared_with_nothing_of_before() {
    let mut pool = Pool::new(3);
    let (hosts, id) = (pool.hosts(), pool.volume("data"));
    let data = pool.state.volumes.get_mut(&id).unwrap();
    data.epoch = Epoch(1);
    data.epoch_history = vec![EpochStart { epoch: Epoch(1), start_seq: Some(Sequence(1)) }];
    let mut newest = pool.state.clone();
    newest.revision += 9;
    let data = newest.volumes.get_mut(&id).unwrap();
    data.epoch = Epoch(2);
    data.epoch_history = vec![EpochStart { epoch: Epoch(2), start_seq: None }];
    data.isr.truncate(1);
    (data.chosen, data.chosen_half_made) = (Some(hosts[0].into()), true);
    let (state, _) = recover(&pool.state, &Recovery { newest: Some(&newest), ..of(&hosts) }).unwrap();
    let data = state.volume(id).unwrap();
    assert_eq!((data.chosen, data.chosen_half_made, data.isr.len()), (Some(hosts[0].into()), true, 1));
    assert!(data.epoch_history.iter().all(|epoch| epoch.start_seq.is_none()), "{data:?}");
    assert_eq!(
        state.inventory.chosen.get(&id),
        Some(&Epoch(2)),
        "whoever wrote since did so in this epoch or later"
    );
}

#[test]
fn a_store_that_has_nothing_of_a_volume_which_was_opened_since_the_backup_does_not_count_as_blank() {
    let mut pool = Pool::new(3);
    let (hosts, id) = (pool.hosts(), pool.volume("data"));
    let mut newest = pool.state.clone();
    let opened = EpochStart { epoch: Epoch(1), start_seq: Some(Sequence(1)) };
    newest.volumes.get_mut(&id).unwrap().epoch_history = vec![opened];
    let missing = |newest| {
        let (state, _) = recover(&pool.state, &Recovery { newest, ..of(&hosts) }).unwrap();
        let member = state.volume(id).unwrap().isr[0].clone();
        let (stored, half_made, unclaimed) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        StoreContents { store: member.store, incarnation: member.incarnation, stored, half_made, unclaimed }
            .account(&state)
            .len()
    };
    assert_eq!((missing(Some(&newest)), missing(Some(&pool.state))), (1, 0));
}

#[test]
fn a_volume_without_a_copy_stays_is_named_and_is_never_served_as_empty() {
    let mut pool = Pool::new(4);
    let hosts = pool.hosts();
    let vm = pool.stopped_vm("web", HaPolicy::Restart);
    let volume = pool.disk(vm).id;
    let replicas = hosts_of(&pool.state.volume(volume).unwrap().replicas);
    let lacking = *hosts.iter().find(|host| !replicas.contains(host)).expect("three of four have a replica");
    let (state, losses) = recovered(&pool, &[lacking]).unwrap();
    let [(name, places)] = &losses.lost_volumes[..] else { panic!("{losses:?}") };
    assert_eq!((name.as_str(), places.split(", ").count()), ("web-disk", 3));
    assert_eq!(losses.lost_images, ["linux"]);
    pool.state = state;
    pool.serve(lacking, 0);
    let data = pool.state.volume(volume).unwrap();
    assert!(pool.state.why_unavailable(data).is_some(), "{data:?}");
    pool.reject(Command::Vm(VmCommand::start(vm, None)));
    // Check that the lost volume is still unavailable after a second pool recovery.
    let (state, _) = recovered(&pool, &[lacking]).unwrap();
    assert!(state.why_unavailable(state.volume(volume).unwrap()).is_some());
}

#[test]
fn a_second_recovery_before_the_survivors_have_told_of_their_stores_gives_no_copy_up() {
    let mut pool = Pool::new(3);
    let hosts = pool.hosts();
    let volume = pool.volume("data");
    pool.state = recovered(&pool, &hosts[..2]).unwrap().0;
    // Recover the pool a second time, now from the first host alone, before either survivor has reported its stores.
    let (state, losses) = recovered(&pool, &hosts[..1]).unwrap();
    assert_eq!((losses.lost_volumes, losses.stale_volumes), (vec![], vec![]));
    pool.state = state;
    pool.report(hosts[0], incarnation(hosts[0], 0), Vec::new());
    pool.serve(hosts[0], 0);
    assert_eq!(pool.state.why_unavailable(pool.state.volume(volume).unwrap()), None);
}

/// Returns a new machine with the name and address of a host.
fn successor(old: &crate::state::Host) -> HostFacts {
    HostFacts {
        name: old.name.clone(),
        address: old.address.clone(),
        public_key: vec![7; 32],
        cpu_vendor: old.cpu_vendor.clone(),
        vm_memory: ByteCount(1 << 30),
        feature_level: NEWEST,
    }
}

/// Checks that a state can be recovered after the loss of all hosts.
pub(crate) fn survives_total_loss(state: &PoolState) {
    let facts = successor(state.members().next().unwrap());
    recover(state, &Recovery { newcomer: Some(&facts), ..of(&[]) }).unwrap();
}

#[test]
fn a_new_machine_takes_the_place_of_all_hosts_with_their_name_and_address() {
    let mut pool = Pool::new(3);
    pool.volume("data");
    let old = pool.state.host(pool.hosts()[0]).unwrap().clone();
    let facts = successor(&old);
    let recovery = Recovery { newcomer: Some(&facts), ..of(&[]) };
    let (state, losses) = recover(&pool.state, &recovery).unwrap();
    let [host] = state.members().collect::<Vec<_>>()[..] else { panic!("one host") };
    assert_eq!((&host.name, &host.address), (&old.name, &old.address));
    assert!(host.id.0 > pool.state.revision, "an id is never used twice");
    assert_eq!((losses.removed_hosts.len(), losses.lost_volumes.len()), (3, 1));
    let taken = recover(&pool.state, &Recovery { newcomer: Some(&facts), ..of(&pool.hosts()[..1]) });
    assert_eq!(taken.unwrap_err(), RecoveryError::Taken { host: old.name });
}

#[test]
fn a_recovery_needs_somebody_who_is_a_member() {
    let pool = Pool::new(1);
    let stranger = HostId(9_999);
    assert_eq!(recovered(&pool, &[stranger]).unwrap_err(), RecoveryError::NoMember { host: stranger });
    assert_eq!(recovered(&pool, &[]).unwrap_err(), RecoveryError::NoSurvivor);
}

/// Reports that a volume's owner has completed its pending operation.
fn work_is_done(pool: &mut Pool, volume: VolumeId) {
    let known = pool.state.volume(volume).unwrap();
    let (epoch, work) = (known.epoch, pool.state.work_for(known).unwrap());
    let at = Position { epoch: Epoch(1), sequence: Sequence(7) };
    pool.accept(Command::Volume(VolumeCommand::VolumeWorkDone { volume, epoch, work, at }));
}

#[test]
fn what_was_done_since_the_backup_is_not_done_again() {
    let mut pool = Pool::new(3);
    let (hosts, volume) = (pool.hosts(), pool.volume("data"));
    let take = VolumeCommand::TakeSnapshot { volume, name: "first".to_owned() };
    let Outcome::Task(task) = pool.accept(Command::Volume(take)) else { panic!("a task") };
    let snapshot = SnapshotId(task.0);
    let taking = pool.state.clone();
    work_is_done(&mut pool, volume);
    pool.accept(Command::Volume(VolumeCommand::RevertVolume { snapshot }));
    let reverting = pool.state.clone();
    let left = |backup: &PoolState, newest: Option<&PoolState>| {
        let (state, _) = recover(backup, &Recovery { newest, ..of(&hosts) }).unwrap();
        state.work_for(state.volume(volume).unwrap())
    };
    assert_eq!(left(&reverting, Some(&reverting)), None, "other hosts may have gone on without this one");
    work_is_done(&mut pool, volume);
    assert_eq!(left(&reverting, Some(&pool.state)), None, "what was written since would be gone");
    assert_eq!(left(&taking, Some(&pool.state)), None, "the snapshot would hold what was written since");
    assert_eq!(left(&reverting, None), None, "nobody knows whether it was done");
    assert_eq!(left(&taking, None), None, "the stores may have the snapshot, and must keep it");
}
