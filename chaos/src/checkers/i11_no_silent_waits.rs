//! I11: nothing waits in silence. An object that makes no progress towards its wanted state shows a problem, and an alert is
//! pending.

use std::collections::BTreeMap;

use super::{Violation, i1_single_copy::RAN_NS};
use crate::observation::{Observation, Seen};

pub const SILENCE_MS_MAX: u64 = 30_000;
/// After a longer gap between two answers, all waits begin again. A pool without a quorum records nothing.
const GAP_MS_MAX: u64 = 10_000;

/// Reports each object that has stood at one step for too long without a problem or an alert.
#[must_use]
pub fn check(observations: &[Observation]) -> Vec<Violation> {
    let mut steps = BTreeMap::<&str, (&str, u64)>::new();
    let (mut vcpu_times, mut last_ran_ms) = (BTreeMap::new(), BTreeMap::new());
    let (mut violations, mut last_ms) = (BTreeMap::new(), 0);
    for Observation { at_ms, seen } in observations {
        match seen {
            Seen::Copy { copy, vcpu_ns, .. } => {
                if vcpu_times
                    .insert(copy, *vcpu_ns)
                    .is_some_and(|last| vcpu_ns.saturating_sub(last) >= RAN_NS)
                {
                    last_ran_ms.insert(copy.vm, *at_ms);
                }
            }
            Seen::Waits { waits } => {
                let mut known = std::mem::take(&mut steps);
                known.retain(|_, _| at_ms - last_ms <= GAP_MS_MAX);
                last_ms = *at_ms;
                for wait in waits {
                    let same = known.get(wait.object.as_str()).filter(|(step, _)| *step == wait.step);
                    let ran_ms = wait.running_vm.and_then(|vm| last_ran_ms.get(&vm)).copied();
                    let since_ms = same.map_or(*at_ms, |(_, since_ms)| *since_ms).max(ran_ms.unwrap_or(0));
                    steps.insert(&wait.object, (&wait.step, since_ms));
                    if at_ms - since_ms > SILENCE_MS_MAX && (wait.problem.is_empty() || !wait.has_alert) {
                        let lack = if wait.problem.is_empty() { "a problem" } else { "an alert" };
                        let text = format!(
                            "{} has been {} since {since_ms} ms without {lack}",
                            wait.object, wait.step
                        );
                        violations
                            .entry((&wait.object, since_ms))
                            .or_insert(Violation::new("I11", *at_ms, text));
                    }
                }
            }
            _ => {}
        }
    }
    violations.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::super::examples::{at, copy};
    use super::*;
    use crate::observation::Wait;

    /// Returns a minute of answers, with the wait that `change` makes of a silent one at each second.
    fn minute(change: impl Fn(u64, &mut Wait)) -> Vec<Observation> {
        let answer = |second| {
            let mut wait = Wait { object: "vm a".to_owned(), step: "starting".to_owned(), ..Wait::default() };
            change(second, &mut wait);
            at(second * 1000, Seen::Waits { waits: vec![wait] })
        };
        (0..60).map(answer).collect()
    }

    #[test]
    fn a_wait_without_progress_needs_a_problem_and_an_alert() {
        assert_eq!(check(&minute(|_, _| {})).len(), 1);
        assert_eq!(check(&minute(|_, wait| wait.has_alert = true)).len(), 1);
        assert_eq!(check(&minute(|_, wait| wait.problem = "cause".to_owned())).len(), 1);
        assert_eq!(check(&minute(|_, wait| (wait.problem, wait.has_alert) = ("cause".to_owned(), true))), []);
        assert_eq!(check(&minute(|second, wait| wait.step += &(second / 25).to_string())), []);
        let mut without_quorum = minute(|_, _| {});
        without_quorum.drain(20..35);
        assert_eq!(check(&without_quorum), []);
    }

    #[test]
    fn a_vm_that_is_shown_as_running_waits_while_its_guest_stands_still() {
        let mut seen = minute(|_, wait| wait.running_vm = Some(1));
        assert_eq!(check(&seen).len(), 1);
        let scan = |second: u64| Seen::Copy { copy: copy(1, "h1"), from_ms: 0, vcpu_ns: second * RAN_NS };
        seen.extend((0..60).map(|second| at(second * 1000, scan(second))));
        seen.sort_by_key(|observation| observation.at_ms);
        assert_eq!(check(&seen), []);
    }
}
