//! Checks invariant I8: a command that is refused changes nothing.

use super::Violation;
use crate::observation::{Observation, Seen};

/// Returns a violation for each command that the pool refused but that still changed the observed state.
#[must_use]
pub fn check(observations: &[Observation]) -> Vec<Violation> {
    let changed = |observation: &Observation| {
        let Seen::Refused { command, before, after, .. } = &observation.seen else { return None };
        let gone = before.iter().filter(|item| !after.contains(item)).map(|item| format!("-{item}"));
        let new = after.iter().filter(|item| !before.contains(item)).map(|item| format!("+{item}"));
        let changes: Vec<String> = gone.chain(new).collect();
        let text = format!("`{command}` was refused and changed: {}", changes.join(", "));
        (!changes.is_empty()).then(|| Violation::new("I8", observation.at_ms, text))
    };
    observations.iter().filter_map(changed).collect()
}

#[cfg(test)]
mod tests {
    use super::super::examples::at;
    use super::*;

    #[test]
    fn a_refused_command_that_changes_something_is_found() {
        let refused = |after: &[&str]| {
            let items = |items: &[&str]| items.iter().map(|&item| item.to_owned()).collect();
            let (command, said) = ("poolctl host forget h".to_owned(), "no".to_owned());
            at(1, Seen::Refused { command, said, before: items(&["h1", "h2"]), after: items(after) })
        };
        assert_eq!(check(&[refused(&["h1", "h2"])]), []);
        let violations = check(&[refused(&["h1", "h3"])]);
        assert!(violations.len() == 1 && violations[0].text.ends_with("-h2, +h3"), "{violations:?}");
    }
}
