//! Breaks a migration's downtime into phases, at the milestones that the source can observe.
//!
//! ```text
//! pause ── drain ── save │ pages in ── state in ─ hashes equal │ commit ── activate ── resume
//! begun          paused  saved   (any order)            ready  │                     resumed
//! ```

use super::ResumedParts;
use crate::{machine::PausedVm, moment::Moment, stats::DowntimeParts, stream::FinishedStream};
use std::time::Duration;

/// Timestamps of the steps of a migration's switchover, from the pause until the target is ready. Steps not yet reached
/// are `None`.
#[derive(Debug, Clone)]
pub(super) struct Timeline {
    begun: Moment,
    paused: Moment,
    vcpus_stopped_after: Duration,
    /// Time before `paused` in which a hypervisor wrote the end of its stream.
    streamed: Duration,
    saved: Moment,
    pages_in: Option<Moment>,
    state_in: Option<Moment>,
    ready: Option<Moment>,
}

impl Timeline {
    /// Starts the downtime timeline for a VM whose pause was requested at `asked` and completed at `now`. Preparation
    /// before the vCPUs stop does not count as downtime.
    pub(super) fn paused(asked: Moment, now: Moment, facts: &PausedVm) -> Self {
        let stood = (facts.pause + facts.drain).min(now.since(asked));
        let begun = Moment(now.0.saturating_sub(stood));
        let vcpus_stopped_after = facts.pause.min(stood);
        Self {
            begun,
            paused: now,
            vcpus_stopped_after,
            streamed: Duration::ZERO,
            saved: now,
            pages_in: None,
            state_in: None,
            ready: None,
        }
    }

    /// Starts the timeline for a stream that was completed at `now`. Its hypervisor may have paused unasked.
    pub(super) fn streamed(now: Moment, finished: &FinishedStream) -> Self {
        let timeline = Self::paused(Moment::default(), now, &finished.paused);
        let streamed = finished.last_pages.min(timeline.begun.0);
        Self { begun: Moment(timeline.begun.0 - streamed), streamed, ..timeline }
    }

    pub(super) fn saved(&mut self, now: Moment) {
        self.saved = now;
    }

    /// Returns the time spent on the last round up to `now`.
    pub(super) fn last_round(&self, now: Moment) -> Duration {
        self.streamed + now.since(self.saved)
    }

    pub(super) fn pages_in(&mut self, now: Moment) {
        self.pages_in = Some(now);
    }

    pub(super) fn state_in(&mut self, now: Moment) {
        self.state_in = Some(now);
    }

    /// Returns whether the target has confirmed both the pages and the VM state.
    pub(super) fn is_complete(&self) -> bool {
        self.pages_in.is_some() && self.state_in.is_some()
    }

    pub(super) fn ready(&mut self, now: Moment) {
        self.ready = Some(now);
    }

    /// Breaks a migration's downtime down into its phases. Without `resumed`, the breakdown ends with memory
    /// verification. The phases add up to the time from the start of the switchover to the last recorded milestone.
    pub(super) fn parts(&self, resumed: Option<(Moment, ResumedParts)>) -> DowntimeParts {
        let pages_in = self.pages_in.unwrap_or(self.saved);
        let transferred = self.state_in.unwrap_or(pages_in).max(pages_in);
        let ready = self.ready.unwrap_or(transferred);
        let mut parts = DowntimeParts {
            pause: self.vcpus_stopped_after,
            drain: self.paused.since(self.begun) - self.vcpus_stopped_after - self.streamed,
            last_pages: self.last_round(pages_in),
            state: self.saved.since(self.paused) + transferred.since(pages_in),
            proof: ready.since(transferred),
            ..DowntimeParts::default()
        };
        if let Some((at, theirs)) = resumed {
            let rest = at.since(ready);
            parts.activate = theirs.activate.min(rest);
            parts.resume = theirs.resume.min(rest - parts.activate);
            parts.commit = rest - parts.activate - parts.resume;
        }
        parts
    }
}
