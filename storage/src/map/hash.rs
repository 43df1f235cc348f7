//! A fast hash for small keys, since every read looks up several map pages.
//!
//! Guests choose which blocks they write, so the hash is keyed randomly to keep them from causing collisions.

use std::hash::{BuildHasher, Hasher, RandomState};

/// Multiplier of the hash's final mixing step. Without that step, about 1 % of the random hash keys make half of all
/// map pages collide.
const LAST_FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;

/// Builds hashers that share the same random keys.
#[derive(Debug, Clone)]
pub struct QuickHash {
    begin: u64,
    factor: u64,
}

impl Default for QuickHash {
    fn default() -> Self {
        let random = RandomState::new();
        Self { begin: random.hash_one(1_u8), factor: random.hash_one(2_u8) | 1 }
    }
}

impl BuildHasher for QuickHash {
    type Hasher = QuickHasher;

    fn build_hasher(&self) -> QuickHasher {
        QuickHasher { state: self.begin, factor: self.factor }
    }
}

/// Returns the XOR of the two halves of a 128-bit product.
fn folded(number: u64, factor: u64) -> u64 {
    let product = u128::from(number) * u128::from(factor);
    product as u64 ^ (product >> 64) as u64
}

/// A folded-multiply hasher for integer keys.
#[derive(Debug)]
pub struct QuickHasher {
    state: u64,
    factor: u64,
}

impl Hasher for QuickHasher {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u8(*byte));
    }

    fn write_u8(&mut self, number: u8) {
        self.write_u64(number.into());
    }

    fn write_u64(&mut self, number: u64) {
        self.state = folded(self.state ^ number, self.factor);
    }

    fn finish(&self) -> u64 {
        folded(self.state, LAST_FACTOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::{PageKey, TreeId};
    use std::collections::HashSet;

    #[test]
    fn pages_side_by_side_and_of_many_trees_spread_evenly() {
        for _ in 0..100 {
            let hash = QuickHash::default();
            let keys = (0..64_u64).flat_map(|tree| (0..64).map(move |index| (tree << 20, index << 8)));
            let key = |(tree, index)| PageKey { tree: TreeId(tree), level: 0, index };
            let hashes: Vec<u64> = keys.map(|place| hash.hash_one(key(place))).collect();
            for shift in [0, 52] {
                let places: HashSet<u64> = hashes.iter().map(|hash| hash >> shift & 0xfff).collect();
                // With a uniform hash, n keys are expected to hit 63 % of n buckets.
                assert!((2_400..2_800).contains(&places.len()), "{} of 4,096 places", places.len());
            }
        }
    }
}
