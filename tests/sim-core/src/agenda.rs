//! The time-ordered event queue of a simulation.

use std::collections::BTreeMap;
use std::time::Duration;

/// Identifies a scheduled event, so that it can be cancelled.
pub type Ticket = (Duration, u64);

/// A queue of scheduled events. Events with the same time are delivered in the order in which they were scheduled.
pub struct Agenda<T> {
    planned: BTreeMap<Ticket, T>,
    count: u64,
}

impl<T> Default for Agenda<T> {
    fn default() -> Self {
        Self { planned: BTreeMap::new(), count: 0 }
    }
}

impl<T> Agenda<T> {
    /// Schedules an event at time `at`.
    pub fn plan(&mut self, at: Duration, what: T) -> Ticket {
        self.count += 1;
        self.planned.insert((at, self.count), what);
        (at, self.count)
    }

    /// Cancels and returns a scheduled event, or returns `None` if it has already been delivered.
    pub fn cancel(&mut self, ticket: Ticket) -> Option<T> {
        self.planned.remove(&ticket)
    }

    /// Returns the time of the next event, or `None` if the queue is empty.
    #[must_use]
    pub fn next_at(&self) -> Option<Duration> {
        self.planned.first_key_value().map(|((at, _), _)| *at)
    }

    /// Removes and returns the next event with its time, unless it is later than `end`.
    pub fn next_until(&mut self, end: Duration) -> Option<(Duration, T)> {
        let next = self.planned.first_entry().filter(|next| next.key().0 <= end)?;
        let ((at, _), what) = next.remove_entry();
        Some((at, what))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn things_happen_in_the_order_of_time_and_of_planning() {
        let mut agenda = Agenda::default();
        for (ms, what) in [(3, "c"), (1, "a"), (1, "b"), (9, "d")] {
            agenda.plan(Duration::from_millis(ms), what);
        }
        let cancelled = agenda.plan(Duration::from_millis(2), "never");
        assert_eq!((agenda.cancel(cancelled), agenda.cancel(cancelled)), (Some("never"), None));
        let end = Duration::from_millis(3);
        let happened: Vec<_> = std::iter::from_fn(|| agenda.next_until(end)).map(|(_, what)| what).collect();
        assert_eq!(happened, ["a", "b", "c"]);
        assert_eq!(agenda.next_at(), Some(Duration::from_millis(9)));
    }
}
