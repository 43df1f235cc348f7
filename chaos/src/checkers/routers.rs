//! I1 for routers: at most one router of a network passes frames at any instant.

use super::Violation;
use crate::observation::{Observation, Seen};
use std::collections::BTreeSet;

/// Reports the first time that two routers of each network answered the same probe.
#[must_use]
pub fn check(observations: &[Observation]) -> Vec<Violation> {
    let mut reported = BTreeSet::new();
    let violations = observations.iter().filter_map(|observation| match &observation.seen {
        Seen::Router { network, twice: 1.., .. } if reported.insert(network) => Some(Violation::new(
            "I1",
            observation.at_ms,
            format!("network {network}: two routers answered at once"),
        )),
        _ => None,
    });
    violations.collect()
}

#[cfg(test)]
mod tests {
    use super::super::examples::at;
    use super::*;

    #[test]
    fn a_probe_with_two_answers_is_reported_once() {
        let samples = [(1, 0), (2, 1), (3, 5)]
            .map(|(ms, twice)| at(ms, Seen::Router { network: "back".into(), answered: 9, twice }));
        assert_eq!(Vec::from_iter(check(&samples).iter().map(|it| it.at_ms)), [2]);
    }
}
