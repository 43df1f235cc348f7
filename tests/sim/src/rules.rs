//! Safety rules that a simulation run can disable.

/// A safety rule of the block store or of the pool state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// A safety rule of the block store that protects volumes sharing stores and layers, or ensures that a resync
    /// finishes.
    Store(storage::safety::Rule),
    /// A safety rule of the pool state machine.
    Pool(pool_state::safety::Rule),
}

impl Rule {
    /// Returns all safety rules that this simulation can disable. With any one of them disabled, the simulation finds a
    /// failure within a minute, whichever seed it starts from.
    pub fn all() -> impl Iterator<Item = Self> {
        use storage::safety::Rule::{FormerReplicasStopJoining, ResyncPassesDamage};
        let of_resyncs = [ResyncPassesDamage, FormerReplicasStopJoining];
        let of_stores = storage::safety::Rule::OF_CLONES.into_iter().chain(of_resyncs).map(Self::Store);
        of_stores.chain(pool_state::safety::Rule::ALL.into_iter().map(Self::Pool))
    }

    /// Runs `act` on the current thread with this safety rule disabled.
    pub fn taken_out<T>(self, act: impl FnOnce() -> T) -> T {
        match self {
            Self::Store(rule) => rule.taken_out(act),
            Self::Pool(rule) => rule.taken_out(act),
        }
    }
}
