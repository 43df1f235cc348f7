//! Range locks on the blocks being written, which make the read-modify-write of a partial block atomic.
//!
//! ```text
//!                       │ block 4 │ block 5 │ block 6 │
//!  some bytes                ├────────────────┤           4 and 6 are partial: locked exclusively
//!  whole blocks                   ├─────────┤             any number of writes may share 5
//! ```
//! Invariants: no other write touches a partial block between its read and the acknowledgement of its write. Submitting
//! the other writes first is not enough, because a read waits for writes in flight but not for those still queued in
//! the owner. Conflicting writes proceed in arrival order.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::oneshot;
use types::limits::BLOCK_BYTES;

const BLOCK: u64 = BLOCK_BYTES as u64;

/// The blocks that a write touches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Span {
    /// The range of all blocks that the write touches, fully or partially.
    pub blocks: Range<u64>,
    /// Indices of the write's first and last block, each set only if the write covers that block partially. If both are
    /// the same block, it is listed once.
    pub partial: [Option<u64>; 2],
}

impl Span {
    /// Returns the span of blocks that a non-empty byte range touches.
    pub fn of_bytes(bytes: &Range<u64>) -> Self {
        let blocks = bytes.start / BLOCK..bytes.end.div_ceil(BLOCK);
        let first = (!bytes.start.is_multiple_of(BLOCK)).then_some(blocks.start);
        let last = (!bytes.end.is_multiple_of(BLOCK)).then_some(blocks.end - 1);
        Self { partial: [first, last.filter(|last| first != Some(*last))], blocks }
    }

    /// Returns a `Span` that covers `blocks` completely, with no partly covered block at either end.
    pub fn whole(blocks: Range<u64>) -> Self {
        Self { blocks, partial: [None; 2] }
    }

    /// Returns whether the span consists of whole blocks, with no partially written block at either end.
    pub fn is_whole(&self) -> bool {
        self.partial == [None; 2]
    }

    fn has_partial_block_in(&self, other: &Self) -> bool {
        self.partial.iter().flatten().any(|block| other.blocks.contains(block))
    }

    fn excludes(&self, other: &Self) -> bool {
        self.has_partial_block_in(other) || other.has_partial_block_in(self)
    }
}

/// The range lock table for the writes of a volume.
#[derive(Debug, Default)]
pub struct Spans(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// Active and waiting writes, in arrival order.
    writes: BTreeMap<u64, LockRequest>,
    next: u64,
    /// Number of active or waiting writes that cover only part of a block. While it is zero, no write has to wait.
    partial_writes: usize,
}

#[derive(Debug)]
struct LockRequest {
    span: Span,
    /// Number of earlier conflicting writes that this write waits for.
    before: usize,
    /// Channel that wakes the waiting write once no conflicting write is left.
    go: Option<oneshot::Sender<()>>,
}

impl Spans {
    /// Waits until a write may touch its blocks. The lock is held until the returned guard is dropped.
    pub async fn hold(self: &Arc<Self>, span: Span) -> SpanGuard {
        let (held, go) = self.ask(span);
        if let Some(go) = go {
            // Wait for the conflicting writes to finish. The receive can't fail, because the sender is never dropped
            // before it sends.
            let _ = go.await;
        }
        held
    }

    fn ask(self: &Arc<Self>, span: Span) -> (SpanGuard, Option<oneshot::Receiver<()>>) {
        let mut state = self.state();
        let number = state.next;
        state.next += 1;
        let is_alone = state.partial_writes == 0 && span.is_whole();
        state.partial_writes += usize::from(!span.is_whole());
        let excluding = || state.writes.values().filter(|write| write.span.excludes(&span)).count();
        let before = if is_alone { 0 } else { excluding() };
        let (go, completion) = if before > 0 { Some(oneshot::channel()).unzip() } else { (None, None) };
        state.writes.insert(number, LockRequest { span, before, go });
        (SpanGuard { spans: self.clone(), number }, completion)
    }

    fn end(&self, number: u64) {
        let mut state = self.state();
        let Some(ended) = state.writes.remove(&number) else { return };
        if state.partial_writes == 0 {
            return;
        }
        state.partial_writes -= usize::from(!ended.span.is_whole());
        let later = state.writes.range_mut(number..).map(|(_, write)| write);
        for write in later.filter(|write| write.span.excludes(&ended.span)) {
            write.before -= 1;
            if write.before == 0
                && let Some(go) = write.go.take()
            {
                // Wake the waiting write. The send fails if that write was cancelled, in which case it releases its own
                // span.
                let _ = go.send(());
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Guard that holds a write's lock on its blocks.
#[derive(Debug)]
pub struct SpanGuard {
    spans: Arc<Spans>,
    number: u64,
}

impl Drop for SpanGuard {
    fn drop(&mut self) {
        self.spans.end(self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(from: u64, to: u64) -> Span {
        Span::of_bytes(&(from..to))
    }

    #[test]
    fn only_the_first_and_the_last_block_are_cut() {
        assert_eq!(bytes(0, 3 * BLOCK), Span::whole(0..3));
        assert_eq!(bytes(512, 99 * BLOCK + 512), Span { blocks: 0..100, partial: [Some(0), Some(99)] });
        assert_eq!(bytes(BLOCK + 1, BLOCK + 2), Span { blocks: 1..2, partial: [Some(1), None] });
        assert_eq!(bytes(BLOCK, BLOCK + 512), Span { blocks: 1..2, partial: [None, Some(1)] });
        assert_eq!(bytes(BLOCK - 512, 2 * BLOCK), Span { blocks: 0..2, partial: [Some(0), None] });
    }

    #[test]
    fn writes_wait_for_each_other_only_at_blocks_that_are_cut_and_in_their_order() {
        let spans = Arc::new(Spans::default());
        let ask = |span| spans.ask(span);
        let goes = |completion: &mut Option<oneshot::Receiver<()>>| {
            completion.as_mut().is_none_or(|completion| completion.try_recv().is_ok())
        };
        let (first, mut completion) = ask(bytes(512, 9 * BLOCK + 512));
        assert!(goes(&mut completion));
        let (_between, mut completion) = ask(Span::whole(1..9));
        assert!(goes(&mut completion), "it shares whole blocks");
        let (_elsewhere, mut completion) = ask(bytes(20 * BLOCK + 1, 20 * BLOCK + 2));
        assert!(goes(&mut completion));
        let (second, mut of_second) = ask(Span::whole(9..10));
        let (third, mut of_third) = ask(bytes(9 * BLOCK, 9 * BLOCK + 1));
        let (given_up, _) = ask(Span::whole(0..100));
        let (fourth, mut of_fourth) = ask(Span::whole(9..11));
        assert!(!goes(&mut of_second) && !goes(&mut of_third) && !goes(&mut of_fourth));
        drop(given_up);
        drop(first);
        assert!(goes(&mut of_second) && !goes(&mut of_third) && !goes(&mut of_fourth));
        drop(second);
        assert!(goes(&mut of_third) && !goes(&mut of_fourth));
        drop(third);
        assert!(goes(&mut of_fourth));
        drop(fourth);
        assert_eq!(spans.state().partial_writes, 1, "the one elsewhere");
    }
}
