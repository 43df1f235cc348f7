//! Tests of guest leases and of the recovery time, with the leader's table on a real state.

use crate::command::{Command, Govern, HostCommand, PoolChange, RemoveMode, VmCommand};
use crate::fixture::Pool;
use crate::lease::{GuestRenewal, LeaseCommand, LeaseEvent, LeaseTable};
use crate::state::{HaPolicy, HostState, StopMode};
use crate::timing::Timing;
use types::{HostId, VmId};

/// A pool whose first host has a VM, and a silent daemon from the first second on.
struct Leader {
    pool: Pool,
    table: LeaseTable,
    now_ms: u64,
    host: HostId,
    vm: VmId,
    renewal: GuestRenewal,
    /// The time by which the VM's process has fenced itself.
    fenced_ms: u64,
}

impl Leader {
    fn new() -> Self {
        let mut pool = Pool::new(3);
        pool.state.settings.timing = Timing::default();
        let host = pool.hosts()[0];
        let vm = pool.running_vm("web", host, HaPolicy::Restart);
        let disk = pool.disk(vm);
        let renewal =
            GuestRenewal { volume: disk.id, volume_epoch: disk.epoch, process_epoch: pool.epoch(vm) };
        let mut leader = Self {
            pool,
            table: LeaseTable::new(Timing::default()),
            now_ms: 0,
            host,
            vm,
            renewal,
            fenced_ms: 0,
        };
        leader.elect();
        leader
    }

    fn unmanaged() -> Self {
        let mut leader = Self::new();
        leader.run(20, true);
        assert!(!leader.pool.state.host(leader.host).unwrap().is_up() && leader.is_at_home());
        leader
    }

    fn elect(&mut self) {
        self.table = LeaseTable::new(self.pool.state.settings.timing);
        self.table.handle(self.now_ms, LeaseEvent::BecameLeader);
    }

    fn is_at_home(&self) -> bool {
        self.pool.host_of(self.vm) == Some(self.host)
    }

    fn run(&mut self, seconds: u64, guest_renews: bool) {
        for _ in 0..seconds {
            self.now_ms += 1000;
            let (now_ms, state) = (self.now_ms, self.pool.state.clone());
            self.table.observe(now_ms, &state);
            for host in self.pool.hosts().into_iter().skip(1) {
                self.table.handle(
                    now_ms,
                    LeaseEvent::Renewal { host, state: Some(HostState::Up), quorum_age_ms: 0 },
                );
            }
            if guest_renews && let ttl_ms @ 1.. = self.table.renew_guest(now_ms, &state, self.renewal, 0) {
                self.fenced_ms = self.fenced_ms.max(now_ms + ttl_ms + state.settings.timing.fence_exit_ms);
            }
            let members = state.members().map(|host| (host.id, host.state)).collect();
            let mut commands = self.table.tick_guests(now_ms, &state);
            commands.extend(self.table.handle(now_ms, LeaseEvent::Tick { members, recovery_on_hold: false }));
            for command in commands {
                let LeaseCommand::Propose(command) = command else { unreachable!() };
                self.pool.accept(command);
            }
            self.pool.plan();
            assert!(self.is_at_home() || self.fenced_ms <= now_ms, "the VM may run twice");
        }
    }
}

fn recovery_time(seconds: u64) -> Command {
    Govern::SetPool(PoolChange { recovery_time_ms: Some(seconds * 1000), ..PoolChange::default() }).into()
}

#[test]
fn a_guest_stays_while_it_renews_and_a_new_leader_waits_for_its_lease() {
    let mut leader = Leader::unmanaged();
    leader.run(600, true);
    assert_eq!(leader.pool.vm_state(leader.vm), "running");
    leader.elect();
    leader.run(14, false);
    assert!(leader.is_at_home());
    leader.run(2, false);
    assert!(!leader.is_at_home());
}

#[test]
fn operators_take_a_guest_away_only_after_its_lease() {
    let Leader { host, vm, mut pool, .. } = Leader::unmanaged();
    assert_eq!(
        pool.reject(HostCommand::RemoveHost { host, mode: RemoveMode::ConfirmDead }.into()),
        "HOST_UNMANAGED"
    );
    assert_eq!(pool.reject(VmCommand::stop(vm, StopMode::Clean).into()), "HOST_UNMANAGED");
    let stop = VmCommand::stop(vm, StopMode::Force).into();
    for command in
        [stop, HostCommand::RecoverGuests { host }.into(), HostCommand::ConfirmDead { host }.into()]
    {
        let mut leader = Leader::unmanaged();
        leader.pool.accept(command);
        leader.run(15, true);
        assert!(!leader.is_at_home() && leader.pool.state.guest_leases.is_empty());
    }
}

#[test]
fn a_guest_that_fits_nowhere_else_is_not_recovered() {
    let Leader { host, mut pool, .. } = Leader::unmanaged();
    for host in pool.hosts() {
        pool.accept(HostCommand::CordonHost { host }.into());
    }
    assert!(pool.apply(HostCommand::RecoverGuests { host }.into()).is_err());
}

#[test]
fn another_process_and_a_late_one_get_no_lease() {
    let changes: [fn(&mut Leader); 3] = [
        |it| it.renewal.process_epoch.0 += 1,
        |it| it.renewal.volume_epoch.0 -= 1,
        |it| _ = it.pool.accept(HostCommand::HostLost { host: it.host }.into()),
    ];
    for change in changes {
        let mut leader = Leader::new();
        change(&mut leader);
        leader.run(15, true);
        assert!(leader.fenced_ms == 0 && !leader.is_at_home());
    }
}

#[test]
fn a_shorter_recovery_time_applies_after_the_longer_leases() {
    let mut leader = Leader::unmanaged();
    for seconds in [0, 4, 301] {
        assert_eq!(leader.pool.reject(recovery_time(seconds)), "OUT_OF_RANGE");
    }
    leader.pool.accept(recovery_time(300));
    leader.run(1, true);
    for seconds in [60, 5] {
        leader.pool.accept(recovery_time(seconds));
        leader.run(100, false);
        leader.elect();
    }
    assert!(leader.is_at_home());
    leader.run(301, false);
    assert_eq!(leader.pool.state.settings.timing.host_lost_ms, 5_000);
    leader.pool.accept(recovery_time(15));
    assert_eq!(leader.pool.state.settings.timing, Timing::default());
}
