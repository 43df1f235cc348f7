//! Test data in which every byte of a sector derives from a write's stamp and the sector's position, so that a timeline
//! can record a volume's content as a few runs of sectors.

use crate::observation::Run;

pub const SECTOR_BYTES: usize = 512;

/// Placeholder stamp for a sector whose content matches no write, because it is torn, damaged or misplaced.
const GARBAGE: u64 = u64::MAX;

/// Returns the test data for a run of sectors that starts at sector `first`, derived from the run's write stamp. Stamp
/// 0 yields zeros.
pub fn bytes(first: usize, run: Run) -> Vec<u8> {
    const WORDS: usize = SECTOR_BYTES / size_of::<u64>();
    let word = |at: usize| match at % WORDS {
        0 => run.stamp,
        _ => run.stamp.wrapping_mul((at as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1),
    };
    (first * WORDS..(first + run.sectors) * WORDS).flat_map(|at| word(at).to_le_bytes()).collect()
}

/// Decodes a volume's content into runs of consecutive sectors that carry the same write stamp.
pub fn runs(content: &[u8]) -> Vec<Run> {
    let mut runs: Vec<Run> = Vec::new();
    for (at, sector) in content.chunks(SECTOR_BYTES).enumerate() {
        let stamp = sector.first_chunk().map_or(GARBAGE, |first| u64::from_le_bytes(*first));
        let stamp = if bytes(at, Run { sectors: 1, stamp }) == sector { stamp } else { GARBAGE };
        match runs.last_mut() {
            Some(last) if last.stamp == stamp => last.sectors += 1,
            _ => runs.push(Run { sectors: 1, stamp }),
        }
    }
    runs
}

#[cfg(test)]
mod unit_tests {
    use super::*;

    #[test]
    fn every_changed_byte_and_every_misplaced_sector_shows() {
        let (zeros, data) = (Run { sectors: 1, stamp: 0 }, Run { sectors: 2, stamp: 7 });
        let content = [bytes(0, zeros), bytes(1, data)].concat();
        assert_eq!(runs(&content), [zeros, data]);
        for at in 0..content.len() {
            let mut changed = content.clone();
            changed[at] ^= 1;
            assert!(runs(&changed).iter().any(|run| run.stamp == GARBAGE), "byte {at}");
        }
        assert_eq!(runs(&content[SECTOR_BYTES..]), [Run { sectors: 2, stamp: GARBAGE }]);
    }
}
