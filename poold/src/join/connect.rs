//! Connects to a pool that is known only from a join token.

use super::error::JoinError;
use super::pin::fetch_ca;
use poold_core::identity::ANY_HOST;
use poold_core::identity::token::JoinToken;
use proto::tls::is_validity_error;
use proto::v1::host_service_client::HostServiceClient;
use std::error::Error;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

/// Timeout for connecting to a host.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout for each response from a pool host while joining. It is longer than the pool's own timeout for a request.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// Connects to the first host in the token that answers and belongs to the token's pool.
///
/// # Errors
/// Fails if no host answers, or one belongs to another pool or has a certificate that isn't currently valid.
pub async fn connect(
    token: &JoinToken,
    identity: Option<Identity>,
) -> Result<HostServiceClient<Channel>, JoinError> {
    let mut causes = Vec::new();
    for address in &token.addresses {
        match connect_to(address, token, identity.clone()).await {
            Ok(channel) => return Ok(HostServiceClient::new(channel)),
            Err(ConnectError::Unreachable(cause)) => causes.push(format!("{address}: {cause}")),
            Err(ConnectError::WrongPool(cause)) => {
                return Err(JoinError::WrongPool { address: address.clone(), cause });
            }
            Err(ConnectError::Clock(cause)) => {
                return Err(JoinError::Clock { address: address.clone(), cause });
            }
        }
    }
    let is_loopback = |address: &String| address.parse::<SocketAddr>().is_ok_and(|it| it.ip().is_loopback());
    if token.addresses.iter().all(is_loopback) {
        causes.push(
            "that is a loopback address, which only the pool's own machine reaches: set `listen` in poold.toml of the pool's host \
             to an address that this machine reaches, restart poold there, and create a new token"
                .to_owned(),
        );
    }
    let (addresses, cause) = (token.addresses.join(", "), causes.join("; "));
    Err(JoinError::Unreachable { addresses, cause })
}

/// Failure to connect to one of the host addresses in a join token.
enum ConnectError {
    Unreachable(String),
    /// The host at this address does not belong to the pool that issued the join token.
    WrongPool(String),
    /// The peer can't be verified, since its certificate has expired or is not valid yet.
    Clock(String),
}

/// Extracts the TLS error from an I/O error.
fn refusal_in(error: &std::io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

async fn connect_to(
    address: &str,
    token: &JoinToken,
    identity: Option<Identity>,
) -> Result<Channel, ConnectError> {
    let unreachable = |error: tonic::transport::Error| {
        ConnectError::Unreachable(error.source().map_or_else(|| error.to_string(), ToString::to_string))
    };
    let ca = fetch_ca(address, &token.ca_fingerprint).await.map_err(|error| match error.kind() {
        _ if refusal_in(&error).is_some_and(is_validity_error) => ConnectError::Clock(error.to_string()),
        ErrorKind::InvalidData => ConnectError::WrongPool(error.to_string()),
        _ => ConnectError::Unreachable(error.to_string()),
    })?;
    let ca = pem::encode(&pem::Pem::new("CERTIFICATE", ca.to_vec()));
    let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(ca)).domain_name(ANY_HOST);
    let tls = match identity {
        Some(identity) => tls.identity(identity),
        None => tls,
    };
    let endpoint = Endpoint::from_shared(format!("https://{address}"))
        .and_then(|endpoint| {
            endpoint
                .connect_timeout(CONNECT_TIMEOUT)
                .timeout(ANSWER_TIMEOUT)
                .tls_config(tls.timeout(CONNECT_TIMEOUT))
        })
        .map_err(unreachable)?;
    endpoint.connect().await.map_err(unreachable)
}
