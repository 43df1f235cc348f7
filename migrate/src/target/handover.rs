//! The target's side of a [handover](crate::handover).

use super::{State, Target, TargetCommand, TargetFailure};
use crate::{
    handover::{ClosedVolumes, Handover, OFFER_LIFETIME},
    moment::Moment,
    wire::ToSource,
};

/// The target's progress towards and through a handover.
#[derive(Debug, Default)]
pub(super) struct Taking {
    pub(super) permitted_at: Option<Moment>,
    pub(super) is_withdrawn: bool,
    has_lost_link: bool,
    released: Option<Handover>,
}

impl Target {
    /// Returns the handover, once the source has released the guest.
    #[must_use]
    pub fn handover(&self) -> Option<&Handover> {
        self.taking.released.as_ref()
    }

    pub(super) fn offer(&self, now: Moment) -> Vec<TargetCommand> {
        let is_recent = self.taking.permitted_at.is_some_and(|at| now.since(at) < OFFER_LIFETIME);
        let offers = is_recent && matches!(self.state, State::Receiving(_));
        Vec::from_iter(offers.then_some(TargetCommand::Send(ToSource::Offer)))
    }

    pub(super) fn on_release(&mut self) -> Vec<TargetCommand> {
        match &self.state {
            State::Ready(ready) if self.taking.permitted_at.is_some() && self.taking.released.is_none() => {
                self.taking.released = Some(Handover::released(ready.last_sequences.clone()));
                if self.taking.has_lost_link { self.note_link_end() } else { Vec::new() }
            }
            _ => self.out_of_turn("release"),
        }
    }

    pub(super) fn on_volumes(&mut self, volumes: Option<ClosedVolumes>) -> Vec<TargetCommand> {
        if let Some(handover) = &mut self.taking.released {
            handover.decide(volumes);
        }
        vec![TargetCommand::Send(ToSource::VolumesReceived)]
    }

    /// Concludes that the release or the volumes will not arrive any more.
    pub(super) fn note_link_end(&mut self) -> Vec<TargetCommand> {
        self.taking.has_lost_link = true;
        if let Some(handover) = &mut self.taking.released {
            handover.decide(None);
        }
        self.refuse_if_withdrawn()
    }

    /// Fails a withdrawn migration, unless the guest has arrived or may be on its way.
    pub(super) fn refuse_if_withdrawn(&mut self) -> Vec<TargetCommand> {
        match self.state {
            _ if !self.taking.is_withdrawn || self.taking.released.is_some() => {}
            State::Listening | State::Receiving(_) | State::Finishing(_) => {
                return self.fail(TargetFailure::Withdrawn);
            }
            State::Ready(_) if self.taking.has_lost_link => {
                self.enter(State::Failed { failure: TargetFailure::Withdrawn })
            }
            _ => {}
        }
        Vec::new()
    }
}
