use super::*;
use crate::command::{Command, HostCommand, MigrationCommand};
use crate::fixture::Pool;
use crate::state::{HaPolicy, Impairment};
use types::{HostId, ProcessKey};

const PATIENCE_MS: u64 = 15_000;

/// Returns the first host's verdict on evicting the third one's replica. The stores of `open` answer, and do so promptly.
fn verdict(pool: &Pool, open: &[HostId], since_outage_ms: Option<u64>) -> Verdict {
    let hosts = pool.hosts();
    let volume = *pool.state.volumes.keys().next().unwrap();
    let mut eviction = Eviction::new(&pool.state, hosts[0], volume, hosts[2].into());
    let mut events = vec![EvictionEvent::Proposed];
    loop {
        for command in eviction.handle(since_outage_ms, events.remove(0)) {
            events.push(match command {
                EvictionCommand::Decide(verdict) => return verdict,
                EvictionCommand::Probe(host) => {
                    EvictionEvent::Probed { host, has_answered: open.contains(&host) }
                }
                EvictionCommand::Time(host) => EvictionEvent::Timed { is_prompt: open.contains(&host) },
            });
        }
    }
}

#[test]
fn an_eviction_is_forwarded_unless_the_host_is_cut_off_or_the_replica_is_reconnecting() {
    let mut pool = Pool::new(3);
    pool.volume("data");
    let hosts = pool.hosts();
    let (other, victim) = (hosts[1], hosts[2]);
    assert_eq!(verdict(&pool, &[], None), Verdict::CutOff);
    assert_eq!(verdict(&pool, &[other], None), Verdict::Forward);
    assert_eq!(verdict(&pool, &[victim], None), Verdict::Forward);
    assert_eq!(verdict(&pool, &[other], Some(1_000)), Verdict::Forward);
    assert_eq!(verdict(&pool, &[other, victim], Some(1_000)), Verdict::Reconnecting);
    assert_eq!(verdict(&pool, &[other, victim], Some(5_000)), Verdict::Forward);
    pool.accept(HostCommand::HostSilent { host: victim, silent_ms: 3_000 }.into());
    assert_eq!(verdict(&pool, &[], None), Verdict::Forward);
}

/// Runs a round in which no store answers, and applies its reports.
fn silent_round(
    link: &mut StorageLink,
    pool: &mut Pool,
    now_ms: u64,
    do_peers_connect: bool,
) -> Vec<LinkCommand> {
    assert!(matches!(link.handle(now_ms, &pool.state, LinkEvent::Round)[..], [LinkCommand::Sample(_)]));
    let sampled = link.handle(now_ms, &pool.state, LinkEvent::Sampled { has_any_answered: false });
    assert!(matches!(sampled[..], [LinkCommand::Compare { .. }]));
    let compared = LinkEvent::Compared { has_any_answered: false, do_peers_connect };
    let commands = link.handle(now_ms, &pool.state, compared);
    for command in &commands {
        if let LinkCommand::Report(report) = command {
            pool.accept(report.clone());
        }
    }
    commands
}

#[test]
fn a_host_is_cut_off_only_while_the_others_have_reached_each_other_for_long_enough() {
    let mut pool = Pool::new(3);
    let me = pool.hosts()[0];
    let vm = pool.running_vm("web", me, HaPolicy::Restart);
    let mut link = StorageLink::new(me, PATIENCE_MS);
    // The switch fails in the second round, and the count starts again.
    for (now_ms, do_peers_connect) in [(0, true), (10_000, false), (20_000, true), (34_999, true)] {
        assert_eq!(silent_round(&mut link, &mut pool, now_ms, do_peers_connect), []);
    }
    assert_eq!(silent_round(&mut link, &mut pool, 35_000, true).last(), Some(&LinkCommand::ListProcesses));
    assert!(pool.state.is_impaired(me, Impairment::StorageCutOff));

    let mut restarted = StorageLink::new(me, PATIENCE_MS);
    assert_eq!(silent_round(&mut restarted, &mut pool, 0, true), [LinkCommand::ListProcesses]);
    let key = ProcessKey::vm(vm, pool.epoch(vm));
    let moves =
        restarted.handle(0, &pool.state, LinkEvent::Process { key, has_unflushed_writes: false, pool_ms: 0 });
    assert!(matches!(
        moves[..],
        [LinkCommand::Report(Command::Migration(MigrationCommand::QueueMigration { .. }))]
    ));

    silent_round(&mut restarted, &mut pool, 3_000, false);
    assert!(!pool.state.is_impaired(me, Impairment::StorageCutOff));
}
