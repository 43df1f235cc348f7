//! Predicts which write a guest is about to flush.
//!
//! A database that commits repeats the pattern write, wait, flush, wait. Once the owner detects this pattern, it asks
//! replicas to sync together with the write, so that each commit takes one round trip instead of two. The prediction
//! affects only timing: flush guarantees are unchanged, and a wrong guess costs one extra sync.

/// Flush prediction starts after this many consecutive flushes that each follow the same number of writes.
const STREAK_MIN: u32 = 4;

/// Flushes are predicted only if at most this many writes come between them. With more writes, the flush is only a
/// small part of the total cost.
const WRITES_MAX: u32 = 8;

/// Predicts a guest's next flush from its recent pattern of writes and flushes.
#[derive(Debug, Default)]
pub struct FlushPredictor {
    /// Number of writes since the last flush.
    writes: u32,
    /// Number of writes between the last flush and the flush before it.
    writes_before: u32,
    /// Number of consecutive flushes that were each preceded by the same number of writes.
    streak: u32,
}

impl FlushPredictor {
    /// Records that a write was issued, and returns whether the next request is predicted to be a flush.
    pub fn wrote(&mut self) -> bool {
        self.writes = self.writes.saturating_add(1);
        if self.writes > self.writes_before {
            self.streak = 0;
        }
        self.streak >= STREAK_MIN && self.writes == self.writes_before
    }

    /// Updates the predictor's write and flush pattern when the guest issues a flush.
    pub fn flushed(&mut self) {
        let writes = std::mem::take(&mut self.writes);
        if writes == 0 || writes > WRITES_MAX {
            // Too many writes between flushes end the prediction streak. A flush with no preceding writes leaves it
            // unchanged, because clients send one when they disconnect.
            self.streak = if writes == 0 { self.streak } else { 0 };
            return;
        }
        self.streak = if writes == self.writes_before { self.streak.saturating_add(1) } else { 0 };
        self.writes_before = writes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Issues `writes` writes and a flush, and returns the numbers of the writes after which a flush was predicted.
    fn round(habit: &mut FlushPredictor, writes: u32) -> Vec<u32> {
        let foreseen = (1..=writes).filter(|_| habit.wrote()).collect();
        habit.flushed();
        foreseen
    }

    #[test]
    fn a_flush_is_foreseen_once_it_has_come_as_often_in_the_same_way() {
        for writes in [1, 3, WRITES_MAX] {
            let mut habit = FlushPredictor::default();
            let rounds: Vec<_> = (0..8).map(|_| round(&mut habit, writes)).collect();
            let known = STREAK_MIN as usize + 1;
            assert!(rounds[..known].iter().all(Vec::is_empty), "{rounds:?}");
            assert!(rounds[known..].iter().all(|foreseen| *foreseen == [writes]), "{rounds:?}");
            habit.flushed();
            assert_eq!(round(&mut habit, writes), [writes], "a flush of nothing changes nothing");
        }
    }

    #[test]
    fn whoever_changes_has_no_habit() {
        let mut habit = FlushPredictor::default();
        (0..10).for_each(|_| drop(round(&mut habit, 1)));
        assert_eq!(round(&mut habit, 5), [1], "the wrong guess");
        assert_eq!(round(&mut habit, 1), [0; 0]);
        (0..10).for_each(|_| drop(round(&mut habit, WRITES_MAX + 1)));
        assert!(round(&mut habit, WRITES_MAX + 1).is_empty());
    }
}
