//! Decides when a host's router of a private network may pass frames. `tests/models/router.pml` checks these rules.
//!
//! ```text
//!                  placed here                 the read shows the same placement, within the lease
//!  Unconfirmed ─────────────────▶ Confirming ─────────────────────────────────────────────────────▶ Confirmed ◀─┐ each pass
//!       ▲                             │ any other read                                               │   │      │ extends
//!       └─────────────────────────────┴───────── a move, a new epoch, or a gap in the lease ─────────┘   └──────┘ the gate
//! ```
//! Two routers of a network never pass frames at once:
//! - A gate is open only within its host's lease, and a router is recovered only after that lease.
//! - After any gap in the lease, the gate reopens only when a linearizable read has confirmed the placement.
//! - In a move, the target prepares its router with a closed gate, and gets it after the source has closed its own.

use crate::safety::Rule;
use crate::state::{PoolState, Unfenced};
use types::{HostId, NetworkId};

/// The filter in the kernel that silences a router, whatever becomes of the daemon.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Gate {
    Closed,
    /// Open until this boot time in nanoseconds.
    Until(u64),
    /// Open without a lease, while no other host would take over.
    Open,
}

impl Gate {
    #[must_use]
    pub fn is_open(self, now_ns: u64) -> bool {
        match self {
            Self::Closed => false,
            Self::Until(end_ns) => now_ns < end_ns,
            Self::Open => true,
        }
    }

    /// Returns whether a router passes no frame after its host's lease. `gate` is `None` if this daemon has not set it.
    /// A router that could not be set up has no gate, but no ports either.
    pub fn follows_lease(gate: Option<Self>, has_ports: impl FnOnce() -> bool) -> bool {
        matches!(gate, Some(Self::Closed | Self::Until(_)))
            || (Rule::RouterWithoutPortsIsFenced.holds() && !has_ports())
    }
}

#[derive(Debug, Clone, Copy)]
pub enum RouterEvent<'a> {
    /// The state or the lease may have changed. `lease_ns` is the end of the host's lease, and must be read after `state`.
    Pass { state: &'a PoolState, lease_ns: u64 },
    /// The result of [`RouterCommand::ReadPlacement`], or `None` if the read failed.
    Read(Option<&'a PoolState>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RouterCommand {
    /// Creates or updates the router. A new one has a closed gate.
    Configure,
    /// Makes a linearizable read, and passes it on as [`RouterEvent::Read`].
    ReadPlacement,
    SetGate(Gate),
    /// Closes the gate, and only then reports the release of the router at this epoch.
    Release {
        epoch: u64,
    },
    /// Removes the router, which has no business on this host.
    Remove,
}

/// A placement, and the gate that it would get.
#[derive(Debug, Clone, Copy)]
struct Claim {
    epoch: u64,
    unfenced: Option<Unfenced>,
    gate: Gate,
}

#[derive(Debug, Clone, Copy)]
enum Phase {
    Unconfirmed,
    Confirming(Claim),
    /// The host has held a lease ever since the placement was confirmed, and holds it as long as the claim's gate is open.
    Confirmed(Claim),
}

/// The state machine of one router on one host.
#[derive(Debug, Clone)]
pub struct RouterGate {
    network: NetworkId,
    host: HostId,
    phase: Phase,
}

impl RouterGate {
    #[must_use]
    pub fn new(network: NetworkId, host: HostId) -> Self {
        Self { network, host, phase: Phase::Unconfirmed }
    }

    /// Returns the commands to carry out, in order.
    pub fn handle(&mut self, now_ns: u64, event: RouterEvent<'_>) -> Vec<RouterCommand> {
        let before = std::mem::replace(&mut self.phase, Phase::Unconfirmed);
        match (event, before) {
            (RouterEvent::Pass { state, lease_ns }, _) => self.pass(now_ns, state, lease_ns, before),
            // The claim's lease is older than the read. The host can't be declared down between the read and that lease's end.
            (RouterEvent::Read(Some(state)), Phase::Confirming(claim))
                if claim.gate.is_open(now_ns) && self.shows(state, claim) =>
            {
                self.phase = Phase::Confirmed(claim);
                vec![RouterCommand::SetGate(claim.gate)]
            }
            (RouterEvent::Read(_), Phase::Unconfirmed | Phase::Confirming(_) | Phase::Confirmed(_)) => {
                Vec::new()
            }
        }
    }

    fn pass(&mut self, now_ns: u64, state: &PoolState, lease_ns: u64, before: Phase) -> Vec<RouterCommand> {
        let Some(router) = state.private_networks.get(&self.network).map(|private| &private.router) else {
            return vec![RouterCommand::Remove];
        };
        if router.host != Some(self.host) {
            let is_target = router.next == Some(self.host);
            return vec![if is_target { RouterCommand::Configure } else { RouterCommand::Remove }];
        }
        if router.next.is_some() {
            return vec![RouterCommand::Release { epoch: router.epoch }];
        }
        let unfenced = state.unfenced.get(&self.host).copied();
        let gate = if unfenced == Some(Unfenced::Active) { Gate::Open } else { Gate::Until(lease_ns) };
        let claim = Claim { epoch: router.epoch, unfenced, gate };
        match before {
            Phase::Confirmed(last) if last.epoch == claim.epoch && last.gate.is_open(now_ns) => {
                self.phase = Phase::Confirmed(claim);
                // The gate comes first, because a slow update must not cost the lease.
                vec![RouterCommand::SetGate(gate), RouterCommand::Configure]
            }
            _ if !gate.is_open(now_ns) => vec![RouterCommand::Configure],
            Phase::Unconfirmed | Phase::Confirming(_) | Phase::Confirmed(_) => {
                self.phase = Phase::Confirming(claim);
                vec![RouterCommand::Configure, RouterCommand::ReadPlacement]
            }
        }
    }

    fn shows(&self, state: &PoolState, claim: Claim) -> bool {
        let router = state.private_networks.get(&self.network).map(|private| &private.router);
        router.is_some_and(|router| {
            (router.host, router.epoch, router.next) == (Some(self.host), claim.epoch, None)
        }) && state.unfenced.get(&self.host).copied() == claim.unfenced
    }
}
