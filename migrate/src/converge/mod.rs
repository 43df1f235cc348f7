//! Pre-copy convergence controller: decides after each round whether to run another round or pause the VM.
//!
//! The controller predicts the transfer time of the remaining dirty pages (pages × page size ÷ measured throughput) and
//! compares it with the downtime limit minus the fixed cost of a switchover. While the prediction is too high, it
//! escalates according to the policy:
//!
//! ```text
//! default       wait ─ 2 rounds without progress ─▶ limit × 2 … × 8 ─▶ throttle 20 … 80 % ─▶ give up
//! gentle        wait ─ until its deadline ─▶ give up
//! post-copy     2 rounds ─▶ switch over, then fetch the remaining pages on demand
//! must-finish   as default, but pauses the VM, whatever the downtime, before the total reaches 1.5 × the first round
//! ```
//! "Progress" means that a round left at least a tenth fewer dirty pages than the best earlier round. A guest that
//! dirties pages as fast as the link carries them can't make progress, so the controller escalates after each of its
//! rounds, by as many steps as the measured rates require.
//!
//! Meeting the limit does not end pre-copy at once: while one more short round would leave fewer than half of the dirty
//! pages, the guest keeps running, which shortens the downtime at almost no cost.
//!
//! The forecast simulates the controller itself against a model of the guest, so it accounts for the policy's future
//! steps.
//!
//! The controller is pure: it takes measurements and returns a decision.

use crate::{machine::PAGE_BYTES, moment::Moment};
use std::{str::FromStr, time::Duration};

/// Default downtime limit, short enough that a guest hardly notices the pause.
pub const DOWNTIME_LIMIT_DEFAULT: Duration = Duration::from_millis(30);

/// Number of pre-copy rounds without progress before the convergence controller escalates. A single such round may be
/// noise.
const STALLED_ROUNDS: u32 = 2;

/// Maximum number of times the downtime limit is doubled: 30 ms becomes 240 ms, still too short to cause a TCP
/// retransmission storm.
const RAISES_MAX: u32 = 3;

/// Amount by which each escalation increases vCPU throttling, in percent of vCPU time.
const THROTTLE_STEP_PERCENT: u8 = 20;

/// Maximum percentage of vCPU time that throttling removes. Below a fifth of their normal speed, guests start to hit
/// their own timeouts.
const THROTTLE_MAX_PERCENT: u8 = 80;

/// Number of pre-copy rounds after which the `must-finish` policy pauses the VM, even if time is left in its budget.
const MUST_FINISH_ROUNDS: u32 = 24;

/// Time within which a `must-finish` migration must send its last page, in percent of the first pre-copy round's
/// duration. The whole migration may take 150%; the difference is a margin for the fixed part of the downtime.
const MUST_FINISH_PERCENT: u32 = 145;

/// Number of pre-copy rounds before the switch to post-copy. The first sends the pages that the guest does not write,
/// the second most of the pages written once; further rounds would send pages that are dirtied again before they are
/// needed.
const POST_COPY_ROUNDS: u32 = 2;

/// Ratio of dirty rate to link throughput at which pre-copy will not converge without intervention.
const HOPELESS_SHARE: f64 = 0.9;

/// Share of the link throughput that a throttled guest may dirty, so that each round halves the number of dirty pages.
const THROTTLED_SHARE: f64 = 0.5;

/// Maximum number of pre-copy rounds that a forecast simulates. If the migration needs more, there is no forecast.
const FORECAST_ROUNDS: u32 = 64;

/// Number of recent pre-copy rounds used to model the guest's page dirtying. Older rounds may reflect workload phases
/// that have ended.
const MODEL_ROUNDS: usize = 2;

/// Weight of the newest pre-copy round in the moving average of the convergence forecast's error.
const ERROR_WEIGHT: f64 = 0.5;

/// Maximum number of extra pre-copy rounds whose only purpose is to shorten the downtime. Each such round more than
/// halves the dirty pages, so the first few bring nearly all of the gain.
const SHORTENING_ROUNDS_MAX: u32 = 4;

/// Predicted transfer time below which an extra pre-copy round is not worthwhile. Every round has a fixed cost of two
/// messages and a read of the dirty bitmap.
const SHORTENING_TIME_MIN: Duration = Duration::from_millis(2);

/// Minimum number of dirty pages for an extra pre-copy round that is meant to shorten the downtime. With fewer pages,
/// the result of a round is mostly noise.
const SHORTENING_PAGES_MIN: u64 = 256;

/// Maximum forecast error at which an extra pre-copy round is tried to shorten the downtime. With a less predictable
/// guest, the round may end with more dirty pages than before.
const SHORTENING_ERROR_MAX: f64 = 0.3;

/// Time after which a migration with the `gentle` policy gives up, unless three full copies take longer.
pub const GENTLE_DEADLINE: Duration = Duration::from_secs(600);

/// Sending the final pages is always allowed at least 1/`PAGES_SHARE_MIN` of the downtime limit, however large the
/// fixed part of the downtime is. Waiting for even fewer dirty pages would then barely shorten the downtime.
const PAGES_SHARE_MIN: u32 = 4;

/// Weight of earlier pre-copy rounds in the link throughput estimate. It keeps one tiny round from making the link look
/// slower than it is.
const HISTORY_WEIGHT: f64 = 0.3;

/// Migration policy: the measures allowed to make pre-copy converge.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Policy {
    /// Never throttles the guest and never raises the downtime limit.
    Gentle,
    /// Raises the downtime limit, then throttles the guest, and aborts the migration if it still doesn't converge.
    #[default]
    Default,
    /// Never throttles the guest on the source; pages still dirty after two rounds are fetched by post-copy.
    PostCopy,
    /// Finishes the migration within a bounded number of pre-copy rounds, even if that causes a long downtime.
    MustFinish,
}

/// Error from parsing the name of a migration policy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PolicyError {
    /// The name is not that of any migration policy.
    #[error("`{name}` is not a migration policy; use gentle, default, post-copy or must-finish")]
    Unknown {
        /// The rejected policy name.
        name: String,
    },
}

impl FromStr for Policy {
    type Err = PolicyError;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        match name {
            "" | "default" => Ok(Self::Default),
            "gentle" => Ok(Self::Gentle),
            "must-finish" => Ok(Self::MustFinish),
            "post-copy" => Ok(Self::PostCopy),
            _ => Err(PolicyError::Unknown { name: name.to_owned() }),
        }
    }
}

/// Measurements of one pre-copy round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RoundMeasurements {
    /// Number of non-zero pages sent in the round.
    pub data_pages: u64,
    /// Time from sending the round's first page until the target confirmed the round.
    pub took: Duration,
    /// Number of dirty pages at the end of the pre-copy round.
    pub dirty_pages: u64,
    /// Number of resident pages that memory verification would hash; 0 if verification is off.
    pub proof_pages: u64,
}

/// The convergence controller's decision after a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision {
    /// Run another pre-copy round.
    Round {
        /// Throttling for the next pre-copy round, in percent of vCPU time; 0 for none.
        throttle_percent: u8,
    },
    /// Pause the VM and copy the remaining dirty pages.
    Stop {
        /// Predicted total downtime if the VM is paused now.
        downtime_expected: Duration,
    },
    /// Pause the VM, resume it on the target, and transfer the remaining pages by post-copy.
    PostCopy {
        /// Predicted total downtime of the switchover to post-copy.
        downtime_expected: Duration,
    },
    /// Abort: pre-copy does not converge and the policy allows no further measure.
    GiveUp {
        /// Predicted total downtime, which exceeds the limit.
        predicted: Duration,
        /// The downtime limit, including all increases that the policy has made.
        limit: Duration,
    },
}

/// Predicted end of a migration, assuming that the guest's workload does not change.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Forecast {
    /// Predicted time until the VM runs on the migration target.
    pub eta: Duration,
    /// Predicted downtime, which is included in `eta`.
    pub downtime: Duration,
    /// Recent relative error in predicting the number of dirty pages per pre-copy round.
    pub error: f64,
}

/// Convergence controller of one migration.
#[derive(Debug, Clone)]
pub struct Convergence {
    policy: Policy,
    limit: Duration,
    hash_bytes_per_s: u64,
    started: Moment,
    deadline: Moment,
    first_round: Duration,
    rounds: u32,
    stalled: u32,
    shortened: u32,
    raises: u32,
    throttle_percent: u8,
    best_dirty: u64,
    pages_per_s: f64,
    dirty_pages_per_s: f64,
    /// Shortest time in which the dirty log was fetched.
    fetch_time: Option<Duration>,
    model: GuestModel,
    last: Option<RoundMeasurements>,
}

/// Predicts from the most recent rounds how many pages the guest dirties in a given time.
#[derive(Debug, Clone, Default)]
struct GuestModel {
    /// For each recent pre-copy round, newest first: its duration in seconds, the pages dirtied, and the guest's speed
    /// as a fraction of its unthrottled speed.
    rounds: [Option<(f64, f64, f64)>; MODEL_ROUNDS],
    error: f64,
}

impl GuestModel {
    fn learn(&mut self, took: f64, dirty: f64, throttle_percent: u8) {
        let speed = speed(throttle_percent);
        if self.rounds[0].is_some() {
            let expected = self.dirty_after(took, throttle_percent).max(1.0);
            let wrong = ((dirty - expected) / expected).abs().min(1.0);
            self.error += (wrong - self.error) * ERROR_WEIGHT;
        }
        self.rounds.rotate_right(1);
        self.rounds[0] = Some((took, dirty, speed));
    }

    /// Predicts how many pages the guest dirties in `took` seconds. Guests rewrite the same pages, so the prediction is
    /// capped at the most seen in recent pre-copy rounds, unless `took` is longer than all of those rounds.
    fn dirty_after(&self, took: f64, throttle_percent: u8) -> f64 {
        let time = took * speed(throttle_percent);
        let seen = || self.rounds.iter().flatten();
        let rate = seen().map(|(took, dirty, speed)| dirty / (took * speed)).fold(0.0, f64::max);
        let longest = seen().map(|(took, _, speed)| took * speed).fold(0.0, f64::max);
        let most = seen().map(|(_, dirty, _)| *dirty).fold(0.0, f64::max);
        if time > longest { rate * time } else { (rate * time).min(most) }
    }
}

/// Returns the share of CPU time that a throttled guest still gets.
fn speed(throttle_percent: u8) -> f64 {
    f64::from(100 - throttle_percent.min(99)) / 100.0
}

/// Downtime in addition to the transfer of the final pages: pausing, draining I/O, saving state, the commit, activating
/// volumes and resuming.
const FIXED_COST: Duration = Duration::from_millis(12);

impl Convergence {
    /// Creates the controller for a migration that starts at `now`. `hash_bytes_per_s` is the host's speed of memory
    /// verification. A zero `limit` selects the default downtime limit.
    #[must_use]
    pub fn new(policy: Policy, limit: Duration, hash_bytes_per_s: u64, now: Moment) -> Self {
        let limit = if limit.is_zero() { DOWNTIME_LIMIT_DEFAULT } else { limit };
        Self {
            policy,
            limit,
            hash_bytes_per_s: hash_bytes_per_s.max(1),
            started: now,
            deadline: now.after(GENTLE_DEADLINE),
            first_round: Duration::ZERO,
            rounds: 0,
            stalled: 0,
            shortened: 0,
            raises: 0,
            throttle_percent: 0,
            best_dirty: u64::MAX,
            pages_per_s: 0.0,
            dirty_pages_per_s: 0.0,
            fetch_time: None,
            model: GuestModel::default(),
            last: None,
        }
    }

    /// Returns the current downtime limit, including all raises so far.
    #[must_use]
    pub fn limit(&self) -> Duration {
        self.limit
    }

    /// Returns the measured rate at which pages reach the migration target, in bytes of guest memory per second.
    #[must_use]
    pub fn bytes_per_s(&self) -> u64 {
        (self.pages_per_s * PAGE_BYTES as f64) as u64
    }

    /// Returns the guest's dirty rate in bytes per second.
    #[must_use]
    pub fn dirty_bytes_per_s(&self) -> u64 {
        (self.dirty_pages_per_s * PAGE_BYTES as f64) as u64
    }

    /// Records how long fetching the dirty log took. That grows with the guest's memory, and is repeated in the pause.
    pub fn after_fetch(&mut self, took: Duration) {
        self.fetch_time = Some(self.fetch_time.map_or(took, |known| known.min(took)));
    }

    /// Records the measurements of a finished pre-copy round, and decides how the migration continues.
    pub fn after_round(&mut self, now: Moment, facts: RoundMeasurements) -> Decision {
        self.learn(facts);
        if self.rounds == 1 {
            self.deadline = self.deadline.max(now.after(facts.took * 2));
        }
        let predicted = self.time_of(facts.dirty_pages);
        let fixed = self.fixed_cost(facts.proof_pages);
        if self.is_forced(now, predicted) {
            return Decision::Stop { downtime_expected: predicted + fixed };
        }
        if predicted <= self.allowed(fixed) {
            return self.shorten_or_stop(facts.dirty_pages, predicted, fixed);
        }
        if facts.dirty_pages.saturating_mul(10) <= self.best_dirty.saturating_mul(9) {
            self.stalled = 0;
        } else {
            self.stalled += 1;
        }
        self.best_dirty = self.best_dirty.min(facts.dirty_pages);
        if self.policy == Policy::PostCopy && (self.rounds >= POST_COPY_ROUNDS || self.is_hopeless()) {
            return Decision::PostCopy { downtime_expected: self.fixed_cost(0) };
        }
        if !self.escalate(now, predicted, fixed) {
            return Decision::GiveUp { predicted: predicted + fixed, limit: self.limit };
        }
        if predicted <= self.allowed(fixed) {
            return self.shorten_or_stop(facts.dirty_pages, predicted, fixed);
        }
        Decision::Round { throttle_percent: self.throttle_percent }
    }

    /// Called once the downtime limit can be met. Decides to pause the VM, unless one more short pre-copy round would
    /// reduce the downtime considerably.
    fn shorten_or_stop(&mut self, pages: u64, predicted: Duration, fixed: Duration) -> Decision {
        let left = self.model.dirty_after(predicted.as_secs_f64(), self.throttle_percent);
        let is_long = predicted > SHORTENING_TIME_MIN && pages >= SHORTENING_PAGES_MIN;
        let pays = is_long && self.time_of(left as u64) * 2 < predicted;
        let is_known = self.model.error <= SHORTENING_ERROR_MAX && self.shortened < SHORTENING_ROUNDS_MAX;
        if !pays || !is_known {
            return Decision::Stop { downtime_expected: predicted + fixed };
        }
        self.shortened += 1;
        Decision::Round { throttle_percent: self.throttle_percent }
    }

    /// Predicts the end of the migration. Returns `None` before the first round has finished, or if the policy will
    /// give up.
    #[must_use]
    pub fn forecast(&self, now: Moment) -> Option<Forecast> {
        let mut ahead = self.clone();
        let RoundMeasurements { dirty_pages, proof_pages, .. } = self.last?;
        let (mut pages, mut eta, mut throttle) = (dirty_pages, Duration::ZERO, self.throttle_percent);
        for _ in 0..FORECAST_ROUNDS {
            let took = self.time_of(pages);
            let dirty_pages = self.model.dirty_after(took.as_secs_f64(), throttle) as u64;
            eta = eta.saturating_add(took);
            let facts = RoundMeasurements { data_pages: pages, took, dirty_pages, proof_pages };
            match ahead.after_round(now.after(eta), facts) {
                Decision::Round { throttle_percent } => (pages, throttle) = (dirty_pages, throttle_percent),
                Decision::Stop { downtime_expected } | Decision::PostCopy { downtime_expected } => {
                    let eta = eta.saturating_add(downtime_expected);
                    return Some(Forecast { eta, downtime: downtime_expected, error: self.model.error });
                }
                Decision::GiveUp { .. } => return None,
            }
        }
        None
    }

    /// Returns the part of the downtime that is independent of the number of dirty pages left: a fixed cost, plus
    /// hashing `proof_pages` pages for memory verification.
    fn fixed_cost(&self, proof_pages: u64) -> Duration {
        let bytes = proof_pages as usize * PAGE_BYTES;
        FIXED_COST
            + self.fetch_time.unwrap_or_default()
            + Duration::from_secs_f64(bytes as f64 / self.hash_bytes_per_s as f64)
    }

    /// Returns how much of the downtime limit is left for sending the final dirty pages, after the `fixed` costs of the
    /// switchover.
    fn allowed(&self, fixed: Duration) -> Duration {
        self.limit.saturating_sub(fixed).max(self.limit / PAGES_SHARE_MIN)
    }

    /// Returns whether the `must-finish` policy requires pausing the VM now: the round limit is reached, or another
    /// pre-copy round plus the final transfer would exceed the time budget.
    fn is_forced(&self, now: Moment, predicted: Duration) -> bool {
        let budget = self.first_round * MUST_FINISH_PERCENT / 100;
        let is_late = now.since(self.started).saturating_add(predicted * 2) > budget;
        self.policy == Policy::MustFinish && (is_late || self.rounds >= MUST_FINISH_ROUNDS)
    }

    fn learn(&mut self, facts: RoundMeasurements) {
        self.rounds += 1;
        let seconds = facts.took.as_secs_f64().max(1e-6);
        if self.rounds == 1 {
            self.first_round = facts.took;
        }
        // Update the throughput estimate, giving less weight to rounds with few pages, which mostly measure latency.
        let pages = facts.data_pages as f64;
        let weight = HISTORY_WEIGHT.max(1.0 - pages / 4096.0);
        let measured = pages.max(1.0) / seconds;
        let has_history = self.pages_per_s > 0.0;
        self.pages_per_s =
            if has_history { self.pages_per_s * weight + measured * (1.0 - weight) } else { measured };
        self.dirty_pages_per_s = facts.dirty_pages as f64 / seconds;
        self.model.learn(seconds, facts.dirty_pages as f64, self.throttle_percent);
        self.last = Some(facts);
    }

    fn time_of(&self, pages: u64) -> Duration {
        Duration::try_from_secs_f64(pages as f64 / self.pages_per_s.max(1e-6)).unwrap_or(Duration::MAX / 4)
    }

    fn is_hopeless(&self) -> bool {
        self.dirty_pages_per_s >= self.pages_per_s * HOPELESS_SHARE
    }

    /// Escalates a migration that is not converging, for example by raising its downtime limit. Returns false if the
    /// policy has no escalation step left.
    fn escalate(&mut self, now: Moment, predicted: Duration, fixed: Duration) -> bool {
        if self.policy == Policy::Gentle {
            return now < self.deadline;
        }
        if self.policy == Policy::PostCopy {
            return true;
        }
        let is_hopeless = self.is_hopeless();
        if self.stalled < STALLED_ROUNDS && !is_hopeless {
            return true;
        }
        self.stalled = 0;
        self.best_dirty = u64::MAX;
        if self.raises < RAISES_MAX {
            // Double the downtime limit. If pre-copy has no prospect of converging, keep doubling it until the
            // predicted downtime fits or `RAISES_MAX` is reached.
            loop {
                self.raises += 1;
                self.limit *= 2;
                if !is_hopeless || self.raises == RAISES_MAX || predicted <= self.allowed(fixed) {
                    return true;
                }
            }
        }
        if self.throttle_percent >= THROTTLE_MAX_PERCENT {
            return self.policy == Policy::MustFinish;
        }
        let needed = 100.0
            - 100.0 * THROTTLED_SHARE * speed(self.throttle_percent) * self.pages_per_s
                / self.dirty_pages_per_s.max(1e-6);
        while self.throttle_percent < THROTTLE_MAX_PERCENT {
            self.throttle_percent += THROTTLE_STEP_PERCENT;
            if !is_hopeless || f64::from(self.throttle_percent) >= needed {
                break;
            }
        }
        true
    }
}

#[cfg(test)]
mod recorded;
#[cfg(test)]
mod tests;
