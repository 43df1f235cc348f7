//! Commands for the pool as a whole: creation, join tokens, HA recovery and tasks.

use super::HostFacts;
use crate::timing::Timing;
use serde::{Deserialize, Serialize};
use types::VmId;
use types::{TaskId, TokenId};

/// A command that changes the pool as a whole, its join tokens or its tasks.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum PoolCommand {
    /// Creates the pool. Accepted only once.
    InitPool(Box<InitPool>),
    /// Creates a join token. Returns `Outcome::Token`. To make retries idempotent, the proposer derives the secret from
    /// the request ID.
    CreateToken {
        /// BLAKE3 hash of the token's secret.
        secret_hash: [u8; 32],
        /// Lifetime of the token in milliseconds, counted from the entry's timestamp.
        ttl_ms: u64,
    },
    /// Revokes an unused join token.
    RevokeToken { token: TokenId },
    /// Sets the recovery hold, which halts HA recovery because too many hosts went down at once.
    #[serde(rename = "SetBrake")]
    SetRecoveryHold,
    /// Lifts the recovery hold.
    HaResume,
    /// Disables HA recovery.
    HaDisarm,
    /// Enables HA recovery.
    HaArm,
    /// Starts balancing VMs across hosts. Returns `Outcome::Task`.
    StartBalance,
    /// Cancels a task at an operator's request.
    CancelTask { task: TaskId },
    /// Fails a task that is past its deadline. Proposed by the leader.
    ExpireTask { task: TaskId },
    /// Completes a pool-wide task that has reached its goal. Proposed by the leader.
    FinishTask { task: TaskId },
    /// Fails a drain or host removal that can't make progress. Proposed by the leader.
    FailTask {
        task: TaskId,
        /// Description of the obstacle that blocks the task.
        problem: String,
    },
    /// Starts a run of automatic balancing if one is needed. Proposed by the leader.
    StartAutomaticBalance,
    /// Reports that the leases from before the entry at `since` have expired. Proposed by the leader.
    ShortenRecoveryTime { since: u64 },
    /// Begins to stop all VMs, and refuses to start any.
    ShutDown,
    /// Begins to start the VMs that a shutdown has stopped.
    StartUp,
    /// Stops a VM for the shutdown. Proposed by the leader.
    StopForShutdown { vm: VmId },
    /// Starts a VM that the shutdown has stopped. Proposed by the leader.
    StartAfterShutdown { vm: VmId },
}

/// The settings and first host with which [`PoolCommand::InitPool`] creates a new pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InitPool {
    /// Random id of the pool.
    pub pool_id: String,
    /// Name of the pool.
    pub name: String,
    pub timing: Timing,
    /// Certificate of the pool's CA.
    pub ca_cert_pem: String,
    /// Private key of the pool's certificate authority, in PEM format.
    pub ca_key_pem: String,
    /// The pool's initial feature level, which all daemons must support.
    pub feature_level: u32,
    /// The first host, which becomes [`FIRST_HOST`](crate::state::FIRST_HOST).
    pub first_host: HostFacts,
}
