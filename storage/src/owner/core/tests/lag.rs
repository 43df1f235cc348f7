//! Tests of replicas that alone hold up a write or flush.

use super::*;

const STALLED: Duration = Duration::from_secs(60);

#[test]
fn a_stalled_member_leaves_after_three_seconds_if_enough_others_keep_up() {
    for (delays, evicted) in
        [([STALLED, ms(1), ms(1)], &[(3, 1)][..]), ([STALLED, STALLED, ms(1)], &[]), ([ms(5_000); 3], &[])]
    {
        let mut script = Script::new(2);
        script.delays = delays;
        script.run(Duration::from_secs(9));
        assert_eq!(script.left(), evicted, "{delays:?}");
    }
}

#[test]
fn one_of_two_members_leaves_only_if_it_completes_nothing_for_ten_seconds() {
    for (delay, seconds, stays) in
        [(ms(400), 60, true), (ms(5_000), 60, true), (STALLED, 9, true), (STALLED, 12, false)]
    {
        let mut script = Script::new(1);
        script.view.isr.retain(|member| member.store != StoreId(3));
        let State::Active(active) = &mut script.owner.state else { panic!("it is active") };
        active.view = script.view.clone();
        script.delays = [delay, ms(1), ms(1)];
        script.run(Duration::from_secs(seconds));
        assert_eq!(script.left().is_empty(), stays, "{delay:?} for {seconds} s: {:?}", script.left());
    }
}

#[test]
fn a_member_that_accepts_writes_but_completes_no_flush_leaves() {
    let mut script = Script::new(2);
    script.run(ms(110));
    let flush = script.command(Command::Flush);
    let written = script.owner.status().issued;
    for store in [1, 2].map(StoreId) {
        let generation = script.owner.peers[&store].generation().unwrap();
        let response = Response::Watermark { written, durable: written, full: false };
        script.input(Input::Received { store, generation, response, data: Bytes::new() });
    }
    script.run(Duration::from_secs(4));
    assert_eq!(script.left(), [(3, 3)]);
    assert!(script.replied.contains(&flush));
}

#[test]
fn a_reclaim_waits_only_briefly_for_a_member_that_the_write_minimum_can_spare() {
    for (min_isr, is_active) in [(2, true), (3, false)] {
        let mut script = Script::new(min_isr);
        let (never, back) = (Epoch(2), Epoch(3));
        script.owner.fence(back);
        (script.view.epoch, script.hung) = (back, vec![StoreId(3)]);
        let config = VolumeConfig { epoch: back, ..script.owner.config.clone() };
        script.command(Command::Activate {
            config,
            start: ActivationStart::Reclaim { last: Sequence(0), never },
        });
        script.run(ms(500));
        assert_eq!(matches!(script.owner.state, State::Active(_)), is_active, "{}", script.owner.describe());
    }
}
