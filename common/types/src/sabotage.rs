//! Safety rules that a build for chaos campaigns can disable, to show that the checkers detect the result.
//!
//! Only a build with the `sabotage` feature can do so: there, the environment variable `POOL_SABOTAGE` names the one
//! rule that a process skips. In every other build [`Sabotage::is_on`] is constant `false` and the variable is ignored.

/// The environment variable that names the safety rule to violate. Packaging refuses a program that contains this name.
#[cfg(feature = "sabotage")]
const VARIABLE: &str = "POOL_SABOTAGE";

/// A deliberate violation of one safety rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sabotage {
    /// Injected bug: a replica does not sync its promised epoch to disk.
    PromiseNotSynced,
    /// Injected bug: a replica accepts writes from an owner of any epoch.
    EpochUnchecked,
    /// Injected bug: a migrating VM runs on the target before the migration is committed.
    ResumeBeforeCommit,
    /// A volume's owner stops writing to a replica before the pool has removed that replica from the in-sync set.
    LeaveWithoutCommit,
    /// Injected bug: a resync keeps the last, divergent writes of a superseded owner.
    DivergentTailKept,
    /// Injected bug: vCPUs keep running after the host's lease has expired.
    LeaseIgnored,
    /// Injected bug: some pages that the guest dirties during pre-copy are not sent again.
    DirtyBitsLost,
    /// A volume's owner acknowledges a write as soon as one in-sync replica has it, instead of waiting for all of them.
    AcknowledgedEarly,
    /// Restored volumes get new names.
    IdentityLost,
    /// A throttled read counts as damage, and an unreadable backup as missing.
    UnknownIsAbsent,
    /// `apply` detaches and prunes the volumes of Kubernetes claims.
    ClaimsPruned,
}

impl Sabotage {
    /// All kinds of sabotage.
    pub const ALL: [Self; 11] = [
        Self::PromiseNotSynced,
        Self::EpochUnchecked,
        Self::ResumeBeforeCommit,
        Self::LeaveWithoutCommit,
        Self::DivergentTailKept,
        Self::LeaseIgnored,
        Self::DirtyBitsLost,
        Self::AcknowledgedEarly,
        Self::IdentityLost,
        Self::UnknownIsAbsent,
        Self::ClaimsPruned,
    ];

    /// Returns the name by which the environment variable selects this injected bug.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::PromiseNotSynced => "promise-not-synced",
            Self::EpochUnchecked => "epoch-unchecked",
            Self::ResumeBeforeCommit => "resume-before-commit",
            Self::LeaveWithoutCommit => "leave-without-commit",
            Self::DivergentTailKept => "divergent-tail-kept",
            Self::LeaseIgnored => "lease-ignored",
            Self::DirtyBitsLost => "dirty-bits-lost",
            Self::AcknowledgedEarly => "acknowledged-early",
            Self::IdentityLost => "identity-lost",
            Self::UnknownIsAbsent => "unknown-is-absent",
            Self::ClaimsPruned => "claims-pruned",
        }
    }

    /// Returns `false`, because this build cannot disable safety rules (no `sabotage` feature).
    #[cfg(not(feature = "sabotage"))]
    #[inline]
    #[must_use]
    pub const fn is_on(self) -> bool {
        false
    }

    /// Returns whether an environment variable enables this deliberate bug in the current process.
    #[cfg(feature = "sabotage")]
    #[must_use]
    pub fn is_on(self) -> bool {
        static CHOSEN: std::sync::LazyLock<Option<Sabotage>> = std::sync::LazyLock::new(|| {
            let name = std::env::var(VARIABLE).ok()?;
            Sabotage::ALL.into_iter().find(|sabotage| sabotage.name() == name)
        });
        *CHOSEN == Some(self)
    }

    /// Returns `None`, because no environment variable enables a bug in this build (no `sabotage` feature).
    #[cfg(not(feature = "sabotage"))]
    #[must_use]
    pub const fn environment(self) -> Option<(&'static str, &'static str)> {
        None
    }

    /// Returns the name and value of the environment variable that enables this deliberate bug in a child process.
    #[cfg(feature = "sabotage")]
    #[must_use]
    pub const fn environment(self) -> Option<(&'static str, &'static str)> {
        Some((VARIABLE, self.name()))
    }

    /// Returns the sabotage that is enabled in the current process, if any.
    #[must_use]
    pub fn chosen() -> Option<Self> {
        Self::ALL.into_iter().find(|sabotage| sabotage.is_on())
    }
}
