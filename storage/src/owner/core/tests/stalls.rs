//! Tests of replicas that stall again and again, each time too briefly to count as overdue.

use super::*;
use crate::owner::faults::{ResyncObstacle, StalledResync};

const SLOW: StalledResync = StalledResync { store: StoreId(3), obstacle: ResyncObstacle::TooSlow };

/// Runs the guest while the last `replicas` replicas answer only every 160 ms.
fn stutter(script: &mut Script, replicas: usize, seconds: u64) {
    (script.resynced, script.answers_resyncs) = (Some(SLOW.store), true);
    for _ in 0..50 * seconds {
        script.delays[3 - replicas..].fill(ms(150 - script.now.as_millis() as u64 % 160));
        script.run(ms(20));
    }
    script.delays = [ms(1); 3];
}

#[test]
fn a_stalling_member_leaves_once_and_returns_when_it_keeps_up() {
    let mut script = Script::new(2);
    stutter(&mut script, 1, 400);
    assert!(matches!(script.left()[..], [(..30, 3)]), "{:?}", script.left());
    assert_eq!((script.view.isr.len(), script.owner.faults().stalled), (2, vec![SLOW]));
    script.run(Duration::from_secs(70));
    assert_eq!((script.view.isr.len(), script.owner.faults().stalled), (3, vec![]));
}

#[test]
fn a_stalling_member_that_the_minimum_needs_is_named_and_stays() {
    let mut script = Script::new(3);
    stutter(&mut script, 1, 30);
    assert_eq!((script.left(), script.owner.faults().stalled), (vec![], vec![SLOW]));
}

#[test]
fn a_slow_replica_returns_at_once_when_the_minimum_needs_it() {
    let mut script = Script::new(2);
    stutter(&mut script, 1, 30);
    let (store, before) = (StoreId(2), script.replied.len());
    script.input(Input::Disconnected { store, generation: script.owner.peers[&store].generation().unwrap() });
    stutter(&mut script, 1, 3);
    assert!(script.replied.len() > before + 100, "{}", script.owner.describe());
}

#[test]
fn common_stalls_and_a_steady_delay_evict_nobody() {
    let mut script = Script::new(2);
    stutter(&mut script, 2, 60);
    script.delays[2] = ms(150);
    script.run(Duration::from_secs(60));
    assert_eq!(script.left(), []);
}

#[test]
fn a_member_that_lags_after_each_return_is_paused() {
    let mut script = Script::new(2);
    (script.resynced, script.answers_resyncs) = (Some(SLOW.store), true);
    script.delays[2] = Duration::from_secs(4);
    script.run(Duration::from_secs(200));
    assert_eq!(script.left().len(), 3, "{:?}", script.left());
}

#[test]
fn the_last_member_in_the_other_zone_stays_although_it_stalls() {
    let mut script = Script::new(2);
    script.owner.config.replicas[2].in_second_zone = true;
    stutter(&mut script, 1, 60);
    assert_eq!(script.left(), []);
}
