//! Versions of the migration wire protocol and their negotiation.
//!
//! ```text
//!  source ── TLS: I speak pool-migrate/6, /5 and /1 ──▶ target
//!         ◀── TLS: pool-migrate/6 ──                              first entry of its own list that the source offers
//!         ── Hello { version: 6 } ──▶
//! ```
//! The version is negotiated in the TLS handshake (ALPN, RFC 7301), so both ends know their newest common version
//! before the first message, and a man in the middle can't force a downgrade. A control message could not do this,
//! because 0.1 aborts the migration on a `Hello` of any other version. In the handshake, 0.1 offers and accepts
//! `pool-migrate/1`, which stands for version 4.
//!
//! A version fixes the messages and the format of the saved VM state. A released message never changes: a later version
//! appends variants to [`ToTarget`](super::ToTarget) and [`ToSource`](super::ToSource), and sends them only if that
//! version was negotiated.

/// Version of the migration wire protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum WireVersion {
    /// The protocol of release 0.1. Versions 1 to 3 were never released.
    V4,
    /// The saved VM state uses named fields, so that different releases can exchange it.
    V5,
    /// Pages may be compressed with zstd, and a hypervisor's own stream may replace them.
    V6,
    /// The source may hand the guest over before the commit, and spread a hypervisor's stream over several connections.
    V7,
}

impl WireVersion {
    /// All supported versions of the migration protocol, newest first.
    pub const ALL: [Self; 4] = [Self::V7, Self::V6, Self::V5, Self::V4];

    /// The newest supported version of the migration protocol.
    pub const NEWEST: Self = Self::ALL[0];

    /// Returns the version number that is sent in `Hello`.
    #[must_use]
    pub fn number(self) -> u16 {
        match self {
            Self::V4 => 4,
            Self::V5 => 5,
            Self::V6 => 6,
            Self::V7 => 7,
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
            Self::V4 => b"pool-migrate/1",
            Self::V5 => b"pool-migrate/5",
            Self::V6 => b"pool-migrate/6",
            Self::V7 => b"pool-migrate/7",
        }
    }
}
