//! Tests with in-sync replicas that answer reads and queries late, as over a slow link or from a busy disk.

use super::*;
use crate::types::View;

/// Reply delay of a slow replica; longer than the owner's initial timeouts for both reads and queries.
const LATE: Duration = Duration::from_secs(7);

/// Time limit of a test; long enough for each member to be tried several times.
const PATIENCE: Duration = Duration::from_secs(120);

const READ: Command = Command::Read { view: View::Live, first: BlockIndex(0), count: 1 };
const ALLOCATED: BlockQuery =
    BlockQuery::Allocated { view: View::Live, from: BlockIndex(0), end: BlockIndex(9) };
const VERIFY: BlockQuery = BlockQuery::Verify { store: StoreId(2), view: View::Live, from: BlockIndex(0) };

/// Returns the answer that a healthy in-sync replica would give to `request`.
fn in_order(request: &Request) -> Answer {
    match request {
        Request::Read { .. } => Answer::Data,
        Request::Verify { .. } => Answer::Verified { checked: 1, damaged: Vec::new(), next: None },
        _ => Answer::Blocks { blocks: Vec::new(), full: false },
    }
}

/// Runs an owner command against three scripted replicas that reply with `answer` after `delays`. Returns the command's
/// error if any, its duration, and the number of requests sent.
fn outcome(
    command: Command,
    delays: [Duration; 3],
    answer: fn(&Request) -> Answer,
) -> (Option<VolumeError>, Duration, usize) {
    let mut script = Script::new(2);
    let id = script.command(command);
    let mut answered = Vec::new();
    while !script.replied.contains(&id) {
        assert!(script.now < PATIENCE, "no reply, after {} requests", script.asked.len());
        script.now += TICK;
        script.input(Input::Tick);
        for (index, (at, store, generation, request)) in script.asked.clone().into_iter().enumerate() {
            let (Request::Read { id, .. } | Request::Allocated { id, .. } | Request::Verify { id, .. }) =
                request
            else {
                continue;
            };
            if at + delays[(store.0 - 1) as usize] <= script.now && !answered.contains(&index) {
                answered.push(index);
                let response = Response::Answer { id, answer: answer(&request) };
                script.input(Input::Received { store, generation, response, data: vec![0; BLOCK].into() });
            }
        }
    }
    (script.unread.pop(), script.now, script.asked.len())
}

#[test]
fn members_that_are_all_late_are_heard_at_last_and_not_called_damaged() {
    for command in [READ, Command::Query { look: ALLOCATED }] {
        assert_eq!(outcome(command, [LATE; 3], in_order).0, None);
    }
}

#[test]
fn a_member_in_whose_place_nobody_can_answer_is_asked_once() {
    assert_eq!(outcome(Command::Query { look: VERIFY }, [LATE; 3], in_order), (None, LATE, 1));
}

#[test]
fn a_member_that_says_nothing_is_passed_over_soon() {
    let delays = [PATIENCE, Duration::ZERO, Duration::ZERO];
    assert_eq!(outcome(READ, delays, in_order), (None, Duration::from_secs(2), 2));
    assert_eq!(
        outcome(Command::Query { look: ALLOCATED }, delays, in_order),
        (None, Duration::from_secs(5), 2)
    );
}

#[test]
fn what_all_members_call_damaged_is_damaged() {
    for command in [READ, Command::Query { look: ALLOCATED }] {
        let (error, _, asked) = outcome(command, [Duration::ZERO; 3], |_| Answer::Damaged);
        assert_eq!((error, asked), (Some(VolumeError::Damaged { block: 0 }), 3));
    }
}

#[test]
fn reads_avoid_a_hung_replica_until_it_answers() {
    let mut script = Script::new(2);
    let read = |script: &mut Script| {
        script.command(READ);
        script.asked.last().map(|(_, store, generation, _)| (*store, *generation)).unwrap()
    };
    let (store, generation) = read(&mut script);
    wait(&mut script, Duration::from_secs(3));
    assert_ne!(read(&mut script).0, store);
    let response = Response::Watermark { written: Sequence(0), durable: Sequence(0), full: false };
    script.input(Input::Received { store, generation, response, data: Bytes::new() });
    assert_eq!(read(&mut script).0, store);
}
