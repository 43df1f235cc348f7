//! The source's side of a [handover](crate::handover).

use super::{Source, SourceCommand, State, Switchover};
use crate::{
    handover::{ClosedVolumes, Handover, OFFER_LIFETIME, PauseMode},
    moment::Moment,
    wire::ToTarget,
};

/// The source's progress towards and through a handover.
#[derive(Debug, Default)]
pub(super) struct Handing {
    pub(super) offered_at: Option<Moment>,
    pub(super) is_chosen: bool,
    pub(super) released: Option<Handover>,
    /// Whether the target waits for the volumes on this link.
    pub(super) owes_volumes: bool,
}

impl Handing {
    /// Chooses the kind of switchover.
    pub(super) fn choose(&mut self, now: Moment) -> PauseMode {
        self.is_chosen = self.offered_at.is_some_and(|at| now.since(at) < OFFER_LIFETIME);
        if self.is_chosen { PauseMode::Handover } else { PauseMode::Drain }
    }
}

impl Source {
    /// Gives the guest up. From here on the source behaves as after a commit, but can't reclaim.
    pub(super) fn release(&mut self, now: Moment, stop: Switchover) -> Vec<SourceCommand> {
        self.handing.released = Some(Handover::released(stop.paused.last_sequences.clone()));
        self.handing.owes_volumes = true;
        [SourceCommand::Send(ToTarget::Release)].into_iter().chain(self.commit(now, stop)).collect()
    }

    pub(super) fn on_volumes_closed(&mut self, volumes: Option<ClosedVolumes>) -> Vec<SourceCommand> {
        let Some(handover) = self.handing.released.as_mut().filter(|it| it.awaits_volumes()) else {
            return Vec::new();
        };
        handover.decide(volumes.clone());
        Vec::from_iter(self.handing.owes_volumes.then_some(SourceCommand::Send(ToTarget::Volumes(volumes))))
    }

    pub(super) fn on_volumes_received(&mut self) -> Vec<SourceCommand> {
        let State::Committed { stop, .. } = &self.state else { return self.out_of_turn("volumes received") };
        self.handing.owes_volumes = false;
        self.finish_if_over(&stop.clone())
    }
}
