//! The guard, firewall, rate limit and drop counters of one NIC. An engine passes frames through it, while the VM's
//! process changes its policy. The lock is never held during I/O.

use crate::drops::Reason;
use crate::firewall::{BadState, Firewall};
use crate::frame::vlan_of;
use crate::guard::{self, Identity, Verdict};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use types::{firewall::PeerGroup, nic::NicOptions, pacing::RateTimeline, traffic::Direction};

/// The settings of a NIC that can change while the guest runs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NicPolicy {
    pub options: NicOptions,
    /// Empty if the VM has no rule set.
    pub firewall: Vec<PeerGroup>,
}

/// The counters of a NIC since the start of the VM's process.
#[derive(Debug, Default)]
pub struct FilterReport {
    pub dropped: BTreeMap<Reason, u64>,
    /// The last packets that the firewall refused, oldest first.
    pub refused: Vec<String>,
    pub connections: usize,
}

#[derive(Debug, Default)]
struct State {
    policy: NicPolicy,
    firewall: Option<Firewall>,
    /// Indexed by [`Direction`].
    rates: [RateTimeline; 2],
    dropped: BTreeMap<Reason, u64>,
}

/// A shared handle to the filter of a NIC. Handles are equal if their policies are.
#[derive(Debug, Clone)]
pub struct NicFilter {
    state: Arc<Mutex<State>>,
    created: Instant,
}

impl Default for NicFilter {
    fn default() -> Self {
        Self { state: Arc::default(), created: Instant::now() }
    }
}

impl PartialEq for NicFilter {
    fn eq(&self, other: &Self) -> bool {
        let own = self.lock().policy.clone();
        own == other.lock().policy
    }
}

impl Eq for NicFilter {}

impl NicFilter {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the policy, and ends the connections that it does not allow.
    pub fn set_policy(&self, policy: NicPolicy) {
        let mut state = self.lock();
        if policy.firewall.is_empty() {
            state.firewall = None;
        } else if policy.firewall != state.policy.firewall {
            state.firewall.get_or_insert_default().set_rules(&policy.firewall);
        }
        state.policy = policy;
    }

    pub(crate) fn judge(&self, frame: &[u8], identity: Identity) -> Verdict {
        let mut state = self.lock();
        let verdict = match guard::judge(frame, identity, &state.policy.options) {
            Verdict::Pass => {
                self.admit(&mut state, Direction::Out, frame).map_or_else(Verdict::Drop, |()| Verdict::Pass)
            }
            verdict => verdict,
        };
        if let Verdict::Drop(reason) = verdict {
            *state.dropped.entry(reason).or_default() += 1;
        }
        verdict
    }

    pub(crate) fn accepts(&self, frame: &[u8]) -> bool {
        let mut state = self.lock();
        let trunk = &state.policy.options.vlans;
        // A bridge without VLAN filtering floods the broadcasts of all VLANs, so these are not counted.
        if !trunk.is_empty()
            && vlan_of(frame).is_some_and(|id| id != 0 && !trunk.iter().any(|it| it.contains(id)))
        {
            return false;
        }
        self.admit(&mut state, Direction::In, frame)
            .map_err(|reason| *state.dropped.entry(reason).or_default() += 1)
            .is_ok()
    }

    fn admit(&self, state: &mut State, direction: Direction, frame: &[u8]) -> Result<(), Reason> {
        if let Some(firewall) = &mut state.firewall {
            firewall.check(self.created.elapsed().as_secs(), direction, frame)?;
        }
        if let per_s @ 1.. = state.policy.options.rate_bytes_per_s {
            let rate = &mut state.rates[direction as usize];
            (_, *rate) = rate.place(self.created.elapsed(), frame.len() as u64, per_s);
        }
        Ok(())
    }

    /// Returns how long the next frame must wait for the rate limit.
    #[must_use]
    pub fn delay(&self, direction: Direction) -> Duration {
        let state = self.lock();
        match state.policy.options.rate_bytes_per_s {
            0 => Duration::ZERO,
            _ => state.rates[direction as usize].taken_until.saturating_sub(self.created.elapsed()),
        }
    }

    #[must_use]
    pub fn report(&self) -> FilterReport {
        let state = self.lock();
        FilterReport {
            dropped: state.dropped.clone(),
            refused: state.firewall.iter().flat_map(Firewall::refused).collect(),
            connections: state
                .firewall
                .as_ref()
                .map_or(0, |it| it.connections(self.created.elapsed().as_secs())),
        }
    }

    /// Encodes the connection table for a migration or suspend. Returns `None` if the NIC has no firewall.
    #[must_use]
    pub fn save(&self) -> Option<Vec<u8>> {
        Some(self.lock().firewall.as_ref()?.save(self.created.elapsed().as_secs()))
    }

    /// Loads the saved connections that the current policy allows.
    ///
    /// # Errors
    /// The bytes are not a connection table.
    pub fn restore(&self, saved: &[u8]) -> Result<(), BadState> {
        self.lock().firewall.as_mut().map_or(Ok(()), |it| it.restore(self.created.elapsed().as_secs(), saved))
    }
}
