//! Pre-copy on a source whose hypervisor writes the stream: it runs the rounds, and the policy sets its limits.

use super::{
    AbortCause, CONNECT_TIMEOUT, Source, SourceCommand, SourceSettings, State, StreamRound, Transfer,
    downtime::Timeline,
};
use crate::{
    converge::{Decision, Policy},
    encode::RoundScope,
    moment::Moment,
    stream::{FinishedStream, StreamLimits},
    wire::{FinalTransfer, STREAM_ROUND, batch::Round},
};
use std::time::Duration;

/// Time that the hypervisor gets to apply a throttle before the policy escalates again. QEMU takes two rounds, and at
/// least two seconds.
const THROTTLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Time that the target gets to launch its hypervisor, apart from clearing huge pages.
const LAUNCH_TIMEOUT: Duration = Duration::from_secs(30);

/// Lowest expected rate at which a hypervisor clears huge pages, in 4 KiB pages: 1 GiB/s.
const CLEARED_PAGES_PER_S: u64 = 1 << 18;

impl SourceSettings {
    /// Returns the time within which the target must be ready for the first round.
    pub(super) fn greeting_timeout(&self) -> Duration {
        let cleared = if self.memory_pages.is_huge() { self.page_count } else { 0 };
        match self.transfer {
            Transfer::Pages | Transfer::SharedMemory => CONNECT_TIMEOUT,
            Transfer::Stream => {
                CONNECT_TIMEOUT + LAUNCH_TIMEOUT + Duration::from_secs(cleared / CLEARED_PAGES_PER_S)
            }
        }
    }
}

impl Source {
    pub(super) fn on_launched(&mut self, now: Moment) -> Vec<SourceCommand> {
        match (&self.state, self.settings.transfer) {
            (State::Greeting { .. }, Transfer::Stream) if self.is_tracking => {
                self.begin_round(now, Round(1), RoundScope::Everything)
            }
            _ => self.out_of_turn("launched"),
        }
    }

    pub(super) fn stream_limits(&self) -> SourceCommand {
        let may_throttle = self.settings.policy != Policy::Gentle;
        SourceCommand::LimitStream(StreamLimits {
            downtime: self.convergence.limit(),
            throttle_percent: may_throttle.then_some(self.stats.throttle_percent),
        })
    }

    /// Returns the number under which the target knows the current round.
    pub(super) fn wire_round(&self) -> Round {
        match self.settings.transfer {
            Transfer::Pages | Transfer::SharedMemory => Round(self.stats.rounds),
            Transfer::Stream => STREAM_ROUND,
        }
    }

    pub(super) fn on_stream_round(&mut self, now: Moment, ended: StreamRound) -> Vec<SourceCommand> {
        let State::Copying(copying) = &self.state else { return Vec::new() };
        let (round, took) = (copying.round, now.since(copying.since));
        let next = Round(round.0 + 1);
        self.record_round(round, ended.totals, took, ended.dirty_pages);
        let awaits_throttle = ended.throttle_percent < self.stats.throttle_percent
            && now.since(self.throttled_at) < THROTTLE_TIMEOUT
            && self.settings.policy != Policy::MustFinish;
        if awaits_throttle && !ended.has_converged {
            return self.begin_round(now, next, RoundScope::Dirty);
        }
        match self.decide(now, ended.totals, took, ended.dirty_pages) {
            Decision::Stop { downtime_expected } | Decision::PostCopy { downtime_expected } => {
                self.stop(now, downtime_expected, FinalTransfer::Now)
            }
            _ if ended.has_converged => self.stop(now, self.convergence.limit(), FinalTransfer::Now),
            Decision::Round { throttle_percent } => {
                if std::mem::replace(&mut self.stats.throttle_percent, throttle_percent) != throttle_percent {
                    self.throttled_at = now;
                }
                self.begin_round(now, next, RoundScope::Dirty)
            }
            Decision::GiveUp { predicted, limit } => {
                self.abort(AbortCause::NotConverging { predicted, limit })
            }
        }
    }

    pub(super) fn on_stream_finished(&mut self, now: Moment, finished: FinishedStream) -> Vec<SourceCommand> {
        let timeline = Timeline::streamed(now, &finished);
        self.on_paused(finished.paused, |_, _| timeline)
    }
}
