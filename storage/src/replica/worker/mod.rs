//! Decides which thread runs the engine: the store's thread, or the connection's thread for a small write to an idle
//! store.
//!
//! ```text
//!  connection ── small, and nothing is queued ──▶ writes inline ──▶ completes; the thread does the upkeep later
//!             └─ else ──▶ queue ──▶ thread: drains the queue, writes, completes, does the upkeep
//! ```
//! Handing a write to the store's thread and back costs two wakeups, which take as long as the disk does. So a guest
//! that issues one request at a time is served inline on the connection's thread, as long as the disk is fast.
//!
//! If the disk stalls for more than two seconds during an inline write, the host looks dead to remote owners. They
//! remove it from their in-sync sets, like any unresponsive replica, and resync it later.
//!
//! Invariants: a connection's operations are written in submission order, by whichever thread. Only one thread uses the
//! engine at a time, and none after an error.

pub(super) mod fair_queue;

use super::engine::Engine;
use super::op::{Op, OpCompletion, OpError, OpKind, Watermark};
use super::upkeep_state::UpkeepBudget;
use crate::log::LogError;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};
use std::time::{Duration, Instant};
use tokio::sync::{oneshot, watch};

/// Maximum size of a write that a connection performs inline, on its own thread instead of the store's.
const SMALL_BYTES: usize = 16 << 10;

/// Maximum number of operations run inline on a connection's thread: one write and its flush. A client that sends more
/// at once is pipelining, and doesn't need the lower latency.
const INLINE_OPS_MAX: usize = 2;

/// Latency above which an inline write counts as slow. Inline writes run on the connection's thread and block its other
/// work.
const INLINE_LATENCY_MAX: Duration = Duration::from_millis(1);

/// After a slow inline write, this many submissions go to the store's thread before writes run inline again.
const AFTER_SLOW: u32 = 64;

/// Number of blocks written inline after which the store's thread is woken for background work. For fewer, it wakes on
/// its own timeout.
const OWED_BLOCKS_MAX: usize = 64;

/// The channel on which the store publishes a connection's watermark: how far its writes are written and durable.
pub type WatermarkSink = Arc<watch::Sender<Watermark>>;

pub(super) type Done<T> = oneshot::Sender<Result<T, OpError>>;

/// The channel on which a replica reports that an operation has completed.
pub(super) enum OpWaiter {
    Sink(WatermarkSink),
    Done(Done<()>),
}

/// Reports completed operations to their waiters. Sends one write watermark per connection and batch, so that the
/// connection and the volume owner aren't woken for every operation.
#[derive(Default)]
pub(super) struct Completer {
    marks: Vec<(WatermarkSink, Watermark)>,
}

impl Completer {
    pub(super) fn complete(&mut self, waiter: OpWaiter, completion: OpCompletion) {
        match (waiter, completion) {
            (OpWaiter::Sink(sink), OpCompletion::Mark(mark)) => {
                match self.marks.iter_mut().find(|(known, _)| Arc::ptr_eq(known, &sink)) {
                    Some((_, seen)) => seen.advance(mark),
                    None => self.marks.push((sink, mark)),
                }
            }
            // The waiter's connection may have closed, so ignore send errors.
            (OpWaiter::Done(done), OpCompletion::Done(result)) => drop(done.send(result)),
            (OpWaiter::Done(done), OpCompletion::Mark(mark)) => drop(done.send(mark.into_result())),
            (OpWaiter::Sink(_), OpCompletion::Done(_)) => unreachable!("only writes and flushes are marked"),
        }
    }

    /// Publishes the write watermarks that were coalesced during a batch, one update per sink.
    pub(super) fn send(&mut self) {
        for (sink, mark) in self.marks.drain(..) {
            sink.send_modify(|seen| seen.advance(mark));
        }
    }
}

/// The block store's engine, with the state that coordinates inline writers and the store's thread.
pub(super) struct EngineState {
    pub(super) engine: Engine<OpWaiter>,
    /// Background work that has accrued from writes made inline by their submitters, and that is still to be done.
    owed: UpkeepBudget,
    /// Whether the store's thread has no work, and needs a wakeup for new work.
    is_asleep: bool,
    /// A wakeup has already been sent to the store's thread.
    wake_pending: bool,
    /// Latency above which an inline write is slow: [`INLINE_LATENCY_MAX`], unless a test overrides it.
    latency_max: Duration,
    /// Number of upcoming submissions to queue for the store's thread instead of running inline. Set by a slow inline
    /// write.
    after_slow: u32,
}

impl EngineState {
    /// Marks the store's thread as awake. Returns the budget of background work that is owed for writes that ran inline
    /// on other threads, if any.
    pub(super) fn mark_awake(&mut self) -> Option<UpkeepBudget> {
        (self.is_asleep, self.wake_pending) = (false, false);
        let owed = std::mem::take(&mut self.owed);
        (owed.blocks > 0 || !owed.is_idle).then_some(owed)
    }

    /// Records that the store's thread is going to sleep and needs a wakeup for new work.
    pub(super) fn sleep(&mut self) {
        self.is_asleep = true;
    }

    fn write(&mut self, ops: Vec<Op<OpWaiter>>, teller: &mut Completer) -> Result<(), LogError> {
        let tell = &mut |waiter, completion| teller.complete(waiter, completion);
        for op in ops {
            self.engine.gather(op, tell)?;
        }
        let share = self.engine.write(tell)?;
        self.owed.add(share);
        Ok(())
    }

    fn must_wake(&mut self) -> bool {
        let must = !self.wake_pending && (self.is_asleep || self.owed.blocks >= OWED_BLOCKS_MAX);
        self.wake_pending |= must;
        must
    }
}

/// The block store's engine, or the reason why it is no longer usable.
enum EngineSlot {
    Open(Box<EngineState>),
    /// An inline write failed. The engine is unusable, and the store's thread has yet to see the error.
    Failed(LogError),
    Closed,
}

/// The block store's engine, shared by the store's thread and the replica connections.
pub(super) struct Worker {
    slot: Mutex<EngineSlot>,
    /// Number of messages that the store's thread has not finished processing.
    waiting: AtomicUsize,
}

/// The outcome of an attempt to write operations directly on the calling thread, bypassing the store's thread.
pub(super) enum InlineWrite {
    /// The operations were executed on the caller's thread. If `call` is set, the caller must wake the store's worker
    /// thread.
    Written { call: bool },
    /// The operations could not be written on the calling thread, and are returned to be queued for the store's thread.
    Declined(Vec<Op<OpWaiter>>),
}

impl Worker {
    pub(super) fn new(engine: Engine<OpWaiter>) -> Self {
        let owed = UpkeepBudget::default();
        let desk = EngineState {
            engine,
            owed,
            is_asleep: false,
            wake_pending: false,
            latency_max: INLINE_LATENCY_MAX,
            after_slow: 0,
        };
        Self { slot: Mutex::new(EngineSlot::Open(Box::new(desk))), waiting: AtomicUsize::new(0) }
    }

    /// Counts a message about to be sent to the store's thread, so that no inline write overtakes it.
    pub(super) fn count_message(&self) {
        self.waiting.fetch_add(1, Ordering::AcqRel);
    }

    /// Records that the store's thread has finished processing `messages` messages.
    pub(super) fn count_done(&self, messages: usize) {
        self.waiting.fetch_sub(messages, Ordering::AcqRel);
    }

    /// Writes a connection's operations on the calling thread, if they are few and small and nothing is queued. Blocks
    /// during the disk write.
    pub(super) fn write_inline(&self, ops: Vec<Op<OpWaiter>>) -> InlineWrite {
        if !is_small(&ops) || self.waiting.load(Ordering::Acquire) > 0 {
            return InlineWrite::Declined(ops);
        }
        let mut place = match self.slot.try_lock() {
            Ok(place) => place,
            Err(TryLockError::WouldBlock | TryLockError::Poisoned(_)) => return InlineWrite::Declined(ops),
        };
        let EngineSlot::Open(desk) = &mut *place else { return InlineWrite::Declined(ops) };
        desk.after_slow = desk.after_slow.saturating_sub(1);
        let is_prepared = |op: &Op<OpWaiter>| match &op.kind {
            OpKind::Write { first, count, .. } => desk.engine.reader().is_prepared(op.volume, *first, *count),
            _ => true,
        };
        // Leave the write to the store's thread if it must first load a map page, which is too slow for the calling
        // thread.
        if desk.after_slow > 0 || desk.engine.is_short_of_space() || !ops.iter().all(is_prepared) {
            return InlineWrite::Declined(ops);
        }
        let (start, mut teller) = (Instant::now(), Completer::default());
        if let Err(error) = desk.write(ops, &mut teller) {
            *place = EngineSlot::Failed(error);
            return InlineWrite::Written { call: true };
        }
        teller.send();
        if start.elapsed() > desk.latency_max {
            desk.after_slow = AFTER_SLOW;
        }
        InlineWrite::Written { call: desk.must_wake() }
    }

    /// Locks the engine for the store's thread, or returns `None` if it is closed.
    ///
    /// # Errors
    /// Returns the error of a failed inline write.
    pub(super) fn lock_engine(&self) -> Result<Option<EngineGuard<'_>>, LogError> {
        let mut place = self.lock();
        match &*place {
            EngineSlot::Open(_) => Ok(Some(EngineGuard(place))),
            EngineSlot::Closed => Ok(None),
            EngineSlot::Failed(_) => match std::mem::replace(&mut *place, EngineSlot::Closed) {
                EngineSlot::Failed(error) => Err(error),
                EngineSlot::Open(_) | EngineSlot::Closed => unreachable!("seen above"),
            },
        }
    }

    /// Closes the block store's engine; nothing is written to the store afterwards.
    pub(super) fn close(&self) {
        *self.lock() = EngineSlot::Closed;
    }

    fn lock(&self) -> MutexGuard<'_, EngineSlot> {
        self.slot.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Lock guard through which the store's worker thread accesses the open storage engine.
pub(super) struct EngineGuard<'a>(MutexGuard<'a, EngineSlot>);

impl std::ops::Deref for EngineGuard<'_> {
    type Target = EngineState;

    fn deref(&self) -> &EngineState {
        match &*self.0 {
            EngineSlot::Open(desk) => desk,
            EngineSlot::Failed(_) | EngineSlot::Closed => unreachable!("looked at when it was locked"),
        }
    }
}

impl std::ops::DerefMut for EngineGuard<'_> {
    fn deref_mut(&mut self) -> &mut EngineState {
        match &mut *self.0 {
            EngineSlot::Open(desk) => desk,
            EngineSlot::Failed(_) | EngineSlot::Closed => unreachable!("looked at when it was locked"),
        }
    }
}

fn is_small(ops: &[Op<OpWaiter>]) -> bool {
    let bytes = |op: &Op<OpWaiter>| match &op.kind {
        OpKind::Write { .. } | OpKind::Flush => op.kind.data_bytes(),
        // Count any other operation as too large to run inline: it either needs its own batch, or no guest is waiting
        // for it.
        _ => SMALL_BYTES + 1,
    };
    ops.len() <= INLINE_OPS_MAX && ops.iter().map(bytes).sum::<usize>() <= SMALL_BYTES
}

#[cfg(test)]
mod tests;
