//! Passes an active volume to another process within its epoch, which needs no sync and no Raft entry.
//!
//! To the replicas, the successor is the same owner on a new connection. That holds if the in-sync set has every issued
//! write, no proposal of this owner can still change the set, and this owner never sends anything again. Writes need not be
//! durable: the successor's first flush covers them.

use super::{CommandId, Owner, Reply, State, writes::Drain};
use crate::{
    owner::config::{ActivateError, Continuation, VolumeError},
    safety::Rule,
};

impl Owner {
    pub(super) fn hand_over(&mut self, id: CommandId) {
        match &mut self.state {
            State::Active(active) if active.drain == Drain::No => active.drain = Drain::HandingOver { id },
            _ => self.reply(id, Reply::HandedOver(Err(self.refusal().unwrap_or(VolumeError::Draining)))),
        }
    }

    pub(super) fn finish_handover(&mut self) {
        let State::Active(active) = &mut self.state else { return };
        let Drain::HandingOver { id } = active.drain else { return };
        let is_idle = active.in_flight.is_empty() && active.waiting.is_empty() && active.ops.is_empty();
        let may_join =
            self.peers.values().any(|peer| peer.joining.as_ref().is_some_and(|it| it.proposed_at.is_some()));
        let result = match () {
            () if self.unsettled.is_some() => Err(VolumeError::Unsettled),
            () if (!is_idle || may_join || self.proposal.is_some()) && Rule::HandoverAwaitsRest.holds() => {
                return;
            }
            () => Ok(Continuation { last: active.issued, size: self.config.size, view: active.view.clone() }),
        };
        active.drain = Drain::Done;
        self.reached = (active.issued, active.acknowledged);
        self.end(State::Closed, &VolumeError::Closed, &ActivateError::Closed);
        self.reply(id, Reply::HandedOver(result));
    }
}
