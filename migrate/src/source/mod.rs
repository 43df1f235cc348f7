//! The source side of a migration as a pure state machine.
//!
//! ```text
//!  Connecting ─▶ Greeting ─▶ Copying ─▶ Pausing ─▶ Saving ─▶ Finishing ─▶ Ready ─▶ Proposed ─▶ Committed ─▶ Done
//!      │            │           │          │          │          │          │         │
//!      └────────────┴───────────┴──────────┴────┬─────┴──────────┴──────────┘         │ outcome: aborted
//!              failure, cancel, downtime deadline│                                    │
//!                                               ▼                                     │
//!                                           Aborting ◀────────────────────────────────┘
//!                                               │ VM runs, tracking off
//!                                               ▼
//!                                         Aborted   (Lost, if the VM fails to resume)
//! ```
//! Invariants:
//! - `Resume` is issued only in `Aborting`, and `Proposed` leads to `Aborting` only through the outcome `Aborted`. So
//!   once the commit may be in the Raft log, the VM stays paused until the outcome is known.
//! - The only way back from `Committed` and `Done` is `Reclaimed`: the pool has returned the VM, and the caller has
//!   checked on the volumes that it never ran on the target. Reclaiming is refused once the target has reported that it
//!   runs the VM.
//! - The downtime deadline runs from the pause up to and including `Ready`; `CommitProposed` ends it.
//! - `Ready` is reached only after the target confirms pages, VM state and memory verification.
//! - A [handover](crate::handover) goes from `Ready` to `Committed` at once, and is never reclaimed.
//! - With post-copy, `Committed` lasts until the target has all pages, across as many reconnections as needed.
//!
//! Only `Copying` and `Pausing` depend on the [`Transfer`]; the commit protocol from `Saving` on does not.
//!
//! The source deliberately does not reconnect before the commit. A link failure before the proposal causes an abort and
//! a retry.

mod abort;
mod aborting;
mod downtime;
mod handover;
mod messages;
mod post_copy;
mod shared_memory;
mod stream;
#[cfg(test)]
mod tests;
mod types;

pub use types::{
    AbortCause, CancelRefused, CommitRefused, Outcome, OutcomeConflict, Proof, ReclaimRefused, ResumedParts,
    SourceCommand, SourceEvent, SourcePhase, SourceProgress, SourceSettings, StreamRound, Transfer,
};

use crate::{
    bitmap::PageBitmap,
    converge::{Convergence, Decision, Forecast, Policy, RoundMeasurements},
    encode::{RoundScope, RoundTotals},
    machine::{PausedVm, VcpuActivity},
    moment::Moment,
    proof::MemoryHash,
    stats::{MigrationStats, ROUNDS_KEPT_MAX, RoundStats},
    throttle::VcpuThrottler,
    wire::{FinalTransfer, ToTarget, WireVersion, batch::Round},
};
use ::types::PageIndex;
use aborting::Aborting;
use downtime::Timeline;
use std::{sync::Arc, time::Duration};

/// Timeout for connecting and greeting. A LAN needs milliseconds, but a loaded target process may need seconds.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Multiple of the downtime limit after which a paused source aborts, unless the commit has been proposed.
const DOWNTIME_FACTOR: u32 = 10;

/// Lower bound on how long the source stays paused before it aborts the migration. Proposing the commit through a busy
/// daemon can take this long, and an abort wastes the whole memory transfer.
const DOWNTIME_DEADLINE_MIN: Duration = Duration::from_secs(2);

/// Minimum downtime after which a migration with [`Policy::MustFinish`] is aborted. It is long because that policy
/// accepts any downtime, even with a slow target; a dead target breaks the link much sooner.
const DOWNTIME_DEADLINE_MIN_FORCED: Duration = STALL_TIMEOUT;

/// Multiple of the predicted downtime that the downtime deadline allows for. The configured downtime limit alone is not
/// enough, because verifying a large guest's memory or a forced pause is known to exceed it.
const EXPECTED_FACTOR: u32 = 4;

/// Pre-copy counts as stalled if in this time it sends less than [`STALL_BYTES`] and processes no page, which means
/// that the target has stopped reading.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Minimum number of bytes that pre-copy must send within [`STALL_TIMEOUT`] to count as progress; more than keep-alives
/// and retransmissions produce.
const STALL_BYTES: u64 = 64 << 10;

/// How long the source waits after the commit for the report that the VM runs on the target. The report is needed only
/// for statistics.
const RESUMED_TIMEOUT: Duration = Duration::from_secs(10);

/// State of the migration source. Each variant carries only the data that it needs.
#[derive(Debug)]
enum State {
    Connecting { deadline: Moment },
    Greeting { deadline: Moment, is_welcome: bool },
    Copying(Copying),
    Pausing { since: Moment, rest: FinalTransfer },
    Saving { stop: Switchover },
    Finishing { stop: Switchover },
    Ready { stop: Switchover },
    Proposed { stop: Switchover },
    Committed { stop: Switchover, deadline: Option<Moment> },
    Done { resumed: bool },
    Aborting(Aborting),
    Aborted { cause: AbortCause },
    Lost { cause: AbortCause, error: String },
}

/// A pre-copy round in progress, while the guest runs.
#[derive(Debug)]
struct Copying {
    round: Round,
    since: Moment,
    sent: Option<RoundTotals>,
    received_at: Option<Moment>,
    last_progress: LastProgress,
}

/// Time and counters of the last pre-copy progress, for stall detection. Pages count as well as bytes, because a slow
/// host can scan zero pages for minutes while sending almost nothing.
#[derive(Debug, Clone, Copy)]
struct LastProgress {
    at: Moment,
    link_bytes: u64,
    pages_remaining: u64,
}

/// The migration source's state during the switchover, which begins when the VM is paused.
#[derive(Debug, Clone)]
struct Switchover {
    paused: PausedVm,
    /// Time at which the source aborts the migration, unless its commit has been proposed by then.
    deadline: Moment,
    timeline: Timeline,
    /// Whether the remaining pages are sent before the commit or by post-copy.
    rest: FinalTransfer,
    /// Post-copy progress; unused in a pure pre-copy migration.
    serving: PostCopyProgress,
    /// Root hash of the source's memory, for verification.
    memory_hash: Option<MemoryHash>,
    /// The migration target's report that it has resumed the VM; it may arrive before the source learns of the commit.
    resumed: Option<(Moment, ResumedParts)>,
}

/// A migration source's record of the pages that the target still needs during post-copy.
#[derive(Debug, Clone, Default)]
struct PostCopyProgress {
    /// The most recently determined set of guest pages that the migration target still lacks.
    missing: Option<Arc<PageBitmap>>,
    /// The pages that the target has reported as missing since it reconnected; the list may still be incomplete.
    listed_missing: Option<PageBitmap>,
    /// Faulted pages that the target requested while the source was not yet serving post-copy pages.
    requested: Vec<PageIndex>,
    is_serving: bool,
    is_complete: bool,
}

/// A state of the migration source's state machine without its data, as used in the table of legal transitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Stage {
    Connecting,
    Greeting,
    Copying,
    Pausing,
    Saving,
    Finishing,
    Ready,
    Proposed,
    Committed,
    Done,
    Aborting,
    Aborted,
    Lost,
}

/// Returns whether the transition is legal. This is the only definition of the state graph.
fn is_legal(from: Stage, to: Stage) -> bool {
    use Stage::*;
    match from {
        Connecting => matches!(to, Greeting | Aborting),
        Greeting => matches!(to, Greeting | Copying | Aborting),
        Copying => matches!(to, Copying | Pausing | Aborting),
        Pausing => matches!(to, Saving | Aborting),
        Saving => matches!(to, Finishing | Aborting),
        Finishing => matches!(to, Ready | Aborting),
        Ready => matches!(to, Proposed | Committed | Aborting),
        Proposed => matches!(to, Committed | Aborting),
        Committed => matches!(to, Done | Aborting),
        Aborting => matches!(to, Aborting | Aborted | Lost),
        Done => matches!(to, Aborting),
        Aborted | Lost => false,
    }
}

impl State {
    fn stage(&self) -> Stage {
        match self {
            Self::Connecting { .. } => Stage::Connecting,
            Self::Greeting { .. } => Stage::Greeting,
            Self::Copying(_) => Stage::Copying,
            Self::Pausing { .. } => Stage::Pausing,
            Self::Saving { .. } => Stage::Saving,
            Self::Finishing { .. } => Stage::Finishing,
            Self::Ready { .. } => Stage::Ready,
            Self::Proposed { .. } => Stage::Proposed,
            Self::Committed { .. } => Stage::Committed,
            Self::Done { .. } => Stage::Done,
            Self::Aborting(_) => Stage::Aborting,
            Self::Aborted { .. } => Stage::Aborted,
            Self::Lost { .. } => Stage::Lost,
        }
    }
}

/// State machine for the source side of one migration.
#[derive(Debug)]
pub struct Source {
    settings: SourceSettings,
    state: State,
    convergence: Convergence,
    stats: MigrationStats,
    started: Moment,
    /// Whether dirty tracking has been started and not yet stopped.
    is_tracking: bool,
    has_link: bool,
    /// Number of non-zero pages found in the first pre-copy round; full memory verification has to hash them all.
    filled_pages: u64,
    dirtiers: VcpuThrottler,
    /// Time at which a hypervisor's throttling was last changed.
    throttled_at: Moment,
    /// The migration forecast from the end of the last pre-copy round, and the time at which it was made.
    forecast: Option<(Moment, Forecast)>,
    handing: handover::Handing,
}

impl Source {
    /// Creates a source that starts at `now`, and returns it with its initial commands.
    #[must_use]
    pub fn start(settings: SourceSettings, now: Moment) -> (Self, Vec<SourceCommand>) {
        let convergence =
            Convergence::new(settings.policy, settings.downtime_limit, settings.hash_bytes_per_s, now);
        let state = State::Connecting { deadline: now.after(settings.greeting_timeout()) };
        let (connections, memory_pages) = (settings.connections, settings.memory_pages);
        let source = Self {
            settings,
            state,
            convergence,
            stats: MigrationStats { connections, memory_pages, ..MigrationStats::default() },
            started: now,
            is_tracking: false,
            has_link: true,
            filled_pages: 0,
            dirtiers: VcpuThrottler::default(),
            throttled_at: now,
            forecast: None,
            handing: handover::Handing::default(),
        };
        (source, vec![SourceCommand::Connect])
    }

    /// Returns the externally visible phase and statistics.
    #[must_use]
    pub fn progress(&self) -> SourceProgress {
        SourceProgress {
            phase: self.phase(),
            stats: self.stats.clone(),
            handover: self.handing.released.clone(),
        }
    }

    /// Returns the migration source's phase, as reported to its callers.
    #[must_use]
    pub fn phase(&self) -> SourcePhase {
        let sequences = |stop: &Switchover| stop.paused.last_sequences.clone();
        match &self.state {
            State::Connecting { .. } | State::Greeting { .. } => SourcePhase::Connecting,
            State::Copying(_) => SourcePhase::Copying,
            State::Pausing { .. } | State::Saving { .. } | State::Finishing { .. } | State::Aborting(_) => {
                SourcePhase::Stopping
            }
            State::Ready { stop } => SourcePhase::Paused { last_sequences: sequences(stop) },
            State::Proposed { stop } => SourcePhase::CommitProposed { last_sequences: sequences(stop) },
            State::Committed { .. } => SourcePhase::Committed,
            State::Done { resumed } => SourcePhase::Done { resumed: *resumed },
            State::Aborted { cause } => SourcePhase::Aborted { cause: cause.clone() },
            State::Lost { cause, error } => SourcePhase::Lost { cause: cause.clone(), error: error.clone() },
        }
    }

    /// Returns the latest time at which [`SourceEvent::Tick`] must be delivered.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Moment> {
        match &self.state {
            State::Connecting { deadline } | State::Greeting { deadline, .. } => Some(*deadline),
            State::Committed { deadline, .. } => *deadline,
            State::Pausing { since, .. } => Some(since.after(self.downtime_deadline())),
            State::Saving { stop } | State::Finishing { stop, .. } | State::Ready { stop } => {
                Some(stop.deadline)
            }
            State::Copying(copying) => Some(copying.last_progress.at.after(STALL_TIMEOUT)),
            State::Proposed { .. } | State::Aborting(_) => None,
            State::Done { .. } | State::Aborted { .. } | State::Lost { .. } => None,
        }
    }

    /// Handles an event and returns commands, which must be executed in order.
    pub fn handle(&mut self, now: Moment, event: SourceEvent) -> Vec<SourceCommand> {
        let is_over = self.phase().is_final();
        let commands = match event {
            SourceEvent::CommitProposed => self.on_commit_proposed(),
            SourceEvent::Outcome(outcome) => self.on_outcome(now, outcome),
            SourceEvent::Cancel => self.on_cancel(),
            SourceEvent::Reclaimed => self.on_reclaimed(),
            SourceEvent::VolumesClosed(volumes) => self.on_volumes_closed(volumes),
            _ if is_over => Vec::new(),
            SourceEvent::Connected(version) => self.on_connected(version),
            SourceEvent::BulkOpened => self.on_bulk_opened(),
            SourceEvent::LinkLost { error } => self.on_link_lost(now, error),
            SourceEvent::Message(message) => self.on_message(now, message),
            SourceEvent::TrackingStarted => self.begin_round(now, Round(1), RoundScope::Everything),
            SourceEvent::RoundSent(totals) => self.on_round_sent(now, totals),
            SourceEvent::DirtyFetched { pages, vcpus } => self.on_dirty_fetched(now, pages, vcpus),
            SourceEvent::Described(description) => self.on_described(description),
            SourceEvent::PausedUnasked { pages } => self.on_paused_unasked(now, pages),
            SourceEvent::Paused(facts) if self.settings.transfer == Transfer::SharedMemory => {
                self.on_paused(facts, |_, facts| Timeline::paused(Moment::default(), now, facts))
            }
            SourceEvent::Paused(facts) => {
                self.on_paused(facts, |asked, facts| Timeline::paused(asked, now, facts))
            }
            SourceEvent::StreamRound(round) => self.on_stream_round(now, round),
            SourceEvent::StreamFinished(finished) => self.on_stream_finished(now, finished),
            SourceEvent::MissingListed(missing) => self.on_missing_listed(now, missing),
            SourceEvent::StateSaved { bytes } => self.on_state_saved(now, bytes),
            SourceEvent::MemoryHashed(proof) => self.on_memory_hashed(proof),
            SourceEvent::WriteLost { page } => self.abort_unless_proposed(AbortCause::WriteLost { page }),
            SourceEvent::VmFailed { error } => self.on_vm_failed(error),
            SourceEvent::VmResumed => self.on_vm_resumed(),
            SourceEvent::ResumeFailed { error } => self.on_resume_failed(error),
            SourceEvent::TrackingStopped => self.on_tracking_stopped(),
            SourceEvent::Progress { link_bytes, pages_remaining, cpu } => {
                self.stats.source_cpu = cpu;
                self.on_progress(now, link_bytes, pages_remaining)
            }
            SourceEvent::Tick => self.on_tick(now),
        };
        if !is_over {
            self.stats.total = now.since(self.started);
        }
        commands
    }

    /// Moves the migration source's state machine to `state`.
    ///
    /// # Panics
    /// The transition is illegal. This is a bug in this module, and continuing could run the VM twice.
    fn enter(&mut self, state: State) {
        let (from, to) = (self.state.stage(), state.stage());
        assert!(is_legal(from, to), "source: illegal transition from {from:?} to {to:?}");
        self.state = state;
    }

    fn downtime_deadline(&self) -> Duration {
        let by_limit = self.convergence.limit() * DOWNTIME_FACTOR;
        let least = match self.settings.policy {
            Policy::MustFinish => DOWNTIME_DEADLINE_MIN_FORCED,
            _ => DOWNTIME_DEADLINE_MIN,
        };
        by_limit.max(least).max(self.stats.downtime_expected * EXPECTED_FACTOR)
    }

    fn on_connected(&mut self, version: WireVersion) -> Vec<SourceCommand> {
        let State::Connecting { deadline } = self.state else { return self.on_connected_again() };
        self.enter(State::Greeting { deadline, is_welcome: false });
        match self.settings.transfer {
            Transfer::SharedMemory => vec![SourceCommand::Describe],
            Transfer::Pages | Transfer::Stream => vec![self.hello(version)],
        }
    }

    fn begin_round(&mut self, now: Moment, round: Round, scope: RoundScope) -> Vec<SourceCommand> {
        if !matches!(self.state, State::Greeting { .. } | State::Copying(_)) {
            return Vec::new();
        }
        let MigrationStats { bytes_sent: link_bytes, pages_remaining, .. } = self.stats;
        let moved = LastProgress { at: now, link_bytes, pages_remaining };
        self.enter(State::Copying(Copying {
            round,
            since: now,
            sent: None,
            received_at: None,
            last_progress: moved,
        }));
        self.stats.rounds = round.0;
        match self.settings.transfer {
            Transfer::Pages | Transfer::SharedMemory => vec![SourceCommand::SendRound { round, scope }],
            Transfer::Stream => vec![self.stream_limits()],
        }
    }

    fn on_round_sent(&mut self, now: Moment, totals: RoundTotals) -> Vec<SourceCommand> {
        match &mut self.state {
            State::Copying(copying) => {
                copying.sent = Some(totals);
                self.after_copy()
            }
            State::Finishing { stop }
            | State::Ready { stop }
            | State::Proposed { stop }
            | State::Committed { stop, .. } => {
                let took = stop.timeline.last_round(now);
                self.record_round(Round(self.stats.rounds), totals, took, 0);
                self.stats.pages_remaining = 0;
                Vec::new()
            }
            _ => Vec::new(),
        }
    }

    /// Fetches the dirty bitmap once the round has been sent completely and confirmed by the target.
    fn after_copy(&mut self) -> Vec<SourceCommand> {
        match &self.state {
            State::Copying(Copying { sent: Some(_), received_at: Some(_), .. }) => {
                vec![SourceCommand::FetchDirty]
            }
            _ => Vec::new(),
        }
    }

    fn on_dirty_fetched(&mut self, now: Moment, pages: u64, vcpus: Vec<VcpuActivity>) -> Vec<SourceCommand> {
        let State::Copying(Copying { round, since, sent: Some(totals), received_at: Some(end), .. }) =
            self.state
        else {
            return Vec::new();
        };
        let took = end.since(since);
        self.convergence.after_fetch(now.since(end));
        self.dirtiers.learn(pages, vcpus);
        self.record_round(round, totals, took, pages);
        match self.decide(now, totals, took, pages) {
            Decision::Stop { downtime_expected } => self.stop(now, downtime_expected, FinalTransfer::Now),
            Decision::PostCopy { downtime_expected } => {
                self.stop(now, downtime_expected, FinalTransfer::OnDemand)
            }
            Decision::Round { throttle_percent } => {
                self.stats.throttle_percent = throttle_percent;
                let mut commands: Vec<_> =
                    self.dirtiers.slow(throttle_percent).map(SourceCommand::Throttle).into_iter().collect();
                commands.extend(self.begin_round(now, Round(round.0 + 1), RoundScope::Dirty));
                commands
            }
            Decision::GiveUp { predicted, limit } => {
                self.abort(AbortCause::NotConverging { predicted, limit })
            }
        }
    }

    /// Passes a round that left `pages` dirty to the convergence controller, and updates the forecast.
    fn decide(&mut self, now: Moment, totals: RoundTotals, took: Duration, pages: u64) -> Decision {
        let data_pages = totals.pages.with_content();
        self.filled_pages = self.filled_pages.max(data_pages);
        let proof_pages = if self.settings.proof == Proof::Full { self.filled_pages } else { 0 };
        let facts = RoundMeasurements { data_pages, took, dirty_pages: pages, proof_pages };
        let decision = self.convergence.after_round(now, facts);
        self.stats.bytes_per_s = self.convergence.bytes_per_s();
        self.stats.dirty_bytes_per_s = self.convergence.dirty_bytes_per_s();
        self.stats.pages_remaining = pages;
        self.forecast = self.convergence.forecast(now).map(|forecast| (now, forecast));
        self.estimate(now);
        decision
    }

    fn stop(&mut self, now: Moment, downtime_expected: Duration, rest: FinalTransfer) -> Vec<SourceCommand> {
        self.stats.downtime_expected = downtime_expected;
        self.enter(State::Pausing { since: now, rest });
        vec![SourceCommand::Pause(self.handing.choose(now))]
    }

    fn on_progress(&mut self, now: Moment, link_bytes: u64, pages_remaining: u64) -> Vec<SourceCommand> {
        let link_bytes = self.stats.bytes_sent.max(link_bytes);
        self.stats.bytes_sent = link_bytes;
        self.stats.pages_remaining = pages_remaining;
        if let State::Copying(copying) = &mut self.state
            && (link_bytes >= copying.last_progress.link_bytes + STALL_BYTES
                || pages_remaining != copying.last_progress.pages_remaining)
        {
            copying.last_progress = LastProgress { at: now, link_bytes, pages_remaining };
        }
        self.estimate(now);
        Vec::new()
    }

    /// Updates the migration's estimated time to completion from the last forecast or, without one, from the speed of
    /// the first pre-copy round.
    fn estimate(&mut self, now: Moment) {
        let State::Copying(Copying { round, since, .. }) = &self.state else {
            self.stats.eta = None;
            return;
        };
        if *round > Round(1) || self.forecast.is_some() {
            self.stats.eta =
                self.forecast.map(|(made, forecast)| forecast.eta.saturating_sub(now.since(made)));
            self.stats.eta_error_percent =
                self.forecast.map_or(100, |(_, forecast)| (forecast.error * 100.0) as u8);
            // Show the forecast downtime in the statistics already during pre-copy; the convergence controller replaces
            // it when the VM is paused.
            self.stats.downtime_expected =
                self.forecast.map_or(Duration::ZERO, |(_, forecast)| forecast.downtime);
            return;
        }
        // In the first pre-copy round the guest's dirty rate is still unknown, so report the ETA's error as 100%.
        self.stats.eta_error_percent = 100;
        let (elapsed, left) = (now.since(*since).as_secs_f64(), self.stats.pages_remaining);
        let done = self.settings.page_count.saturating_sub(left);
        if elapsed > 0.0 && left > 0 && done > 0 {
            self.stats.bytes_per_s = (self.stats.bytes_sent as f64 / elapsed) as u64;
            self.stats.eta = Duration::try_from_secs_f64(left as f64 * elapsed / done as f64).ok();
        }
    }

    fn record_round(&mut self, round: Round, totals: RoundTotals, took: Duration, dirty_pages_after: u64) {
        self.stats.pages.add(&totals.pages);
        if self.stats.per_round.len() == ROUNDS_KEPT_MAX {
            self.stats.per_round.remove(0);
        }
        let RoundTotals { pages, bytes } = totals;
        self.stats.per_round.push(RoundStats { round: round.0, bytes, pages, took, dirty_pages_after });
    }

    /// Begins the switchover. `timeline` gets the time at which the pause was requested.
    fn on_paused(
        &mut self,
        paused: PausedVm,
        timeline: impl FnOnce(Moment, &PausedVm) -> Timeline,
    ) -> Vec<SourceCommand> {
        match &self.state {
            State::Pausing { since, rest } => {
                let (rest, serving) = (*rest, PostCopyProgress::default());
                let deadline = since.after(self.downtime_deadline());
                let timeline = timeline(*since, &paused);
                let stop = Switchover {
                    paused,
                    deadline,
                    timeline,
                    rest,
                    serving,
                    memory_hash: None,
                    resumed: None,
                };
                self.enter(State::Saving { stop });
                vec![SourceCommand::SaveState]
            }
            State::Aborting(_) => self.on_paused_while_aborting(),
            _ => Vec::new(),
        }
    }

    fn on_state_saved(&mut self, now: Moment, bytes: u64) -> Vec<SourceCommand> {
        let State::Saving { stop } = &self.state else { return Vec::new() };
        let mut stop = stop.clone();
        let round = Round(self.stats.rounds + 1);
        stop.timeline.saved(now);
        let (last_sequences, rest) = (stop.paused.last_sequences.clone(), stop.rest);
        self.enter(State::Finishing { stop });
        self.stats.rounds = round.0;
        self.stats.state_bytes = bytes;
        let stopped = ToTarget::Stopped { last_round: self.wire_round(), last_sequences, rest };
        if rest == FinalTransfer::OnDemand {
            return vec![SourceCommand::Send(stopped), SourceCommand::ListMissing, SourceCommand::SendState];
        }
        let mut commands = vec![
            SourceCommand::Send(stopped),
            SourceCommand::SendRound { round, scope: RoundScope::Last },
            SourceCommand::SendState,
        ];
        if self.settings.proof != Proof::Skip {
            commands.push(SourceCommand::HashMemory(self.settings.proof));
        }
        commands
    }
}
