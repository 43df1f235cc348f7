//! Hosts replay the log since their last snapshot when they start, after an upgrade, too: whatever a released version has put into it
//! must give the same state as it did there.
//!
//! `form/promised/level-N.log` was recorded with the release that has level N. It holds the logs of several pools, each after its
//! length. A log is a sequence of entries, each after its length and followed by the hash of the resulting state.

use crate::{Entry, PoolState, form};

/// Bytes of each hash.
const HASH_BYTES: usize = 8;

fn part<'a>(bytes: &mut &'a [u8]) -> &'a [u8] {
    let (length, rest) = bytes.split_first_chunk::<4>().expect("a length");
    let (part, rest) = rest.split_at(u32::from_le_bytes(*length) as usize);
    *bytes = rest;
    part
}

/// Replays a recorded file, and returns the number of its pools and entries.
fn replay(mut file: &[u8]) -> (usize, usize) {
    let (mut pools, mut entries) = (0, 0);
    while !file.is_empty() {
        let mut log = part(&mut file);
        let mut state = PoolState::default();
        // The first entry is the log's own.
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
