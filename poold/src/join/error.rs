//! Errors of joining a pool.

use poold_core::config::ConfigError;
use poold_core::identity::IdentityError;
use poold_core::identity::token::TokenError;
use proto::HostId;
use std::path::PathBuf;
use tonic::Code;

/// Failure to join a pool. The pool is unchanged unless the message says otherwise.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The token can't be decoded.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// The data directory belongs to another host or pool.
    #[error("{} belongs to host {host} of pool {pool}; choose an empty directory", data_dir.display())]
    OtherPool { data_dir: PathBuf, host: String, pool: String },
    /// The data directory's host was removed from the pool.
    #[error("{} belongs to {host}, which was removed from the pool; choose an empty directory", data_dir.display())]
    WasRemoved { data_dir: PathBuf, host: HostId },
    /// The data directory does not belong to any pool.
    #[error("{} belongs to no pool yet; `poold join` makes this host a member", data_dir.display())]
    NoMember { data_dir: PathBuf },
    /// None of the host addresses listed in the join token is reachable.
    #[error("no host of the pool can be reached at {addresses}: {cause}")]
    Unreachable { addresses: String, cause: String },
    /// The peer does not belong to the token's pool.
    #[error("{address} does not belong to the pool of this token: {cause}")]
    WrongPool { address: String, cause: String },
    /// The peer's certificate has expired or is not valid yet, according to this machine's clock.
    #[error("the clock of this machine or of {address} is wrong: synchronise it with NTP ({cause})")]
    Clock { address: String, cause: String },
    /// The preflight checks found problems that prevent this host from joining. `may_pass` is set if the problems may
    /// be transient, caused by daemons that are still starting.
    #[error("this host can't join yet:\n  - {}", problems.join("\n  - "))]
    Problems { problems: Vec<String>, token_refused: bool, may_pass: bool },
    /// The pool rejected the join token.
    #[error("the pool refuses this host: {message}")]
    Denied { message: String },
    /// The pool refuses the join for a reason other than the token, or the call failed.
    #[error("the pool does not let this host join: {message}")]
    Refused { code: Code, message: String },
    /// Key or certificates can't be read or saved.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The private key on disk is corrupt.
    #[error("identity/key.pem is damaged ({cause}); remove it and join again with a new token")]
    Key { cause: String },
    /// The Raft stores can't be created.
    #[error("the Raft log in {} can't be created: {source}", data_dir.display())]
    Stores {
        data_dir: PathBuf,
        #[source]
        source: std::io::Error,
    },
    /// The configuration can't be read or saved.
    #[error(transparent)]
    Config(#[from] ConfigError),
}
