//! Versions of the migration wire protocol and their negotiation.
//!
//! The version is negotiated in the TLS handshake (ALPN, RFC 7301): the target chooses the first entry of its own list
//! that the source offers. So both ends know their newest common version before the first message, and a man in the
//! middle can't force a downgrade.
//!
//! A version fixes the messages and the format of the saved VM state. A released message never changes: a later version
//! appends variants to [`ToTarget`](super::ToTarget) and [`ToSource`](super::ToSource), and sends them only if that
//! version was negotiated.

/// Version of the migration wire protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum WireVersion {
    /// The protocol since release 0.4.
    V7,
    /// Adds [`ToTarget::Launch`](super::ToTarget::Launch).
    V8,
}

impl WireVersion {
    /// All supported versions of the migration protocol, newest first.
    pub const ALL: [Self; 2] = [Self::V8, Self::V7];

    /// The newest supported version of the migration protocol.
    pub const NEWEST: Self = Self::ALL[0];

    /// Returns the version number that is sent in `Hello`.
    #[must_use]
    pub fn number(self) -> u16 {
        match self {
            Self::V7 => 7,
            Self::V8 => 8,
        }
    }

    /// Returns the version with this number, or `None` if it is not supported.
    #[must_use]
    pub fn of_number(number: u16) -> Option<Self> {
        Self::ALL.into_iter().find(|version| version.number() == number)
    }

    /// Returns the version's ALPN name. No other service uses it, so a block replica can't be mistaken for a migration
    /// peer.
    pub(crate) fn protocol(self) -> &'static [u8] {
        match self {
            Self::V7 => b"pool-migrate/7",
            Self::V8 => b"pool-migrate/8",
        }
    }
}
