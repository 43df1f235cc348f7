//! Tests of resynced replicas that the pool refuses to add to the in-sync set.

use super::*;
use crate::owner::faults::{ResyncObstacle, StalledResync};

const UNWANTED: StoreId = StoreId(1);
const SUCCESSOR: StoreId = StoreId(3);

/// Returns a scripted owner of an idle volume with one in-sync replica and two replicas waiting to join the in-sync
/// set. The pool refuses `UNWANTED`.
fn two_joining() -> Script {
    let mut script = Script::new(1);
    script.view.isr.retain(|member| member.store == StoreId(2));
    let State::Active(active) = &mut script.owner.state else { panic!("it is active") };
    active.view = script.view.clone();
    for store in [UNWANTED, SUCCESSOR] {
        let joining = peer::Joining { incarnation: incarnation(store), proposed_at: None, refused: None };
        script.owner.peers.get_mut(&store).unwrap().joining = Some(joining);
    }
    (script.unwanted, script.resynced) = (Some(UNWANTED), Some(SUCCESSOR));
    script
}

#[test]
fn a_dropped_replica_is_let_go_and_its_successor_joins() {
    let outcome = || {
        let mut script = two_joining();
        let mut config = script.owner.config.clone();
        config.replicas.retain(|replica| replica.store != UNWANTED);
        script.command(Command::Update { config });
        wait(&mut script, 10 * TICK);
        (script.view.isr.len(), script.owner.peers.contains_key(&UNWANTED))
    };
    assert_eq!(outcome(), (2, false));
    assert_eq!(Rule::FormerReplicasStopJoining.taken_out(outcome), (1, true));
}

#[test]
fn a_refused_replica_lets_others_go_first_and_then_stops_joining() {
    let mut script = two_joining();
    wait(&mut script, 5 * TICK);
    assert_eq!(script.view.isr.len(), 2);
    assert!(script.owner.is_required(UNWANTED), "the refusal may be temporary");
    wait(&mut script, 35 * TICK);
    assert!(!script.owner.is_required(UNWANTED));
    let stalled = StalledResync { store: UNWANTED, obstacle: ResyncObstacle::Refused };
    assert_eq!(script.owner.faults().stalled, [stalled]);
}
