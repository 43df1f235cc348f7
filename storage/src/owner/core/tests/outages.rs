//! Tests of an owner whose remote replicas return after an outage.

use super::*;
use crate::owner::faults::UnreadableBlocks;
use crate::types::View;

const LOCAL: StoreId = StoreId(1);

fn disconnect(script: &mut Script, store: StoreId) {
    script.input(Input::Disconnected { store, generation: script.owner.peers[&store].generation().unwrap() });
}

fn reconnect(script: &mut Script, store: StoreId) {
    let input = script.react(Output::Drop { store, generation: Generation(0) }).unwrap();
    script.input(input);
}

#[test]
fn the_second_replica_has_a_second_to_follow_the_first() {
    for (delay, members) in [(ms(800), 3), (ms(1_400), 2)] {
        let mut script = Script::new(2);
        script.isolated = Some(LOCAL);
        [2, 3].into_iter().for_each(|store| disconnect(&mut script, StoreId(store)));
        wait(&mut script, ms(5_000));
        reconnect(&mut script, StoreId(2));
        wait(&mut script, delay);
        reconnect(&mut script, StoreId(3));
        wait(&mut script, ms(500));
        assert_eq!(script.view.isr.len(), members, "{:?}", script.proposals);
    }
}

#[test]
fn a_resynced_replica_joins_before_the_set_shrinks_below_the_write_minimum() {
    let (mut script, joiner) = (Script::new(2), StoreId(2));
    script.view.isr.retain(|member| member.store != joiner);
    let State::Active(active) = &mut script.owner.state else { panic!("it is active") };
    (active.view, script.resynced) = (script.view.clone(), Some(joiner));
    script.owner.peers.get_mut(&StoreId(3)).unwrap().disconnect(script.now);
    let joining = peer::Joining { incarnation: incarnation(joiner), proposed_at: None, refused: None };
    script.owner.peers.get_mut(&joiner).unwrap().joining = Some(joining);
    script.now += ms(2_000);
    script.proposals.clear();
    wait(&mut script, ms(500));
    let changes: Vec<_> = script.proposals.iter().map(|(_, change)| change).collect();
    assert!(matches!(changes[..], [VolumeProposal::AddToIsr { .. }, VolumeProposal::RemoveFromIsr { .. }]));
}

/// Reads a block that is damaged on every connected replica, and returns the owner's list of unreadable blocks.
fn read_damaged_block(script: &mut Script) -> UnreadableBlocks {
    script.command(Command::Read { view: View::Live, first: BlockIndex(0), count: 1 });
    while let Some((_, store, generation, Request::Read { id, .. })) = script.asked.pop() {
        let response = Response::Answer { id, answer: Answer::Damaged };
        script.input(Input::Received { store, generation, response, data: Bytes::new() });
    }
    assert_eq!(script.unread.pop(), Some(VolumeError::Damaged { block: 0 }));
    script.owner.faults().unreadable
}

#[test]
fn a_read_that_failed_without_a_member_outdates_the_damage_check_when_it_returns() {
    let (mut script, absent) = (Script::new(2), StoreId(3));
    disconnect(&mut script, absent);
    let unconfirmed = read_damaged_block(&mut script);
    assert_eq!(unconfirmed, UnreadableBlocks::default(), "the absent member may have the block");
    reconnect(&mut script, absent);
    assert_eq!(script.view.isr.len(), 3, "the in-sync set has not changed");
    let returned = script.owner.faults().unreadable;
    assert!(returned != unconfirmed && returned.count == 0, "{returned:?}");
    wait(&mut script, ms(500));
    assert_eq!(script.owner.faults().unreadable, returned, "one more check is enough");
    assert_eq!(read_damaged_block(&mut script).count, 1);
}
