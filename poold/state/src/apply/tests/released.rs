//! Replay tests for logs written by released versions. A host replays the log since its last snapshot at startup, also
//! after an upgrade, so every entry must produce the same state as it did in the release that wrote it.
//!
//! `form/promised/level-N.log` was recorded with the release that has level N. It holds the length-prefixed logs of
//! several pools. Each log is a sequence of length-prefixed entries, each followed by the hash of the resulting state.

use crate::{Entry, PoolState, form};

/// Length in bytes of each pool state hash in the recorded logs.
const HASH_BYTES: usize = 8;

fn part<'a>(bytes: &mut &'a [u8]) -> &'a [u8] {
    let (length, rest) = bytes.split_first_chunk::<4>().expect("a length");
    let (part, rest) = rest.split_at(u32::from_le_bytes(*length) as usize);
    *bytes = rest;
    part
}

/// Replays a file of recorded Raft logs, one per pool, and returns the number of pools and of log entries.
fn replay(mut file: &[u8]) -> (usize, usize) {
    let (mut pools, mut entries) = (0, 0);
    while !file.is_empty() {
        let mut log = part(&mut file);
        let mut state = PoolState::default();
        // Index 1 is Raft's own first entry, which carries no command.
        state.note_applied(1);
        while !log.is_empty() {
            let entry = Entry::decode(part(&mut log)).expect("it was written there");
            let result = state.apply(state.revision + 1, &entry);
            let (hash, rest) = log.split_at(HASH_BYTES);
            log = rest;
            let bytes = form::write(&state, state.settings.feature_level, "0.1.0").expect("it is plain data");
            let same = blake3::hash(&bytes).as_bytes()[..HASH_BYTES] == *hash;
            assert!(
                same,
                "pool {pools}, entry {}: {:?} gives another state; it answers {result:?}",
                state.revision, entry.command
            );
            entries += 1;
        }
        pools += 1;
    }
    (pools, entries)
}

#[test]
fn a_log_of_level_4_gives_the_state_that_it_gave_there_byte_for_byte() {
    let (pools, entries) = replay(include_bytes!("../../form/promised/level-4.log"));
    assert!(pools == 10 && entries > 2_000, "{entries} entries of {pools} pools");
}

#[test]
fn a_log_of_level_5_gives_the_state_that_it_gave_there_byte_for_byte() {
    let (pools, entries) = replay(include_bytes!("../../form/promised/level-5.log"));
    assert!(pools > 50 && entries > 2_000, "{entries} entries of {pools} pools");
}

#[test]
fn a_log_of_level_6_gives_the_state_that_it_gave_there_byte_for_byte() {
    let (pools, entries) = replay(include_bytes!("../../form/promised/level-6.log"));
    assert!(pools > 50 && entries > 2_000, "{entries} entries of {pools} pools");
}
