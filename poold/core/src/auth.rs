//! Identifies the caller of a request from the client certificate that TLS has verified, or from an access token.
//!
//! Authorization is done by the access table before a service sees the call. Joining hosts have no certificate; only
//! the join calls and the health service accept them.

use crate::identity::{CertificateName, HolderCache};
use crate::status::detailed;
use pool_state::PoolState;
use pool_state::state::Role;
use proto::{HostId, TokenId};
use std::fmt;
use tonic::codegen::http;
use tonic::transport::server::{TcpConnectInfo, TlsConnectInfo};
use tonic::{Code, Request, Status};

/// The authenticated identity of a caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Principal {
    /// A host of the pool.
    Host(HostId),
    /// A user, authenticated by a client certificate.
    User(String),
    /// A program or browser that acts for a user, authenticated by an access token or session.
    Token {
        /// Name of the user who owns the token.
        user: String,
        /// ID of the access token or session.
        token: TokenId,
    },
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host(host) => host.fmt(f),
            Self::User(name) => write!(f, "user-{name}"),
            Self::Token { user, token } => write!(f, "user-{user}/{token}"),
        }
    }
}

impl From<CertificateName> for Principal {
    fn from(name: CertificateName) -> Self {
        match name {
            CertificateName::Host(host) => Self::Host(host),
            CertificateName::User(name) => Self::User(name),
        }
    }
}

/// Prefix of access token secrets, which makes a leaked token recognisable.
pub const TOKEN_PREFIX: &str = "pooltoken-";

/// The principal and role of a token, stored in the request's extensions by the access layer.
#[derive(Debug, Clone)]
pub struct Bearer {
    /// The user and token that make the call.
    pub principal: Principal,
    /// The effective role of the token.
    pub role: Role,
}

/// Authenticates the access token in a request's headers. Returns `None` if the token is missing or invalid.
#[must_use]
pub fn bearer_in(headers: &http::HeaderMap, state: &PoolState, now_ms: u64) -> Option<Bearer> {
    let value = headers.get(http::header::AUTHORIZATION)?.to_str().ok()?;
    let secret =
        crate::identity::token::from_hex(value.strip_prefix("Bearer ")?.trim().strip_prefix(TOKEN_PREFIX)?)?;
    let (token, role) = state.access_token(blake3::hash(&secret).as_bytes(), now_ms)?;
    Some(Bearer { principal: Principal::Token { user: token.user.clone(), token: token.id }, role })
}

/// Returns the authenticated caller of a request.
///
/// # Errors
/// The caller presented no certificate, or one without a valid host or user name.
pub fn principal_of<T>(request: &Request<T>) -> Result<Principal, Status> {
    principal_among(request.extensions())
}

/// Like [`principal_of`], for layers that see the HTTP request before it reaches its service.
///
/// # Errors
/// The caller presented no certificate, or one without a valid host or user name.
pub fn principal_among(extensions: &http::Extensions) -> Result<Principal, Status> {
    match extensions.get::<Bearer>() {
        Some(bearer) => Ok(bearer.principal.clone()),
        None => principal_in(extensions).map(|(name, _)| name.into()),
    }
}

/// Cache of the parsed client certificates of all connections to this process.
static HOLDERS: HolderCache = HolderCache::new();

/// Returns the name in the caller's certificate and the BLAKE3 hash of its key, from the TLS information in a request's
/// extensions.
///
/// # Errors
/// The caller presented no certificate, or one without a valid host or user name.
pub fn principal_in(extensions: &http::Extensions) -> Result<(CertificateName, [u8; 32]), Status> {
    let missing = || {
        detailed(
            Code::Unauthenticated,
            "NO_CERTIFICATE",
            "the caller",
            "use the configuration that `poold init` wrote to admin.toml",
            "this call needs a client certificate of the pool, or an access token",
        )
    };
    let info = extensions.get::<TlsConnectInfo<TcpConnectInfo>>().ok_or_else(missing)?;
    let certificates = info.peer_certs().ok_or_else(missing)?;
    let holder = HOLDERS.of(&certificates).ok_or_else(missing)?;
    holder.map_err(|error| Status::unauthenticated(error.to_string()))
}

/// Returns the caller's certificate (DER), or `None` if it presented none.
#[must_use]
pub fn certificate_in(extensions: &http::Extensions) -> Option<Vec<u8>> {
    let certificates = extensions.get::<TlsConnectInfo<TcpConnectInfo>>()?.peer_certs()?;
    certificates.first().map(|first| first.to_vec())
}

/// Returns whether the caller would keep access if only the CA `ca_pem` were trusted, i.e. it presented a certificate
/// signed by that CA or no certificate.
#[must_use]
pub fn shows_certificate_of(extensions: &http::Extensions, ca_pem: &str) -> bool {
    let info = extensions.get::<TlsConnectInfo<TcpConnectInfo>>();
    let certificates = info.and_then(TlsConnectInfo::peer_certs);
    let first = certificates.as_ref().and_then(|certificates| certificates.first());
    first.is_none_or(|certificate| crate::identity::is_of_ca(certificate, ca_pem))
}

/// Returns the ID of the calling host.
///
/// # Errors
/// The caller is not a host.
pub fn require_host<T>(request: &Request<T>) -> Result<HostId, Status> {
    match principal_of(request)? {
        Principal::Host(host) => Ok(host),
        Principal::User(name) | Principal::Token { user: name, .. } => {
            Err(Status::permission_denied(format!("user {name} may not use the hosts' internal services")))
        }
    }
}

/// Returns the caller of the public API: a user, or a host acting for one.
///
/// # Errors
/// The caller presented no credentials.
pub fn require_user<T>(request: &Request<T>) -> Result<Principal, Status> {
    principal_of(request)
}
