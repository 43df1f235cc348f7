//! Tests of an owner whose remote replicas return after an outage.

use super::*;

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
