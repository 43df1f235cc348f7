//! The steps that only a source with [`Transfer::SharedMemory`](super::Transfer::SharedMemory) takes.

use super::{Copying, Source, SourceCommand, State};
use crate::{
    converge::Decision,
    moment::Moment,
    wire::{FinalTransfer, ToTarget, WireVersion},
};

impl Source {
    /// Greets the target, which launches its hypervisor during the first round.
    pub(super) fn on_described(&mut self, description: Vec<u8>) -> Vec<SourceCommand> {
        if !matches!(self.state, State::Greeting { .. }) {
            return Vec::new();
        }
        vec![SourceCommand::Send(ToTarget::Launch(description)), self.hello(WireVersion::V8)]
    }

    /// Begins the switchover at once, because the hypervisor can't go back to pre-copy.
    pub(super) fn on_paused_unasked(&mut self, now: Moment, pages: u64) -> Vec<SourceCommand> {
        let State::Copying(Copying { round, since, sent: Some(totals), received_at: Some(end), .. }) =
            self.state
        else {
            return Vec::new();
        };
        let took = end.since(since);
        self.record_round(round, totals, took, pages);
        match self.decide(now, totals, took, pages) {
            Decision::Stop { downtime_expected } => self.stop(now, downtime_expected, FinalTransfer::Now),
            Decision::PostCopy { downtime_expected } => {
                self.stop(now, downtime_expected, FinalTransfer::OnDemand)
            }
            Decision::Round { .. } | Decision::GiveUp { .. } => {
                self.stop(now, self.convergence.limit(), FinalTransfer::Now)
            }
        }
    }
}
