//! Mutation fuzzer for every decoder of the block store. It mutates valid inputs deterministically from a seed.
//!
//! ```text
//!  corpus ─▶ random mutations ─▶ fix checksums, to get past the first check ─▶ decoder: must not panic
//! ```
//! If a decoder panics, the fuzzer prints the seed and the input. `FUZZ_SEED` sets the seed and `FUZZ_RUNS` the number
//! of inputs:
//!
//! ```text
//!  FUZZ_SEED=7 FUZZ_RUNS=10000000 cargo test --release -p storage --lib fuzz
//! ```
//! The fuzzer is deliberately not coverage-guided, which would need a compiler that this project does not use.

mod targets;

use crate::simulation::histories::env_number;
use sim_core::random::Random;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

/// Maximum number of mutations per input; more would only produce noise.
const MUTATIONS_MAX: u64 = 6;

/// Maximum size of a fuzz input in bytes.
const INPUT_BYTES_MAX: usize = 64 << 10;

/// Maximum number of bytes that one mutation removes or duplicates.
const RUN_BYTES_MAX: u64 = 64;

/// Boundary values that tend to trigger arithmetic overflows.
const EDGES: [u64; 12] = [
    0,
    1,
    0x7f,
    0xff,
    0x1000,
    0xffff,
    1 << 20,
    u32::MAX as u64,
    1 << 32,
    i64::MAX as u64,
    u64::MAX - 1,
    u64::MAX,
];

/// A decoder under test. It must return without panicking for any input.
type Decode = Box<dyn Fn(&[u8])>;

/// A fuzz target: a decoder and its corpus.
struct Target {
    name: &'static str,
    /// Valid inputs that the fuzzer mutates.
    corpus: Vec<Vec<u8>>,
    /// Recomputes the checksums of a mutated fuzz input.
    fix_checksums: fn(&mut [u8]),
    decode: Decode,
}

impl Target {
    fn run(&self, runs: u64) {
        let seed = env_number("FUZZ_SEED").unwrap_or(20_261_128);
        let mut random = Random::new(seed);
        self.corpus.iter().for_each(|input| (self.decode)(input));
        for run in 0..env_number("FUZZ_RUNS").unwrap_or(runs) {
            let mut input = random.pick(&self.corpus).clone();
            for _ in 0..=random.below(MUTATIONS_MAX) {
                self.mutate(&mut input, &mut random);
            }
            if random.percent(70) {
                (self.fix_checksums)(&mut input);
            }
            if let Err(panic) = catch_unwind(AssertUnwindSafe(|| (self.decode)(&input))) {
                let hex: String = input.iter().map(|byte| format!("{byte:02x}")).collect();
                eprintln!("{}: FUZZ_SEED={seed}, input {run}: {hex}", self.name);
                resume_unwind(panic);
            }
        }
    }

    fn mutate(&self, input: &mut Vec<u8>, random: &mut Random) {
        let at = random.below(input.len() as u64 + 1) as usize;
        let run = random.below(RUN_BYTES_MAX) as usize;
        match random.below(8) {
            0 | 1 if at < input.len() => input[at] ^= 1 << random.below(8),
            2 if at < input.len() => input[at] = *random.pick(&EDGES) as u8,
            3 | 4 => put_number(input, at, random),
            5 => {
                let end = (at + run).min(input.len());
                input.drain(at..end);
            }
            6 => {
                let end = (at + run).min(input.len());
                let copy = input[at..end].to_vec();
                input.splice(at..at, copy);
            }
            7 if random.percent(50) => input.truncate(at),
            _ => {
                let other = random.pick(&self.corpus);
                let from = random.below(other.len() as u64 + 1) as usize;
                input.truncate(at);
                input.extend_from_slice(&other[from..]);
            }
        }
        input.truncate(INPUT_BYTES_MAX);
    }
}

/// Overwrites the input at `at` with a boundary value of random width and byte order.
fn put_number(input: &mut [u8], at: usize, random: &mut Random) {
    let number = *random.pick(&EDGES);
    let width = *random.pick(&[2, 4, 8]);
    let bytes = if random.percent(50) { number.to_le_bytes() } else { number.to_be_bytes() };
    let bytes = if bytes[0] == 0 { &bytes[8 - width..] } else { &bytes[..width] };
    for (byte, new) in input.iter_mut().skip(at).zip(bytes) {
        *byte = *new;
    }
}

#[test]
fn a_decoder_that_panics_is_found() {
    let reaches = |bytes: &[u8]| assert!(bytes.first() != Some(&0xff) || bytes.len() < 4, "found");
    let target =
        Target { name: "test", corpus: vec![vec![1; 8]], fix_checksums: |_| {}, decode: Box::new(reaches) };
    assert!(catch_unwind(AssertUnwindSafe(|| target.run(10_000))).is_err());
}
