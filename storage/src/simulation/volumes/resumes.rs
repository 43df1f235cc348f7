//! Resyncs that advance one fetch at a time, so that snapshots, new owners, divergence and power cuts interrupt them.

use super::lab::Lab;
use super::steps::{Step, any_step};
use crate::safety::Rule;
use crate::simulation::histories::{catch_panics, env_number};
use bytes::Bytes;
use types::StoreId;

const SEEDS: u64 = 100;

impl Lab {
    fn serve_a_fetch(&mut self) {
        let held = self.held.as_mut().unwrap();
        held.retain(|(generation, _)| self.conns.contains_key(generation));
        if !held.is_empty() {
            let index = if self.random.percent(80) { 0 } else { held.len() - 1 };
            let (generation, request) = held.remove(index);
            self.serve(generation, request, Bytes::new());
            self.run();
        }
    }

    fn interrupt(&mut self) -> Result<(), String> {
        let (volume, ops) = (self.random.below(60) as usize, self.random.below(1 << 32));
        let (&id, first) = self.volumes.first_key_value().unwrap();
        let is_member = first
            .pool
            .isr
            .iter()
            .any(|it| it.store == StoreId(1) && it.incarnation == self.incarnation_of(it.store));
        let step = match self.random.below(100) {
            0..10 => Step::Remake { volume, store: 3 },
            10..14 => Step::PowerCut { store: 3 },
            14..18 => Step::Checkpoint { store: 3 },
            18..22 if is_member && self.has_members_besides(StoreId(3), 2) => {
                return self.diverge(id, StoreId(1), ops);
            }
            _ => any_step(&mut self.random),
        };
        match step {
            Step::Create | Step::Delete { .. } | Step::Generations { .. } | Step::Stop { .. } => Ok(()),
            step => self.do_step(step).map_err(|error| format!("{step:?}: {error}")),
        }
    }
}

fn run(seed: u64) -> Result<(), String> {
    catch_panics(|| {
        let mut lab = Lab::new(seed);
        lab.do_step(Step::Create)?;
        for first in [0, 4, 8, 12, 16, 20] {
            lab.do_step(Step::Write { volume: 0, first, count: 1, zero: false })?;
        }
        lab.held = Some(Vec::new());
        for _ in 0..60 {
            lab.interrupt()?;
            lab.tick();
            (0..lab.random.below(3)).for_each(|_| lab.serve_a_fetch());
            lab.check_hosts()?;
        }
        for (generation, request) in lab.held.take().unwrap() {
            lab.serve(generation, request, Bytes::new());
        }
        lab.finish()
    })
}

#[test]
fn interrupted_resyncs_produce_equal_replicas() {
    let (first, seeds) = (env_number("LAB_SEED").unwrap_or(0), env_number("LAB_SEEDS").unwrap_or(SEEDS));
    for seed in first..first + seeds {
        assert_eq!(run(seed), Ok(()), "LAB_SEED={seed}");
    }
}

#[test]
fn each_rule_for_resuming_is_needed() {
    for rule in [Rule::ResumeCutsTail, Rule::ResumeCopiesChanges] {
        let differs =
            |seed| rule.taken_out(|| run(seed)).is_err_and(|error| error.contains("it was written with"));
        assert!((0..10 * SEEDS).any(differs), "{rule:?}");
    }
}
