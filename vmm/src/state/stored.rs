//! Layout of a suspended machine in a volume.
//!
//! ```text
//!  0 ................ bytes of memory        page N at block N; zero pages are left unallocated
//!  bytes of memory .. + 24                   "poolmem1" │ u64 pages │ u64 bytes of the state     (little endian)
//!                 .. + 24 + bytes of state   the state in the named migration format: "vmstate" 5 …
//! ```
//! Each page has a fixed offset, so a guest can resume before its memory has been read. Future releases must read this
//! data, so neither this layout nor the meaning of state version 5 ever changes; the sample `promised/stored-1.machine`
//! enforces that. New information goes into a field of the state, under its compatibility rules.
//!
//! `UPDATE_SAMPLES=1 cargo test -p vmm --test machine everything_it_can_have` writes that sample. It must not change
//! once a release has this format.

use super::encoding::STATE_BYTES_MAX;
use super::parts::MachineState;
use crate::state_error::StateError;
use types::limits::{BLOCK_BYTES, STORED_STATE_BYTES};

const MAGIC: &[u8; 8] = b"poolmem1";

/// Size in bytes of the header that precedes the machine state in a suspended VM's memory volume.
pub const HEAD_BYTES: usize = 24;

const _: () =
    assert!((HEAD_BYTES + STATE_BYTES_MAX).next_multiple_of(BLOCK_BYTES) as u64 <= STORED_STATE_BYTES);

/// Builds the header and state that follow `pages` pages of memory, padded to whole blocks. `state` is the output of
/// [`MachineState::encode`].
#[must_use]
pub fn write(state: &[u8], pages: u64) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    bytes.extend(pages.to_le_bytes());
    bytes.extend((state.len() as u64).to_le_bytes());
    bytes.extend(state);
    bytes.resize(bytes.len().next_multiple_of(BLOCK_BYTES), 0);
    bytes
}

/// Parses the header of a suspended VM's saved state at the start of `head`, and returns the state's size in bytes.
///
/// # Errors
/// The header is missing or invalid, or belongs to a machine with a different memory size.
pub fn state_bytes(head: &[u8], pages: u64) -> Result<usize, StateError> {
    let number = |at: usize| head.get(at..at + 8)?.try_into().ok().map(u64::from_le_bytes);
    let (Some(stored), Some(bytes), true) = (number(8), number(16), head.starts_with(MAGIC)) else {
        return Err(StateError::decode("the volume holds no suspended machine"));
    };
    if stored != pages {
        return Err(StateError::decode(format!("it has {stored} pages of memory, but this VM has {pages}")));
    }
    let bytes = usize::try_from(bytes).ok().filter(|bytes| (1..=STATE_BYTES_MAX).contains(bytes));
    bytes.ok_or_else(|| StateError::decode("its length makes no sense"))
}

/// Decodes the machine state of a suspended VM, as encoded by [`write`].
///
/// # Errors
/// The data is truncated, belongs to another machine, or contains something that this release doesn't know.
pub fn read(bytes: &[u8], pages: u64) -> Result<MachineState, StateError> {
    let length = state_bytes(bytes, pages)?;
    let state = bytes.get(HEAD_BYTES..HEAD_BYTES + length);
    MachineState::decode(state.ok_or_else(|| StateError::decode("it was cut off"))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORED: &[u8] = include_bytes!("promised/stored-1.machine");

    fn pages() -> u64 {
        u64::from_le_bytes(STORED[8..16].try_into().unwrap())
    }

    #[test]
    fn a_machine_that_was_stored_by_the_first_release_that_could_is_read_for_ever() {
        let state = read(STORED, pages()).unwrap();
        assert_eq!(state.vcpus.len(), 1);
        let again = write(&state.encode().unwrap(), pages());
        assert!(again == STORED, "what is stored is written otherwise than it was promised");
    }

    #[test]
    fn what_is_no_machine_or_another_one_is_refused() {
        let refusal = |bytes: &[u8], pages| match read(bytes, pages) {
            Err(error) => error.to_string(),
            Ok(_) => panic!("it was read"),
        };
        assert!(refusal(&[0; BLOCK_BYTES], pages()).contains("no suspended machine"));
        assert!(refusal(&STORED[..10], pages()).contains("no suspended machine"));
        assert!(refusal(STORED, pages() + 1).contains(&format!("{} pages", pages())));
        assert!(refusal(&STORED[..HEAD_BYTES + 9], pages()).contains("cut off"));
        for bytes in [0, STATE_BYTES_MAX as u64 + 1, u64::MAX] {
            let mut changed = STORED.to_vec();
            changed[16..24].copy_from_slice(&bytes.to_le_bytes());
            assert!(refusal(&changed, pages()).contains("makes no sense"), "{bytes}");
        }
    }

    #[test]
    fn a_clock_that_rests_does_not_make_up_for_the_time() {
        let mut state = read(STORED, pages()).unwrap();
        state.ignore_elapsed_time();
        assert_eq!(state.chips.clock.realtime_ns, None);
    }
}
