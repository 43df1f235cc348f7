//! Tests of recovering a pool that has lost quorum.

use crate::test_pool::{TestHost, TestPool, eventually, has_change};
use pool_state::command::HostFacts;
use pool_state::features::NEWEST;
use pool_state::recovery::{JUMP, RecoveryError};
use poold_core::consensus::backup;
use poold_core::consensus::recover::{
    HostStores, KEPT_DIR, PlannedRecovery, RecoverError, RecoverySource, complete, follow, held_state, step,
};
use proto::{ByteCount, HostId};
use std::{collections::BTreeMap, fs, io, path::Path};

fn place(host: &TestHost) -> HostStores<'_> {
    HostStores { data_dir: &host.data_dir, pool_id: "pool-of-a-test", host: host.id, feature_level: NEWEST }
}

const NOTE: poold_core::consensus::recover::BeforeSwitch<'static> = &poold_host::replica::note_recovery;

async fn lead(place: HostStores<'_>, survivors: &[HostId], saved: Option<&[u8]>) -> Result<(), RecoverError> {
    let planned = RecoverySource::read(place, saved).await?.plan(survivors, None)?;
    planned.execute(place.data_dir, place.feature_level, NOTE).await
}

/// Returns the files below a directory with their sizes, except the Raft log, whose database may write whenever it is
/// opened.
fn files(dir: &Path) -> BTreeMap<String, u64> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path));
        } else if !path.to_string_lossy().contains("/raft/") {
            found.insert(path.display().to_string(), path.metadata().unwrap().len());
        }
    }
    found
}

fn knows(host: &TestHost, secret: u8) -> bool {
    has_change(&host.consensus().local(), secret)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn survivors_go_on_and_the_others_are_strangers() {
    let mut pool = TestPool::new(5).await;
    pool.change(0, 1).await.unwrap();
    eventually("all know it", async || pool.hosts.iter().all(|host| knows(host, 1))).await;
    let before = pool.hosts[0].consensus().local().revision;
    for host in &mut pool.hosts {
        host.kill().await;
    }
    let survivors = [pool.hosts[0].id, pool.hosts[1].id];
    lead(place(&pool.hosts[0]), &survivors, None).await.unwrap();
    assert!(pool.hosts[0].data_dir.join(KEPT_DIR).join("raft").exists(), "the old log is kept");
    follow(place(&pool.hosts[1]), NOTE).await.unwrap();
    pool.hosts[0].start().await;
    eventually("it decides alone", async || pool.change(0, 2).await.is_ok()).await;
    pool.hosts[1].start().await;
    eventually("the other survivor follows", async || knows(&pool.hosts[1], 2)).await;
    assert!(knows(&pool.hosts[1], 1), "what was acknowledged before is still there");
    let state = pool.hosts[0].consensus().local();
    assert!(state.revision > before + JUMP);
    assert_eq!(state.members().map(|host| host.id).collect::<Vec<_>>(), survivors);

    // A host that the recovery removed comes back with its old state, and must be ignored.
    pool.hosts[2].start().await;
    let index = pool.change(0, 3).await.unwrap();
    assert!(index > before + JUMP);
    assert!(!knows(&pool.hosts[2], 3), "a removed host learns nothing");
    assert_eq!(pool.leader_of(0), Some(pool.hosts[0].id));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_is_refused_or_completed_but_never_half_done() {
    let mut pool = TestPool::new(3).await;
    pool.change(0, 1).await.unwrap();
    let state = pool.hosts[0].consensus().read_linearizable().await.unwrap();
    let saved = backup::encode(&state).unwrap();
    pool.change(0, 2).await.unwrap();
    for host in &mut pool.hosts {
        host.kill().await;
    }
    let host = place(&pool.hosts[0]);
    let before = files(host.data_dir);
    let stranger = lead(host, &[host.host, HostId(9_999)], None).await.unwrap_err();
    assert!(matches!(stranger, RecoverError::State(RecoveryError::NoMember { .. })), "{stranger}");
    let damaged = lead(host, &[host.host], Some(&saved[1..])).await.unwrap_err();
    assert!(matches!(damaged, RecoverError::Snapshot { .. }), "{damaged}");
    let stranger = HostStores { pool_id: "another pool", ..host };
    let other = lead(stranger, &[host.host], Some(&saved)).await.unwrap_err();
    assert!(matches!(other, RecoverError::OtherPool { .. }), "{other}");
    assert_eq!(files(host.data_dir), before);
    // After the three refused recovery attempts, the host must still start with its full pool state.
    pool.hosts[0].start().await;
    assert!(knows(&pool.hosts[0], 1));
    pool.hosts[0].kill().await;
    // Recover from the backup, which loses the later changes.
    let host = place(&pool.hosts[0]);
    lead(host, &[host.host], Some(&saved)).await.unwrap();
    pool.hosts[0].start().await;
    eventually("it decides alone", async || pool.change(0, 3).await.is_ok()).await;
    assert!(knows(&pool.hosts[0], 1) && !knows(&pool.hosts[0], 2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_that_has_forgotten_the_pool_by_mistake_has_no_say_before_it_has_learned_it_again() {
    let mut pool = TestPool::new(3).await;
    pool.hosts[2].kill().await;
    // Commit a change while the third host is down, so that only a quorum of two hosts stores it.
    eventually("two decide", async || pool.change(0, 1).await.is_ok()).await;
    for host in &mut pool.hosts[..2] {
        host.kill().await;
    }
    // Simulate an operator mistake: one host discards its pool state to follow a recovery (`--follow`) that never
    // happened.
    follow(place(&pool.hosts[1]), NOTE).await.unwrap();
    for host in &mut pool.hosts[1..] {
        host.start().await;
    }
    assert!(pool.change(2, 2).await.is_err(), "two that don't know the last change have gone on without it");
    pool.hosts[0].start().await;
    eventually("all decide", async || pool.change(0, 3).await.is_ok()).await;
    eventually("all know it", async || pool.hosts.iter().all(|host| knows(host, 1) && knows(host, 3))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_later_recovery_begins_with_what_the_pool_did_since_the_one_before() {
    let mut pool = TestPool::new(1).await;
    for round in 1..=3 {
        eventually("it decides alone", async || pool.change(0, round).await.is_ok()).await;
        let state = pool.hosts[0].consensus().local();
        assert!((1..=round).all(|change| has_change(&state, change)), "lost before recovery {round}");
        pool.hosts[0].kill().await;
        let host = place(&pool.hosts[0]);
        lead(host, &[host.host], None).await.unwrap();
        // Repeating `poold recover`, as after an interruption, continues the same recovery instead of starting another.
        lead(host, &[host.host], None).await.unwrap();
        pool.hosts[0].start().await;
    }
    let kept = |name: &str| pool.hosts[0].data_dir.join(name).join("raft").exists();
    assert!(kept("before-recovery") && kept("before-recovery-2") && kept("before-recovery-3"));
    assert!(!kept("before-recovery-4"), "an interrupted recovery is no other one");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_that_is_cut_short_anywhere_leaves_the_old_state_or_the_new_one() {
    let mut pool = TestPool::new(1).await;
    pool.change(0, 1).await.unwrap();
    pool.hosts[0].kill().await;
    let host = place(&pool.hosts[0]);
    // Simulate a pool recovery that is interrupted before its new Raft stores are complete; it must change nothing.
    fs::create_dir(host.data_dir.join("recovery.new")).unwrap();
    fs::write(host.data_dir.join("recovery.new/raft"), "half").unwrap();
    complete(host.data_dir).unwrap();
    pool.hosts[0].start().await;
    eventually("it decides", async || pool.change(0, 2).await.is_ok()).await;
    pool.hosts[0].kill().await;
    let host = place(&pool.hosts[0]);
    let revision = RecoverySource::read(host, None).await.unwrap().state.revision;
    fs::remove_dir_all(host.data_dir.join("recovery.new")).unwrap();
    lead(host, &[host.host], None).await.unwrap();
    // Simulate a recovery that was interrupted after both new Raft stores were complete, but before the snapshot store
    // was moved into place.
    let (kept, ready) = (host.data_dir.join(KEPT_DIR), host.data_dir.join("recovery"));
    fs::create_dir(&ready).unwrap();
    fs::rename(host.data_dir.join("snapshots"), ready.join("snapshots")).unwrap();
    fs::rename(kept.join("snapshots"), host.data_dir.join("snapshots")).unwrap();
    complete(host.data_dir).unwrap();
    pool.hosts[0].start().await;
    eventually("it decides", async || pool.change(0, 3).await.is_ok()).await;
    let state = pool.hosts[0].consensus().local();
    assert!(state.revision > revision + JUMP && has_change(&state, 2));
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        let target = to.join(path.file_name().unwrap());
        if path.is_dir() {
            copy(&path, &target);
        } else {
            fs::copy(&path, &target).unwrap();
        }
    }
}

/// Starts a recovery and abandons it after `steps` steps, as a kill would. Returns whether it had already finished.
async fn killed_after(steps: usize, planned: PlannedRecovery, host: HostStores<'_>) -> bool {
    let noted = |data: &Path| {
        if steps > 0 {
            NOTE(data)?;
        }
        if steps > 1 { Ok(()) } else { Err(io::Error::other("killed")) }
    };
    let prepared = planned.prepare(host.data_dir, host.feature_level, &noted).await;
    assert_eq!(prepared.is_ok(), steps > 1);
    !(2..steps).all(|_| step(host.data_dir).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_that_is_killed_after_any_step_has_lost_nothing_and_can_be_repeated() {
    let mut pool = TestPool::new(1).await;
    pool.change(0, 1).await.unwrap();
    pool.hosts[0].kill().await;
    // Run one complete recovery and then change the pool, so that the old Raft state which the recovery moved aside is
    // outdated.
    let host = place(&pool.hosts[0]);
    lead(host, &[host.host], None).await.unwrap();
    pool.hosts[0].start().await;
    eventually("it decides", async || pool.change(0, 2).await.is_ok()).await;
    pool.hosts[0].kill().await;
    let whole = place(&pool.hosts[0]);
    let log = whole.data_dir.join("raft/db");
    eventually("its log is closed", async || fs::File::open(&log).unwrap().try_lock().is_ok()).await;

    // Run the test twice: on the data directory as it is, and after an extra recovery whose pool was never started.
    for recoveries_before in [0, 1] {
        let (mut steps, mut is_over) = (0, false);
        while !is_over {
            let folder = tempfile::tempdir().unwrap();
            copy(whole.data_dir, folder.path());
            let host = HostStores { data_dir: folder.path(), ..whole };
            for _ in 0..recoveries_before {
                lead(host, &[host.host], None).await.unwrap();
            }
            let planned = RecoverySource::read(host, None).await.unwrap().plan(&[host.host], None).unwrap();
            is_over = killed_after(steps, planned, host).await;
            let found = RecoverySource::read(host, None).await.unwrap().state;
            assert!(has_change(&found, 1) && has_change(&found, 2), "something is lost after step {steps}");
            lead(host, &[host.host], None).await.unwrap();
            let recovered = held_state(host).await.unwrap();
            assert!(recovered.revision > found.revision + JUMP && has_change(&recovered, 2), "step {steps}");
            steps += 1;
        }
        // At least four recovery steps are needed: moving the two old Raft stores out and the two new ones in.
        assert!(steps > 2 + 4, "{steps} steps");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_on_a_new_machine_begins_again_from_its_backup_after_a_kill() {
    let pool = TestPool::new(1).await;
    let mut backups = Vec::new();
    for change in [1, 2] {
        pool.change(0, change).await.unwrap();
        let state = pool.hosts[0].consensus().read_linearizable().await.unwrap();
        backups.push(backup::encode(&state).unwrap());
    }
    let facts = HostFacts {
        name: "new".to_owned(),
        address: "127.0.0.1:7443".to_owned(),
        public_key: vec![7; 44],
        cpu_vendor: "vendor".to_owned(),
        vm_memory: ByteCount(1 << 30),
        feature_level: NEWEST,
    };
    let plan =
        |saved: &[u8]| RecoverySource::read_backup(saved, NEWEST).unwrap().plan(&[], Some(&facts)).unwrap();
    let folder = tempfile::tempdir().unwrap();
    plan(&backups[0]).prepare(folder.path(), NEWEST, NOTE).await.unwrap();
    // Repeat the interrupted recovery from a newer backup, which the operator has found meanwhile.
    let planned = plan(&backups[1]);
    let host = planned.leader;
    planned.execute(folder.path(), NEWEST, NOTE).await.unwrap();
    let host = HostStores { data_dir: folder.path(), host, ..place(&pool.hosts[0]) };
    let state = RecoverySource::read(host, None).await.unwrap().state;
    assert!(has_change(&state, 2), "the first attempt was taken for what this host had");
}
