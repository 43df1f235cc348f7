//! Tests of the replica inventory after a recovery from a state that is older than the replicas.

use crate::{
    Command, Seed,
    apply::tests::volume,
    command::{
        ChosenCopy, HostCommand, RecoverVolume, RemoveMode, ReportInventory, ReportedReplica, UpdateHost,
        VolumeCommand,
    },
    fixture::{GIB, HOST_MEMORY, Pool},
    recovery::{Recovery, recover},
    state::{CertificateFingerprint, CopyCondition, EpochStart, Position, ReplicaInventory},
};
use types::{ByteCount, Epoch, HostId, Incarnation, Sequence, StoreId, VolumeId, limits::WRITES_APART_MAX};

/// Returns the incarnation of a host's first store after boot number `boot`; its log ID never changes.
fn life(host: HostId, boot: u32) -> Incarnation {
    Incarnation(format!("boot-{boot}:log-{host}"))
}

fn serve(pool: &mut Pool, host: HostId, incarnation: Incarnation) {
    let update = UpdateHost {
        host,
        incarnation,
        replica_fingerprint: CertificateFingerprint([host.0 as u8; 32]),
        boot_id: "boot".into(),
        address: pool.state.host(host).unwrap().address.clone(),
        vm_memory: HOST_MEMORY,
    };
    pool.accept(Command::Host(HostCommand::UpdateHost(update)));
}

/// Creates a pool with one volume, written in epoch 1, with replicas on at most the first three hosts.
fn pool_of(count: usize, level: u32) -> (Pool, Vec<HostId>, VolumeId) {
    let mut pool = Pool::at_level(count, level);
    let hosts = pool.hosts();
    hosts.iter().for_each(|host| serve(&mut pool, *host, life(*host, 0)));
    let id = pool.volume("data");
    let data = pool.state.volumes.get_mut(&id).unwrap();
    data.epoch = Epoch(1);
    data.epoch_history = vec![EpochStart { epoch: Epoch(1), start_seq: Some(Sequence(1)) }];
    (pool, hosts, id)
}

fn pool() -> (Pool, Vec<HostId>, VolumeId) {
    pool_of(4, crate::features::NEWEST)
}

/// Runs a disaster recovery of the pool from its current state, with no newer state available.
fn recovered(pool: &mut Pool, survivors: &[HostId]) {
    let (now_ms, seed) = (pool.now_ms, Seed([5; 32]));
    let recovery = Recovery { survivors, now_ms, seed, newest: None, newcomer: None, stores: &[] };
    pool.state = recover(&pool.state, &recovery).unwrap().0;
}

fn copy(volume: VolumeId, epoch: u64, sequence: u64) -> ReportedReplica {
    let last = Position { epoch: Epoch(epoch), sequence: Sequence(sequence) };
    let (promised, condition) = (Epoch(epoch), CopyCondition::Whole);
    ReportedReplica { volume, last, promised, condition, size: ByteCount(0) }
}

/// Applies a host's replica inventory report to the test pool, and marks the host as up.
fn reports(pool: &mut Pool, host: HostId, copies: Vec<ReportedReplica>) {
    pool.report(host, life(host, 1), copies);
    serve(pool, host, life(host, 1));
}

fn in_sync(pool: &Pool, id: VolumeId) -> Vec<HostId> {
    volume(pool, id).isr.iter().map(|member| HostId(member.store.0)).collect()
}

fn why(pool: &Pool, id: VolumeId) -> String {
    pool.state.why_unavailable(volume(pool, id)).unwrap_or_default()
}

#[test]
fn a_copy_that_has_left_the_set_since_the_backup_does_not_count_and_the_volume_waits_for_all() {
    let (mut pool, hosts, id) = pool();
    recovered(&mut pool, &hosts);
    // Report the first host's replica as behind the others: it missed later writes, although the backup lists it as in
    // sync.
    for (host, sequence) in [(0, 100), (1, 250), (2, 250)] {
        reports(&mut pool, hosts[host], vec![copy(id, 1, sequence)]);
        assert_ne!(why(&pool, id), "", "{host}");
        assert_eq!(pool.state.serving_members(volume(&pool, id)).count(), 0);
    }
    assert!(why(&pool, id).contains("host h4 has not reported"), "{}", why(&pool, id));
    reports(&mut pool, hosts[3], Vec::new());
    assert_eq!((in_sync(&pool, id), why(&pool, id)), (hosts[1..3].to_vec(), String::new()));
    assert!(pool.state.is_behind(volume(&pool, id), hosts[0].into()), "it gets what it lacks");
    assert_eq!(pool.state.inventory, ReplicaInventory::default());
}

/// Checks that after a pool recovery, a volume that was relocated since the backup waits for an unmounted disk that may
/// hold it. Otherwise it would start empty or from a stale replica.
#[test]
fn a_volume_that_has_left_its_stores_since_the_backup_waits_for_a_disk_that_is_not_mounted() {
    for (old_copies, remedy) in
        [(0, "delete the volume if that disk is lost for good"), (1, "volume recover data")]
    {
        for recoveries in [1, 2] {
            let (mut pool, hosts, id) = pool_of(5, crate::features::NEWEST);
            let stand_in = Incarnation("boot-1:empty".to_owned());
            for _ in 0..recoveries {
                recovered(&mut pool, &hosts);
                pool.report(hosts[3], stand_in.clone(), Vec::new());
                serve(&mut pool, hosts[3], stand_in.clone());
            }
            hosts[..3].iter().for_each(|host| reports(&mut pool, *host, Vec::new()));
            reports(&mut pool, hosts[4], vec![copy(id, 2, 100); old_copies]);
            let said = why(&pool, id);
            assert!(
                said.contains("host h4 is not the one that the pool knew") && said.contains(remedy),
                "{said}"
            );
            reports(&mut pool, hosts[3], vec![copy(id, 9, 250)]);
            assert_eq!((in_sync(&pool, id), why(&pool, id)), (vec![hosts[3]], String::new()));
        }
    }
}

#[test]
fn a_disk_that_is_not_mounted_holds_up_no_volume_that_is_where_it_was() {
    let (mut pool, hosts, id) = pool();
    recovered(&mut pool, &hosts);
    pool.report(hosts[3], Incarnation("boot-1:empty".to_owned()), Vec::new());
    hosts[..3].iter().for_each(|host| reports(&mut pool, *host, vec![copy(id, 1, 100)]));
    assert_eq!((in_sync(&pool, id), why(&pool, id)), (hosts[..3].to_vec(), String::new()));
}

#[test]
fn a_volume_that_has_moved_since_the_backup_goes_on_where_it_is() {
    let (mut pool, hosts, id) = pool();
    recovered(&mut pool, &hosts);
    let epoch = volume(&pool, id).epoch;
    pool.state.volumes.get_mut(&id).unwrap().unclaimed_at = vec![hosts[3].into()];
    // The volume has moved to the fourth host. Two of its former hosts have freed their replicas; the third was down
    // during the relocation and still has a stale one.
    reports(&mut pool, hosts[0], vec![copy(id, 1, 100)]);
    reports(&mut pool, hosts[1], Vec::new());
    reports(&mut pool, hosts[2], Vec::new());
    let promised = Epoch(epoch.0 + 7);
    let moved = ReportedReplica { promised, size: ByteCount(2 * GIB), ..copy(id, 9, 250) };
    reports(&mut pool, hosts[3], vec![moved]);
    assert_eq!((in_sync(&pool, id), why(&pool, id)), (vec![hosts[3]], String::new()));
    let data = volume(&pool, id);
    assert!(data.replicas.contains(&hosts[3].into()) && data.unclaimed_at.is_empty(), "{data:?}");
    assert!(data.epoch > promised, "its store lets in nobody below");
    assert_eq!(data.size, ByteCount(2 * GIB), "it has grown since");
    // The epoch history must restart at epoch 9, because the epochs just before it are unknown. Replicas that missed
    // epoch 9 then get a full resync.
    assert_eq!(data.epoch_history.iter().map(|it| it.epoch).collect::<Vec<_>>(), [Epoch(9), data.epoch]);
}

#[test]
fn reports_in_any_order_and_more_than_once_come_to_the_same() {
    let (mut pool, hosts, id) = pool();
    recovered(&mut pool, &hosts);
    let start = pool.state;
    let held = [Some(copy(id, 3, 180)), Some(copy(id, 3, 180)), Some(copy(id, 1, 200)), None];
    let mut seen = Vec::new();
    for order in [[0, 1, 2, 3], [3, 2, 1, 0], [2, 0, 3, 1]] {
        pool.state = start.clone();
        for at in order {
            let host = hosts[at];
            // First send a partial inventory report from the host's previous boot. It claims more writes than the disk
            // has kept, and must not count.
            let (incarnation, copies) = (life(host, 0), vec![copy(id, 8, 900)]);
            let first = ReportInventory { store: host.into(), incarnation, copies, is_last: false };
            pool.accept(Command::Volume(VolumeCommand::ReportInventory(first)));
            for _ in 0..2 {
                pool.report(host, life(host, 1), held[at].iter().cloned().collect());
            }
        }
        let (late, epoch) = (pool.state.clone(), volume(&pool, id).epoch);
        pool.report(hosts[3], life(hosts[3], 2), vec![copy(id, 9, 999)]);
        assert!(pool.state.volumes == late.volumes, "it comes too late");
        seen.push((in_sync(&pool, id), epoch, volume(&pool, id).epoch_history.clone()));
    }
    assert_eq!(seen[0].0, hosts[..2]);
    assert!(seen[0] == seen[1] && seen[1] == seen[2], "{seen:?}");
}

#[test]
fn a_missing_host_with_a_copy_is_named_and_waited_for_until_an_operator_decides() {
    let (mut pool, hosts, id) = pool();
    recovered(&mut pool, &hosts);
    for (host, held) in [(0, vec![copy(id, 1, 100)]), (1, vec![copy(id, 1, 90)]), (3, Vec::new())] {
        reports(&mut pool, hosts[host], held);
    }
    pool.accept(Command::Host(HostCommand::HostLost { host: hosts[2] }));
    pool.now_ms += pool.state.settings.timing.replica_replace_ms;
    pool.plan();
    let problem = why(&pool, id);
    for word in ["host h3 has not reported its replica", "`poolctl volume recover data --from HOST`"] {
        assert!(problem.contains(word), "{word}: {problem}");
    }
    assert!(volume(&pool, id).replicas.contains(&hosts[2].into()), "its copy is made anew nowhere");
    let waiting = pool.state.clone();
    let chosen = |pool: &Pool, given_up: &[HostId]| {
        let copy = ChosenCopy {
            volume: id,
            store: hosts[0].into(),
            incarnation: life(hosts[0], 1),
            promised: Epoch(1),
            snapshots: Vec::new(),
            depth: 0,
            is_half_made: false,
        };
        let given_up = given_up.iter().copied().map(StoreId::from).collect();
        let isr_version = volume(pool, id).isr_version;
        Command::Volume(VolumeCommand::RecoverVolume(RecoverVolume { copy, isr_version, given_up }))
    };
    assert_eq!(pool.reject(chosen(&pool, &[])), "COPY_MAY_RETURN");
    pool.accept(chosen(&pool, &hosts[2..3]));
    assert_eq!((in_sync(&pool, id), why(&pool, id)), (vec![hosts[0]], String::new()));
    // Second case: the volume stops waiting for the missing host once that host is confirmed dead and removed.
    pool.state = waiting.clone();
    pool.accept(Command::Host(HostCommand::RemoveHost { host: hosts[2], mode: RemoveMode::ConfirmDead }));
    assert_eq!((in_sync(&pool, id), why(&pool, id)), (vec![hosts[0]], String::new()));
    // If the missing host returns with newer data than the other hosts, its replica becomes the only in-sync one.
    pool.state = waiting;
    pool.accept(Command::Host(HostCommand::HostReturned { host: hosts[2] }));
    reports(&mut pool, hosts[2], vec![copy(id, 1, 300)]);
    assert_eq!((in_sync(&pool, id), why(&pool, id)), (vec![hosts[2]], String::new()));
}

#[test]
fn a_host_that_the_state_does_not_name_for_a_volume_is_waited_for_until_it_is_lost_for_good() {
    let (mut pool, hosts, id) = pool();
    recovered(&mut pool, &hosts);
    hosts[..3].iter().for_each(|host| reports(&mut pool, *host, vec![copy(id, 1, 100)]));
    let give_up = Command::Volume(VolumeCommand::SkipInventoryReport { store: hosts[3].into() });
    assert_eq!(pool.reject(give_up.clone()), "HOST_NOT_LOST");
    pool.accept(Command::Host(HostCommand::HostLost { host: hosts[3] }));
    pool.plan();
    assert!(why(&pool, id).contains("host h4 has not reported"), "{}", why(&pool, id));
    pool.now_ms += pool.state.settings.timing.replica_replace_ms;
    assert!(pool.plan().contains(&give_up));
    assert_eq!((in_sync(&pool, id), why(&pool, id)), (hosts[..3].to_vec(), String::new()));
}

#[test]
fn no_host_leaves_while_it_may_have_the_newest_copy() {
    let (mut pool, hosts, id) = pool();
    recovered(&mut pool, &hosts);
    let leave = Command::Host(HostCommand::RemoveHost { host: hosts[3], mode: RemoveMode::Drained });
    hosts[..2].iter().for_each(|host| reports(&mut pool, *host, vec![copy(id, 1, 100)]));
    assert_eq!(pool.reject(leave.clone()), "HOST_HAS_REPLICAS", "it has not reported");
    reports(&mut pool, hosts[3], vec![copy(id, 1, 300)]);
    assert_eq!(pool.reject(leave), "HOST_HAS_REPLICAS");
    assert!(
        pool.state.inventory_volumes_on(hosts[2].into()).len() == 1
            && pool.state.inventory_volumes_on(hosts[3].into()).len() == 1
    );
    reports(&mut pool, hosts[2], Vec::new());
    assert_eq!(
        (in_sync(&pool, id), pool.state.inventory_volumes_on(hosts[3].into()).len()),
        (vec![hosts[3]], 0)
    );
}

#[test]
fn a_host_that_was_away_in_the_recovered_state_is_waited_for_like_any_other() {
    let (mut pool, hosts, id) = pool();
    // Host h4 is down when the pool state is backed up. It returns after the backup and receives a replica of the
    // volume.
    pool.accept(Command::Host(HostCommand::HostLost { host: hosts[3] }));
    pool.now_ms += 2 * pool.state.settings.timing.replica_replace_ms;
    recovered(&mut pool, &hosts);
    hosts[..3].iter().for_each(|host| reports(&mut pool, *host, vec![copy(id, 1, 100)]));
    pool.plan();
    assert!(why(&pool, id).contains("host h4 has not reported"), "{}", why(&pool, id));
    pool.accept(Command::Host(HostCommand::HostReturned { host: hosts[3] }));
    reports(&mut pool, hosts[3], vec![copy(id, 2, 300)]);
    assert_eq!((in_sync(&pool, id), why(&pool, id)), (vec![hosts[3]], String::new()));
}

#[test]
fn a_second_and_a_third_recovery_ask_anew() {
    let (mut pool, hosts, id) = pool();
    recovered(&mut pool, &hosts);
    reports(&mut pool, hosts[0], vec![copy(id, 1, 400)]);
    let mut epoch = volume(&pool, id).epoch;
    for newest in [1, 2] {
        recovered(&mut pool, &hosts[..3]);
        assert!(volume(&pool, id).epoch > epoch);
        for host in &hosts[..3] {
            assert_ne!(why(&pool, id), "");
            let sequence = if *host == hosts[newest] { 300 } else { 200 };
            reports(&mut pool, *host, vec![copy(id, 1, sequence)]);
        }
        assert_eq!((in_sync(&pool, id), why(&pool, id)), (vec![hosts[newest]], String::new()));
        epoch = volume(&pool, id).epoch;
    }
}

#[test]
fn the_only_host_of_a_pool_goes_on_as_soon_as_it_has_reported() {
    let (mut pool, hosts, id) = pool_of(1, crate::features::NEWEST);
    recovered(&mut pool, &hosts);
    assert_ne!(why(&pool, id), "");
    reports(&mut pool, hosts[0], vec![copy(id, 1, 100)]);
    assert_eq!((in_sync(&pool, id), why(&pool, id)), (hosts, String::new()));
}

#[test]
fn a_copy_that_was_brought_up_to_date_since_is_no_newer_than_those_that_it_came_from() {
    let (mut pool, hosts, id) = pool();
    let data = pool.state.volumes.get_mut(&id).unwrap();
    data.epoch = Epoch(5);
    data.epoch_history.push(EpochStart { epoch: Epoch(5), start_seq: Some(Sequence(101)) });
    recovered(&mut pool, &hosts);
    // The third replica is out of sync: its writes of epoch 1 beyond sequence number 100 were never acknowledged.
    for (host, held) in [(0, copy(id, 1, 100)), (1, copy(id, 5, 100)), (2, copy(id, 1, 140))] {
        let is_out = host == 2;
        if is_out {
            pool.state.volumes.get_mut(&id).unwrap().isr.retain(|member| member.store != hosts[2].into());
        }
        reports(&mut pool, hosts[host], vec![held]);
    }
    reports(&mut pool, hosts[3], Vec::new());
    assert_eq!(in_sync(&pool, id), hosts[..2]);
    assert_eq!(volume(&pool, id).epoch_history.len(), 3, "what the others lack is known");
}

#[test]
fn half_made_copies_that_show_newer_data_than_any_whole_one_leave_the_choice_to_an_operator() {
    let (mut pool, hosts, id) = pool();
    recovered(&mut pool, &hosts);
    reports(&mut pool, hosts[0], vec![copy(id, 1, 100)]);
    let half = ReportedReplica { condition: CopyCondition::Partial, ..copy(id, 4, 300) };
    reports(&mut pool, hosts[1], vec![half]);
    reports(&mut pool, hosts[2], Vec::new());
    reports(&mut pool, hosts[3], Vec::new());
    assert!(why(&pool, id).contains("incomplete or damaged"), "{}", why(&pool, id));
    assert!(pool.state.replicas_that_may_return(volume(&pool, id)).is_empty());
}

#[test]
fn newer_data_on_a_disk_that_was_taken_out_after_its_report_keeps_older_copies_from_counting() {
    for is_recovered_again in [false, true] {
        let (mut pool, hosts, id) = pool();
        recovered(&mut pool, &hosts);
        // The first host reports newer writes, made after the backup on a disk that temporarily replaced its original
        // one.
        let stand_in = |boot: u32| Incarnation(format!("boot-{boot}:stand-in"));
        pool.report(hosts[0], stand_in(1), vec![copy(id, 4, 300)]);
        if is_recovered_again {
            recovered(&mut pool, &hosts);
        }
        hosts[..3].iter().for_each(|host| reports(&mut pool, *host, vec![copy(id, 1, 100)]));
        reports(&mut pool, hosts[3], Vec::new());
        assert!(why(&pool, id).contains("on a disk that was taken out"), "{}", why(&pool, id));
        // However often a disk is replaced, the inventory must keep only two of its reports: the current disk's, and
        // the earlier one with the newest data.
        for disk in 0..5 {
            pool.report(hosts[0], Incarnation(format!("boot-2:other-{disk}")), vec![copy(id, 1, disk)]);
        }
        let reported = pool.state.inventory.volumes.get(&id).unwrap();
        let of_first = reported.iter().filter(|copy| copy.store == hosts[0].into());
        assert_eq!(of_first.map(|copy| copy.last.sequence.0).collect::<Vec<_>>(), [300, 4]);
        // Move the disk with the newest data to another host, which reports it; its replica must become the in-sync
        // one.
        pool.report(hosts[0], life(hosts[0], 3), vec![copy(id, 1, 100)]);
        pool.report(hosts[3], stand_in(3), vec![copy(id, 4, 300)]);
        assert_eq!(in_sync(&pool, id), [hosts[3]]);
    }
}

#[test]
fn a_half_made_copy_is_ahead_of_others_by_what_is_on_its_way_and_by_no_more() {
    for (ahead, is_open) in [(WRITES_APART_MAX, true), (WRITES_APART_MAX + 1, false)] {
        let (mut pool, hosts, id) = pool();
        recovered(&mut pool, &hosts);
        reports(&mut pool, hosts[0], vec![copy(id, 1, 100)]);
        let half = ReportedReplica { condition: CopyCondition::Partial, ..copy(id, 1, 100 + ahead) };
        reports(&mut pool, hosts[1], vec![half]);
        hosts[2..].iter().for_each(|host| reports(&mut pool, *host, Vec::new()));
        assert_eq!(why(&pool, id).is_empty(), is_open, "{ahead}: {}", why(&pool, id));
    }
}

#[test]
fn a_store_that_has_only_let_an_owner_in_is_no_empty_volume() {
    let (mut pool, hosts, id) = pool();
    // Leave only the first replica in sync, as if the others were still resyncing, and recover the pool without its
    // host.
    pool.state.volumes.get_mut(&id).unwrap().isr.retain(|member| member.store == hosts[0].into());
    recovered(&mut pool, &hosts[1..]);
    let start = pool.state.clone();
    for (held, members) in [(0, Vec::new()), (40, vec![hosts[2]])] {
        pool.state = start.clone();
        reports(&mut pool, hosts[1], vec![ReportedReplica { promised: Epoch(1), ..copy(id, 0, 0) }]);
        reports(&mut pool, hosts[2], vec![ReportedReplica { promised: Epoch(1), ..copy(id, 1, held) }]);
        reports(&mut pool, hosts[3], Vec::new());
        assert_eq!(why(&pool, id).is_empty(), held > 0, "{}", why(&pool, id));
        let serving = pool.state.serving_members(volume(&pool, id));
        assert_eq!(serving.map(|member| HostId(member.store.0)).collect::<Vec<_>>(), members);
    }
    // Repeat the recovery, but this time also lose one of the two hosts whose replicas were resyncing.
    pool.state = start;
    pool.accept(Command::Host(HostCommand::HostLost { host: hosts[1] }));
    pool.accept(Command::Host(HostCommand::RemoveHost { host: hosts[1], mode: RemoveMode::ConfirmDead }));
    reports(&mut pool, hosts[3], Vec::new());
    reports(&mut pool, hosts[2], vec![copy(id, 1, 40)]);
    assert_eq!((in_sync(&pool, id), why(&pool, id)), (vec![hosts[2]], String::new()));
}

#[test]
fn a_chosen_copy_stays_the_only_one_unless_somebody_has_written_to_it_since() {
    let (mut pool, hosts, id) = pool();
    let data = pool.state.volumes.get_mut(&id).unwrap();
    data.isr.retain(|member| member.store == hosts[0].into());
    (data.chosen, data.chosen_half_made) = (Some(hosts[0].into()), true);
    data.epoch = Epoch(7);
    data.epoch_history = vec![EpochStart { epoch: Epoch(7), start_seq: None }];
    // Recover the pool twice, the second time before the first replica inventory completes.
    recovered(&mut pool, &hosts);
    recovered(&mut pool, &hosts);
    let start = pool.state.clone();
    let half = ReportedReplica { condition: CopyCondition::Partial, ..copy(id, 1, 50) };
    for (first, second, at) in [(half, copy(id, 6, 100), 0), (copy(id, 8, 120), copy(id, 9, 130), 1)] {
        pool.state = start.clone();
        reports(&mut pool, hosts[0], vec![first]);
        reports(&mut pool, hosts[1], vec![second]);
        hosts[2..].iter().for_each(|host| reports(&mut pool, *host, Vec::new()));
        assert_eq!((in_sync(&pool, id), why(&pool, id)), (vec![hosts[at]], String::new()));
        let data = volume(&pool, id);
        let chosen = (at == 0).then(|| hosts[0].into());
        assert_eq!((data.chosen, data.chosen_half_made), (chosen, at == 0), "{data:?}");
    }
}

#[test]
fn a_store_in_the_place_of_the_one_with_a_copy_does_not_speak_for_it() {
    let (mut pool, hosts, id) = pool();
    recovered(&mut pool, &hosts);
    let other = Incarnation("boot-1:another".to_owned());
    pool.report(hosts[0], other.clone(), Vec::new());
    serve(&mut pool, hosts[0], other);
    for at in [1, 2] {
        reports(&mut pool, hosts[at], vec![copy(id, 1, 100)]);
    }
    reports(&mut pool, hosts[3], Vec::new());
    assert!(why(&pool, id).contains("host h1 is not the one with its replica"), "{}", why(&pool, id));
    // Host h1 gets its original store back and reports the newest replica, which must become the only in-sync one.
    reports(&mut pool, hosts[0], vec![copy(id, 1, 170)]);
    assert_eq!((in_sync(&pool, id), why(&pool, id)), (vec![hosts[0]], String::new()));
}
