//! The processes of a host: one for each running VM, and one for each volume that is open without a VM.
//!
//! Both kinds go through the same phases. Only [`ProcessPhase::may_become`] defines the legal transitions. A process
//! can also exit at any time, by itself or by a signal, and its epoch is never started again.
//!
//! | phase | next | cause | reported state |
//! |---|---|---|---|
//! | empty | configured | `Configure`, once | empty |
//! | configured | starting, incoming | `Start`; `PrepareIncoming` (VMs only) | configured |
//! | starting | live, failed | volumes active and booted or served; or refused | starting |
//! | incoming | live, failed | migration committed and volumes active; or not | incoming |
//! | live | failed | it can't resume after a migration | starting (no lease yet), running, paused, fenced |
//! | starting, incoming, live | stopped | the guest has ended and its volumes are flushed | stopped |
//! | stopped, failed | ended | `Stop` | stopped, failed |
//! | all others | ending, ended | `Stop`, flushed first or at once; migration aborted | as before |
//! | ending | ended | volumes flushed and closed | as before |
//! | ended | – | the process exits | stopped |
//!
//! The string forms of these types are a released format: processes outlive the daemon that started them, so the two
//! may be of different releases. A string from a newer release is read as `Unknown`, and the daemon then leaves the
//! process alone.

/// Declares an enum in which each variant has a stable wire string, and optionally aliases used by older releases. Any
/// other string is parsed as `Unknown`.
macro_rules! words {
    ($(#[$doc:meta])* $name:ident { $($(#[$about:meta])* $variant:ident = $word:literal $(| $old:literal)*),+ $(,)? }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum $name {
            $($(#[$about])* $variant,)+
            /// A value whose API string this release does not recognise.
            Unknown,
        }

        impl $name {
            /// All variants except `Unknown`.
            pub const ALL: &'static [Self] = &[$(Self::$variant),+];

            /// Returns the string that represents this variant in the `pool.v1` API.
            #[must_use]
            pub const fn word(self) -> &'static str {
                match self {
                    $(Self::$variant => $word,)+
                    Self::Unknown => "unknown",
                }
            }

            /// Parses the string that represents a variant in the `pool.v1` API. Unknown strings become `Unknown`.
            #[must_use]
            pub fn of_word(word: &str) -> Self {
                match word {
                    $($word $(| $old)* => Self::$variant,)+
                    _ => Self::Unknown,
                }
            }
        }
    };
}

mod key;
mod memory;
mod migration;

pub use key::{ParseKeyError, ProcessKey, Subject};
pub use memory::MemoryPhase;
pub use migration::{HandoverPhase, MEMORY_DIFFERS, MigrationPart, SourcePhase, TargetPhase};

/// The lifecycle phase of a process. Only the process itself knows it; others see its [`ProcessState`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ProcessPhase {
    /// The process has started but has not received its configuration yet.
    Empty,
    /// The process is configured but has not opened its volumes yet.
    Configured,
    /// The process is activating its volumes, after which it boots its VM or starts serving its volume.
    Starting,
    /// The process is receiving a migration.
    Incoming,
    /// The process is running its guest or serving its volume, unless it is paused or fenced.
    Live,
    /// The guest has exited.
    Stopped,
    /// The process has failed and can't continue.
    Failed,
    /// The process is stopping and flushing its volumes.
    Ending,
    /// The process has flushed its volumes and is about to exit.
    Ended,
}

impl ProcessPhase {
    /// All process phases.
    pub const ALL: [Self; 9] = [
        Self::Empty,
        Self::Configured,
        Self::Starting,
        Self::Incoming,
        Self::Live,
        Self::Stopped,
        Self::Failed,
        Self::Ending,
        Self::Ended,
    ];

    /// Returns whether a process may go from this phase to `next`, according to this module's transition table.
    #[must_use]
    pub const fn may_become(self, next: Self) -> bool {
        match self {
            Self::Empty => matches!(next, Self::Configured | Self::Ending | Self::Ended),
            Self::Configured => {
                matches!(next, Self::Starting | Self::Incoming | Self::Ending | Self::Ended)
            }
            Self::Starting | Self::Incoming => {
                matches!(next, Self::Live | Self::Stopped | Self::Failed | Self::Ending | Self::Ended)
            }
            Self::Live => matches!(next, Self::Stopped | Self::Failed | Self::Ending | Self::Ended),
            Self::Stopped | Self::Failed | Self::Ending => matches!(next, Self::Ended),
            Self::Ended => false,
        }
    }

    /// Returns whether the process was told to stop.
    #[must_use]
    pub const fn is_ending(self) -> bool {
        matches!(self, Self::Ending | Self::Ended)
    }

    /// Returns the name of this process lifecycle phase, as used in error messages.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Empty => "not configured",
            Self::Configured => "configured",
            Self::Starting => "starting",
            Self::Incoming => "incoming",
            Self::Live => "live",
            Self::Stopped => "stopped",
            Self::Failed => "failed",
            Self::Ending | Self::Ended => "ending",
        }
    }
}

words! {
    /// The state that a process reports in `MachineStatus.state`.
    ProcessState {
        /// The process has no configuration yet.
        Empty = "empty" | "",
        /// The process is configured but not started.
        Configured = "configured",
        /// The process is activating its volumes and booting, or waiting for its first lease.
        Starting = "starting",
        /// The process is the target of a migration.
        Incoming = "incoming",
        /// The process is running its guest or serving its volume.
        Running = "running",
        /// The vCPUs are paused, by an operator or for a migration.
        Paused = "paused",
        /// The process's lease has expired or its disks have a newer owner. It resumes only if its placement is
        /// confirmed.
        Fenced = "fenced",
        /// The guest has exited, or the process is about to exit.
        Stopped = "stopped",
        /// The process has failed and can't continue.
        Failed = "failed",
    }
}

/// How a guest exited, as reported in `MachineStatus.guest_exit`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum GuestExit {
    /// The guest has not exited, or the cause is unknown.
    #[default]
    None,
    /// The guest powered itself off.
    Poweroff,
    /// The guest requested a reboot.
    Reboot,
    /// The guest crashed.
    Crash,
    /// The guest did not shut down in time and was powered off.
    PowerCut,
}

impl GuestExit {
    /// Returns the string that represents this guest exit in the `pool.v1` API.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::None => "",
            Self::Poweroff => "poweroff",
            Self::Reboot => "reboot",
            Self::Crash => "crash",
            Self::PowerCut => "power-cut",
        }
    }

    /// Parses a guest exit reason as it is spelled in the `pool.v1` API. Unknown strings become `Self::None`.
    #[must_use]
    pub fn of_word(word: &str) -> Self {
        match word {
            "poweroff" => Self::Poweroff,
            "reboot" => Self::Reboot,
            "crash" => Self::Crash,
            "power-cut" => Self::PowerCut,
            _ => Self::None,
        }
    }
}

/// How a VM's process is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum StopMode {
    /// Presses the guest's power button, and powers it off after a timeout. Volumes are flushed and closed.
    Shutdown,
    /// Powers the guest off. Volumes are flushed and closed.
    PowerOff,
    /// Kills the process immediately, like a power failure. Used for `--force` and for outdated epochs.
    Kill,
}

#[cfg(test)]
mod tests;
