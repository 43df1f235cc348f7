//! The stateful firewall of a NIC. Times are seconds from any fixed start.
//!
//! Rules only allow. A connection is tracked only if the rules alone would drop its replies, so an open port of a
//! server without outbound rules needs no table. Sequence numbers are left to the guest's TCP.

mod connections;
mod packet;
mod rules;
#[cfg(test)]
mod tests;

pub use connections::BadState;

use crate::drops::Reason;
use connections::Connections;
use packet::{Content, Datagram, Flow, Role};
use rules::Rules;
use std::collections::VecDeque;
use types::{firewall::PeerGroup, traffic::Direction};

/// Maximum number of fragmented datagrams in transit, and Linux's time for their reassembly.
const DATAGRAMS_MAX: usize = 256;
const REASSEMBLY_S: u64 = 30;
/// Number of refused flows that `vm show` lists.
const REFUSED_MAX: usize = 8;
/// The lowest port that Linux, Windows and macOS choose for a client.
const EPHEMERAL_PORT_MIN: u16 = 32_768;

#[derive(Debug, Default)]
pub struct Firewall {
    rules: Rules,
    connections: Connections,
    /// Datagrams whose first fragment has passed, with their expiry.
    datagrams: VecDeque<(Datagram, u64)>,
    refused: VecDeque<Flow>,
}

impl Firewall {
    pub fn set_rules(&mut self, groups: &[PeerGroup]) {
        self.rules = Rules::new(groups);
        self.connections.retain(|flow| self.rules.allows(flow));
    }

    /// Decides on an Ethernet frame.
    ///
    /// # Errors
    /// The frame is dropped.
    pub fn check(&mut self, now_s: u64, direction: Direction, frame: &[u8]) -> Result<(), Reason> {
        let (content, datagram) = packet::parse(direction, frame).ok_or(Reason::Malformed)?;
        let passes = match content {
            Content::LinkControl => true,
            Content::NotIp => self.rules.allows_everything(direction),
            Content::LaterFragment => {
                self.datagrams.iter().rev().any(|(known, end_s)| Some(*known) == datagram && now_s < *end_s)
            }
            Content::Error { flow, about } => {
                self.rules.allows(flow)
                    || self.connections.contains(now_s, about)
                    || (self.rules.allows(about) && self.rules.allows(about.reverse()))
            }
            Content::Data(flow, role) => self.admit(now_s, flow, role)?,
        };
        if !passes {
            return Err(if direction == Direction::In { Reason::FirewallIn } else { Reason::FirewallOut });
        }
        if let Some(datagram) = datagram.filter(|_| !matches!(content, Content::LaterFragment)) {
            push_bounded(&mut self.datagrams, (datagram, now_s + REASSEMBLY_S), DATAGRAMS_MAX);
        }
        Ok(())
    }

    fn admit(&mut self, now_s: u64, flow: Flow, role: Role) -> Result<bool, Reason> {
        if self.connections.update(now_s, flow, role) {
            return Ok(true);
        }
        let Some(service) = self.rules.find(flow) else {
            self.refused.retain(|known| Flow { source_port: flow.source_port, ..*known } != flow);
            push_bounded(&mut self.refused, flow, REFUSED_MAX);
            return Ok(false);
        };
        // A TCP connection that predates the rules is picked up only from its client. Otherwise a server's next segment
        // would reopen a connection whose rule was removed.
        let is_client = service.ports.is_some()
            || (flow.source_port >= EPHEMERAL_PORT_MIN && flow.destination_port < EPHEMERAL_PORT_MIN);
        let opens = matches!(role, Role::Syn | Role::Request) || (role == Role::Segment && is_client);
        if opens && !self.rules.allows(flow.reverse()) {
            self.connections.insert(now_s, flow)?;
        }
        Ok(true)
    }

    pub fn refused(&self) -> impl Iterator<Item = String> {
        self.refused.iter().map(Flow::to_string)
    }

    #[must_use]
    pub fn connections(&self, now_s: u64) -> usize {
        self.connections.count(now_s)
    }

    #[must_use]
    pub fn save(&self, now_s: u64) -> Vec<u8> {
        self.connections.save(now_s)
    }

    /// Loads the saved connections that the rules allow.
    ///
    /// # Errors
    /// The bytes are not a connection table.
    pub fn restore(&mut self, now_s: u64, saved: &[u8]) -> Result<(), BadState> {
        self.connections = Connections::load(now_s, saved)?;
        self.connections.retain(|flow| self.rules.allows(flow));
        Ok(())
    }
}

fn push_bounded<T>(queue: &mut VecDeque<T>, item: T, max: usize) {
    if queue.len() == max {
        queue.pop_front();
    }
    queue.push_back(item);
}
