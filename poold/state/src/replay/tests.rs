//! Replays the logs of released versions. A host replays its log since the last snapshot at each start, also after an
//! upgrade, so every entry must give the state that it gave in release 0.4.
//!
//! The files `form/promised/*.log` hold the length-prefixed logs of several pools. A log is a sequence of length-prefixed
//! entries, each followed by the hash of the state that release 0.4 derives. An empty entry has no command. If the pool began
//! below level 7, the hash leaves out the wording.

use super::*;
use crate::{
    Entry,
    command::{HostCommand, PoolCommand},
    features::NEWEST,
    fixture::Pool,
    state::{EventCause, FIRST_HOST, HaPolicy},
};
use serde_reflection::{Samples, Tracer, TracerConfig};
use std::cell::{Cell, RefCell};

/// Length in bytes of each pool state hash in the recorded logs.
const HASH_BYTES: usize = 8;

thread_local! {
    /// The rule that `apply` is made to ignore.
    static DROPPED: Cell<Option<OldRule>> = const { Cell::new(None) };
    /// The rules that `apply` has asked for.
    static ASKED: RefCell<Vec<OldRule>> = const { RefCell::new(Vec::new()) };
}

pub(super) fn is_kept(rule: OldRule) -> bool {
    ASKED.with_borrow_mut(|asked| {
        if !asked.contains(&rule) {
            asked.push(rule);
        }
    });
    DROPPED.get() != Some(rule)
}

fn part<'a>(bytes: &mut &'a [u8]) -> &'a [u8] {
    let (length, rest) = bytes.split_first_chunk::<4>().expect("a length");
    let (part, rest) = rest.split_at(u32::from_le_bytes(*length) as usize);
    *bytes = rest;
    part
}

fn hash(state: &PoolState, has_wording: bool) -> blake3::Hash {
    let mut bytes = Vec::new();
    match has_wording {
        true => named::append(&mut bytes, state).unwrap(),
        false => rmpv::encode::write_value(&mut bytes, &state.without_wording()).unwrap(),
    }
    blake3::hash(&bytes)
}

/// Replays one pool's log, and passes each entry to `each`, with the states before and after it.
fn replay_pool(mut log: &[u8], mut each: impl FnMut(&PoolState, &Entry, &PoolState)) {
    let (mut state, mut has_wording) = (PoolState::default(), false);
    // Index 1 is Raft's own first entry, which carries no command.
    state.note_applied(1);
    while !log.is_empty() {
        let (bytes, before) = (part(&mut log), state.clone());
        let expected = log.split_off(..HASH_BYTES).expect("a hash");
        if bytes.is_empty() {
            state.note_applied(before.revision + 1);
            continue;
        }
        let entry = Entry::decode(bytes).expect("a release wrote it");
        ASKED.take();
        let result = state.apply(before.revision + 1, &entry);
        has_wording |= !before.settings.is_initialised() && state.settings.feature_level >= OLDEST;
        assert!(
            hash(&state, has_wording).as_bytes()[..HASH_BYTES] == *expected,
            "entry {}: {:?} gives another state; it answers {result:?}",
            state.revision,
            entry.command
        );
        each(&before, &entry, &state);
    }
}

/// Replays a file of logs, and returns the number of entries.
fn replay(mut file: &[u8], mut each: impl FnMut(&PoolState, &Entry, &PoolState)) -> usize {
    let mut entries = 0;
    while !file.is_empty() {
        replay_pool(part(&mut file), |before, entry, after| {
            entries += 1;
            each(before, entry, after);
        });
    }
    entries
}

#[test]
fn logs_of_level_4_give_the_same_state_apart_from_wording() {
    assert!(replay(include_bytes!("../form/promised/level-4.log"), |_, _, _| ()) > 2_000);
}

#[test]
fn logs_of_level_5_give_the_same_state_apart_from_wording() {
    assert!(replay(include_bytes!("../form/promised/level-5.log"), |_, _, _| ()) > 2_000);
}

#[test]
fn logs_of_level_6_give_the_same_state_apart_from_wording() {
    assert!(replay(include_bytes!("../form/promised/level-6.log"), |_, _, _| ()) > 2_000);
}

#[test]
fn logs_of_level_7_give_the_same_state_byte_for_byte_and_reach_no_old_rule() {
    let entries = replay(include_bytes!("../form/promised/level-7.log"), |before, entry, _| {
        // A pool has no level before its first entry.
        if before.settings.is_initialised() {
            assert_eq!(ASKED.take(), [], "{:?}", entry.command);
        }
    });
    assert!(entries > 2_000);
}

/// Returns the rules without which the entry gives another state.
fn needed_rules(before: &PoolState, entry: &Entry, after: &PoolState) -> Vec<OldRule> {
    let is_needed = |rule: &OldRule| {
        let mut other = before.clone();
        DROPPED.set(Some(*rule));
        let _ = other.apply(after.revision, entry);
        DROPPED.set(None);
        other != *after && other.without_wording() != after.without_wording()
    };
    ASKED.take().into_iter().filter(is_needed).collect()
}

#[test]
fn each_old_rule_has_a_stored_log_that_needs_it() {
    let (_, mut unproved) =
        Tracer::new(TracerConfig::default()).trace_type::<OldRule>(&Samples::new()).unwrap();
    replay(include_bytes!("../form/promised/old-rules.log"), |before, entry, after| {
        let needed = needed_rules(before, entry, after);
        unproved.retain(|rule| !needed.contains(rule));
    });
    // That rule needs the state of a recovered pool, which no log leads to. The tests of the recovery replay it.
    assert_eq!(unproved, [OldRule::EarlyReplicaDrop]);
}

#[test]
fn a_stored_pool_does_nothing_but_its_conversion_which_needs_no_report_of_its_hosts() {
    for level in 4..OLDEST {
        let mut pool = Pool::at_level(3, level);
        let mut offline = pool.state.clone();
        offline.convert_offline();
        let cordon = HostCommand::CordonHost { host: FIRST_HOST }.into();
        assert!(pool.state.defers(&Govern::RaiseFeatureLevel { level: NEWEST }.into()));
        // A daemon that is killed after any step continues with the next one.
        while pool.state.awaits_conversion() {
            let step = pool.state.conversion().remove(0);
            assert!(pool.state.defers(&cordon) && !pool.state.defers(&step));
            pool.accept(step);
        }
        assert!(!pool.state.defers(&cordon));
        assert_eq!([0, NEWEST].map(|level| pool.state.is_too_old(FIRST_HOST, level)), [true, false]);
        assert_eq!(
            (pool.state.settings.feature_level, pool.state.settings.predates_pci),
            (OLDEST, level == 4)
        );
        assert!(offline.settings == pool.state.settings && offline.level_supported() == Some(OLDEST));
    }
}

#[test]
fn events_have_the_same_causes_whether_they_are_recorded_at_level_8_or_derived_from_texts() {
    for level in [OLDEST, NEWEST] {
        let mut pool = Pool::at_level(3, level);
        let hosts = pool.hosts();
        pool.running_vm("web", hosts[1], HaPolicy::Restart);
        let outage = pool.now_ms..pool.now_ms + 60_000;
        pool.now_ms = outage.end;
        pool.accept(HostCommand::HostLost { host: hosts[1] }.into());
        pool.accept(PoolCommand::SetRecoveryHold.into());
        pool.accept(PoolCommand::HaResume.into());
        pool.accept(crate::alerts::outage::notice(&pool.state, &outage, pool.now_ms).unwrap());
        let causes =
            |state: &PoolState| Vec::from_iter(state.events.iter().filter_map(|it| state.cause_of(it)));
        let expected = [EventCause::HostDown, EventCause::HoldSet, EventCause::Outage];
        assert_eq!(causes(&pool.state), expected);
        assert_eq!(pool.state.events.iter().any(|it| it.cause.is_some()), level == NEWEST);
        if level == OLDEST {
            pool.state.events = pool.state.events.filtered(
                |_| true,
                |it| {
                    it.message = it
                        .message
                        .replace("went down", "was lost")
                        .replace("hosts was lost", "hosts vanished")
                },
            );
            for host in hosts {
                pool.accept(
                    Govern::SetHostVersion { host, version: "0.5.0".into(), feature_level: NEWEST }.into(),
                );
            }
            pool.accept(Govern::RaiseFeatureLevel { level: NEWEST }.into());
            assert_eq!(causes(&pool.state), expected);
        }
    }
}
