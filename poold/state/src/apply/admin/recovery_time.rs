//! Changes the recovery time of a running pool.
//!
//! The lease changes at once. A host that is away may still hold a longer one, so the leader's timeout shrinks only after
//! one leader has watched the old timeout pass. `tests/models/recovery_time.pml` checks this.

use crate::apply::{Applied, Change};
use crate::rejection::{Field, Rejection, check_setting};
use crate::timing::{PendingRecoveryTime, Timing};
use crate::{outcome::Outcome, state::PoolState};
use types::{settings::PoolSetting, units::duration::show_ms};

impl PoolState {
    /// Returns the recovery time that was set last, which may not apply yet.
    pub fn recovery_time_ms(&self) -> u64 {
        self.pending_recovery_time.map_or(self.settings.timing.host_lost_ms, |pending| pending.ms)
    }
}

impl Change<'_> {
    /// Returns the description of the change.
    pub(super) fn set_recovery_time(&mut self, ms: u64) -> Result<String, Rejection> {
        check_setting(Field::RecoveryTime, ms, PoolSetting::RecoveryTime.range())?;
        let old = self.state.settings.timing;
        let Timing { host_lost_ms, voter_replace_ms, .. } = old.with_recovery_time(ms.max(old.host_lost_ms));
        let timing = Timing { host_lost_ms, voter_replace_ms, ..old.with_recovery_time(ms) };
        timing.validate().map_err(Rejection::BadTiming)?;
        if ms != self.state.recovery_time_ms() {
            self.state.settings.timing = timing;
            self.state.pending_recovery_time =
                (ms < host_lost_ms).then_some(PendingRecoveryTime { ms, since: self.index });
        }
        Ok(format!("recovery-time is {}", show_ms(ms)))
    }

    pub(super) fn shorten_recovery_time(&mut self, since: u64) -> Applied {
        if let Some(pending) = self.state.pending_recovery_time.take_if(|pending| pending.since == since) {
            self.state.settings.timing = self.state.settings.timing.with_recovery_time(pending.ms);
        }
        Ok(Outcome::Done)
    }
}
