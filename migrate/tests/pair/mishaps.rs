//! Message faults in the simulation: loss, duplication and reordering.
//!
//! While the link is up, QUIC neither reorders, loses nor duplicates the data of a stream. The state machines don't
//! rely on this: whatever a peer sends in whatever order, the guest runs in only one place.

use crate::{
    plan::{Mishap, MishapKind},
    world::{Happening, Stream, World},
};
use migrate::moment::Moment;
use std::time::Duration;

/// Time after which a silent link is considered lost.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// A delay longer than the normal latency of any message.
const LATE: Duration = Duration::from_millis(20);

/// Returns a copy of an event if it is a message between migration source and target.
fn copy(happening: &Happening) -> Option<Happening> {
    match happening {
        Happening::ToTarget(bytes) => Some(Happening::ToTarget(bytes.clone())),
        Happening::ToSource(bytes) => Some(Happening::ToSource(bytes.clone())),
        Happening::Batch { stream, bytes } => {
            Some(Happening::Batch { stream: *stream, bytes: bytes.clone() })
        }
        Happening::StateArrives(bytes) => Some(Happening::StateArrives(bytes.clone())),
        _ => None,
    }
}

impl World {
    /// Applies the planned message fault and returns the message's arrival time, or `None` if it is lost. Later
    /// messages of the stream arrive after it, unless it is reordered.
    pub fn mishap(
        &mut self,
        stream: Stream,
        at: Moment,
        happening: Happening,
    ) -> Option<(Moment, Happening)> {
        self.messages += 1;
        let kind = match self.plan.mishap {
            Some(Mishap { kind, message }) if message == self.messages => Some(kind),
            _ => None,
        };
        match kind {
            Some(MishapKind::Lost) => {
                self.later(IDLE_TIMEOUT, Happening::IdleTimeout(self.link));
                return None;
            }
            Some(MishapKind::Overtaken) => return Some((at.after(LATE), happening)),
            Some(MishapKind::Doubled) => {
                if let Some(copy) = copy(&happening) {
                    self.transmit_at(at.since(self.now) + LATE, copy);
                }
            }
            None => {}
        }
        self.last_on_stream.insert(stream, at);
        Some((at, happening))
    }
}
