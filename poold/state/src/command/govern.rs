//! Commands for pool administration: daemon versions, settings, the certificate authority (CA) and access tokens.

use crate::{
    form::is_default,
    state::{NbdPolicy, Role},
};
use serde::{Deserialize, Serialize};
use types::labels::Labels;
use types::{CpuProfile, HostId, TokenId};

/// A command for pool administration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Govern {
    /// Reports the version of a host's daemon.
    SetHostVersion {
        host: HostId,
        /// Version string of the daemon.
        version: String,
        /// The highest feature level that the daemon supports.
        feature_level: u32,
    },
    /// Raises the pool's feature level. The leader proposes this once every member supports the level.
    RaiseFeatureLevel {
        /// The new feature level.
        level: u32,
    },
    /// Changes settings of the pool.
    SetPool(PoolChange),
    /// Starts a CA rotation: the new CA signs from now on, and the old CA is still trusted.
    RotateCa(Box<NewCa>),
    /// Reports that a host trusts a CA and presents a certificate issued by it.
    HostTrusts {
        host: HostId,
        /// BLAKE3 hash of the CA's certificate in PEM format.
        ca: [u8; 32],
    },
    /// Completes a CA rotation: the old CA is no longer trusted.
    FinishCaRotation,
    /// Creates an access token for a user. Returns `Outcome::Token`. To make retries idempotent, the proposer derives
    /// the secret from the request ID.
    CreateAccessToken {
        /// Name of the user who owns the token.
        user: String,
        /// The token's role, which can't exceed its user's.
        role: Role,
        /// BLAKE3 hash of the token's secret.
        secret_hash: [u8; 32],
        /// Lifetime of the token in milliseconds, counted from the entry's timestamp.
        ttl_ms: u64,
        /// Whether the access token is barred from API calls that would grant access beyond its own lifetime.
        #[serde(default, skip_serializing_if = "is_default")]
        restricted: bool,
        #[serde(default, skip_serializing_if = "is_default")]
        scope: Labels,
    },
    /// Revokes an access token.
    DeleteAccessToken { token: TokenId },
    /// Creates a token with which a member host can replace its key. Returns `Outcome::Token`.
    CreateKeyToken {
        host: HostId,
        /// BLAKE3 hash of the token's secret.
        secret_hash: [u8; 32],
        /// Lifetime of the token in milliseconds, counted from the timestamp of this command's log entry.
        ttl_ms: u64,
    },
    /// Redeems a key token and replaces a host's key. Idempotent for the same key. Returns `Outcome::Host`.
    ReplaceHostKey {
        /// The host whose key is replaced. It must be the host for which the key token was created.
        host: HostId,
        /// BLAKE3 hash of the token's secret.
        secret_hash: [u8; 32],
        /// The host's new public key, as a DER-encoded SubjectPublicKeyInfo.
        public_key: Vec<u8>,
    },
    /// Marks the entry's request ID as rejected. A host proposes this when it rejects a request before proposing it,
    /// e.g. for an unknown name. If the request has already succeeded, this command fails as a reuse of its ID.
    RefuseRequest,
    /// Emits the leader's warning that a certificate expires soon, once per certificate.
    #[serde(rename = "WarnOfEnd")]
    WarnOfExpiry {
        /// The user whose certificate expires; `None` means the pool's CA.
        user: Option<String>,
        /// Expiry of the certificate, in Unix milliseconds.
        ends_ms: u64,
    },
    /// Revokes an access token, if it still exists, and undoes every grant of access that was made using that token.
    RevokeWithGrants { token: TokenId },
    /// Records that the entry's principal downloads a backup of the pool.
    #[serde(rename = "NoteBackup")]
    RecordBackup,
}

/// Changes to the pool's settings; a field that is `None` is left unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PoolChange {
    /// Name of the pool.
    pub name: Option<String>,
    /// Default replica count for new volumes.
    pub replicas_default: Option<u32>,
    /// Number of vCPUs that placement counts for each logical CPU.
    pub cpu_overcommit: Option<u32>,
    /// Default CPU profile for VMs without their own; takes effect at their next boot.
    pub cpu_profile: Option<CpuProfile>,
    /// Time between scrubs of a volume; 0 disables periodic scrubs.
    pub scrub_interval_ms: Option<u64>,
    /// Rate at which a periodic scrub reads each replica, in bytes per second.
    pub scrub_bytes_per_s: Option<u64>,
    /// Retention period of lost-found data; 0 keeps it forever.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unclaimed_keep_ms: Option<u64>,
    /// The addresses on which operators may serve volumes over NBD.
    #[serde(default, skip_serializing_if = "is_default")]
    pub nbd_policy: Option<NbdPolicy>,
    /// Interval of automatic balancing; 0 disables it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub balance_interval_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub balance_threshold_percent: Option<u32>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub disk_balance: Option<bool>,
    /// 0 removes the limit.
    #[serde(default, skip_serializing_if = "is_default")]
    pub resync_bytes_per_s: Option<u64>,
    /// Silence after which a host is declared down.
    #[serde(default, skip_serializing_if = "is_default")]
    pub recovery_time_ms: Option<u64>,
}

/// The certificate authority that replaces the current one in a CA rotation.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewCa {
    /// The new CA's certificate.
    pub cert_pem: String,
    /// The new CA's private key.
    pub key_pem: String,
    /// The new CA's certificate, cross-signed by the current CA.
    pub cross_pem: String,
}

impl std::fmt::Debug for NewCa {
    /// Omits the private key, so that it can't reach a log.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NewCa").field("cert_pem", &self.cert_pem).finish_non_exhaustive()
    }
}
