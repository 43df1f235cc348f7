//! Tests of the trash.

use crate::{
    apply::host::tests::disks::fill_first,
    command::VolumeCommand,
    fixture::Pool,
    state::{HaPolicy, backup::plan::DAY_MS},
};

#[test]
fn trash_is_purged_after_a_week_or_oldest_first_when_a_disk_fills() {
    let mut pool = Pool::new(3);
    let [_, second, third] = [(); 3].map(|()| {
        let volume = pool.volume("data");
        pool.accept(VolumeCommand::TrashVolume { volume }.into());
        pool.now_ms += DAY_MS;
        volume
    });
    assert_eq!(pool.reject(pool.create_vm("web", vec![third], HaPolicy::None)), "VOLUME_NOT_FOUND");
    let left_after = |pool: &mut Pool, ms| {
        pool.now_ms += ms;
        pool.plan();
        pool.plan();
        pool.state.volumes.keys().copied().collect::<Vec<_>>()
    };
    assert_eq!(left_after(&mut pool, 3 * DAY_MS).len(), 3);
    assert_eq!(left_after(&mut pool, DAY_MS), [second, third]);
    let host = pool.hosts()[0];
    fill_first(&mut pool, host, 95);
    assert_eq!(left_after(&mut pool, 60_000), [third]);
    fill_first(&mut pool, host, 50);
    assert_eq!(left_after(&mut pool, 60_000), [third]);
}
