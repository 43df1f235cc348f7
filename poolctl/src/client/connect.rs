//! Opens mTLS connections to hosts. Several hosts are tried concurrently with staggered starts, and the first to
//! connect wins.

use super::dry_run::Gate;
use crate::{
    config::Config,
    failure::{Exit, Failure},
};
use futures::{StreamExt as _, stream::FuturesUnordered};
use proto::tls::is_validity_error;
use rustls::AlertDescription;
use std::{error::Error, net::SocketAddr, time::Duration};
use tonic::{
    Request, Status,
    metadata::{Ascii, MetadataValue},
    service::{Interceptor, interceptor::InterceptedService},
    transport::{Certificate, ClientTlsConfig, Endpoint, Identity},
};

/// A connection that carries the operator's token, if there is one.
pub type Channel = InterceptedService<Gate, Bearer>;

/// Failure of one attempt at a call.
pub enum Attempt {
    /// The request was rejected, and any other host would reject it too.
    Refused(Failure),
    /// The contacted host could not serve the call; another host may be able to.
    Unserved(Failure),
}

/// Interceptor that adds the access token to each call. It does nothing with certificate authentication.
#[derive(Clone)]
pub struct Bearer(Option<MetadataValue<Ascii>>);

impl Interceptor for Bearer {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Bearer(Some(token)) = self {
            request.metadata_mut().insert("authorization", token.clone());
        }
        Ok(request)
    }
}

/// TLS server name that every host's certificate contains.
const TLS_NAME: &str = "poold.pool";

/// Timeout for the TCP and TLS handshakes with one host. A busy two-core host needs much of it.
const CONNECT_LIMIT: Duration = Duration::from_secs(2);

/// Delay after which a connection to the next host is attempted in parallel with the pending ones.
const STAGGER: Duration = Duration::from_millis(250);

/// Idle time after which an HTTP/2 keep-alive ping is sent, so that a watch notices a dead host.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(2);

/// Timeout for the reply to a keep-alive ping.
const KEEP_ALIVE_LIMIT: Duration = Duration::from_secs(3);

/// The same timeout during an upload or download, whose data delays pings or their replies.
const TRANSFER_KEEP_ALIVE_LIMIT: Duration = Duration::from_secs(60);

/// Opens connections with the operator's certificate or access token.
pub struct Connector {
    tls: ClientTlsConfig,
    bearer: Bearer,
}

impl Connector {
    /// Creates a connector from a configuration's credentials.
    ///
    /// # Errors
    /// Fails if the certificates or the token are invalid.
    pub fn new(config: &Config) -> Result<Self, Failure> {
        let tls = ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(&config.ca_pem))
            .domain_name(TLS_NAME);
        let connector = if config.token.is_empty() {
            let identity = Identity::from_pem(&config.cert_pem, &config.key_pem);
            Self { tls: tls.identity(identity), bearer: Bearer(None) }
        } else {
            let header = format!("Bearer {}", config.token).parse().map_err(|_| {
                Failure::new(
                    Exit::Usage,
                    "BAD_CONFIG",
                    "`token` of the configuration",
                    "it is not an access token".to_owned(),
                )
                .with_remedy("copy the whole line that `poolctl user token create` printed")
            })?;
            Self { tls, bearer: Bearer(Some(header)) }
        };
        // Build a dummy endpoint to detect invalid PEM now, instead of reporting the hosts as unreachable later.
        connector.endpoint(([127, 0, 0, 1], 1).into()).map_err(|error| {
            Failure::new(Exit::Usage, "BAD_CONFIG", "certificates of the configuration", chain(&error))
                .with_remedy("pass --config FILE; `poold init` writes one to DIR/admin.toml")
        })?;
        Ok(connector)
    }

    fn endpoint(&self, address: SocketAddr) -> Result<Endpoint, tonic::transport::Error> {
        Ok(Endpoint::from_shared(format!("https://{address}"))?
            .tls_config(self.tls.clone().timeout(CONNECT_LIMIT))?
            .connect_timeout(CONNECT_LIMIT)
            .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
            .keep_alive_timeout(KEEP_ALIVE_LIMIT))
    }

    /// Returns a channel for an upload or download, which connects at its first use.
    pub fn for_transfer(&self, address: SocketAddr) -> Option<Channel> {
        let endpoint = self.endpoint(address).ok()?.keep_alive_timeout(TRANSFER_KEEP_ALIVE_LIMIT);
        Some(InterceptedService::new(Gate(endpoint.connect_lazy()), self.bearer.clone()))
    }

    async fn connect(&self, address: SocketAddr) -> (SocketAddr, Result<Channel, Failure>) {
        let attempt = async { self.endpoint(address)?.connect().await };
        let result = match tokio::time::timeout(CONNECT_LIMIT, attempt).await {
            Ok(Ok(channel)) => Ok(InterceptedService::new(Gate(channel), self.bearer.clone())),
            Ok(Err(error)) => Err(failure_of_connection(address, &error)),
            Err(_) => Err(unreachable_host(address, format!("no answer within {CONNECT_LIMIT:?}"))),
        };
        (address, result)
    }

    /// Tries the addresses in order, starting the next after a failure or a short delay, and returns the first
    /// connection that succeeds.
    ///
    /// # Errors
    /// Fails with the combined causes if no address can be reached.
    pub async fn connect_any(&self, addresses: &[SocketAddr]) -> Result<(SocketAddr, Channel), Attempt> {
        let mut waiting = addresses.iter().copied();
        let mut attempts = FuturesUnordered::new();
        let mut failures = Vec::new();
        loop {
            if let Some(address) = waiting.next() {
                attempts.push(self.connect(address));
            }
            tokio::select! {
                ended = attempts.next() => match ended {
                    Some((address, Ok(channel))) => return Ok((address, channel)),
                    Some((_, Err(failure))) => failures.push(failure),
                    None => return Err(summary(failures)),
                },
                () = tokio::time::sleep(STAGGER), if waiting.len() > 0 => {}
            }
        }
    }
}

/// Combines the connection failures of all hosts. A rejected certificate takes precedence over unreachable hosts.
fn summary(failures: Vec<Failure>) -> Attempt {
    if let Some(denied) = failures.iter().find(|failure| failure.exit == Exit::Denied) {
        return Attempt::Refused(denied.clone());
    }
    let causes: Vec<String> =
        failures.iter().map(|failure| format!("{}: {}", failure.object, failure.cause)).collect();
    let failure = Failure::new(
        Exit::NoQuorum,
        "UNREACHABLE",
        "pool",
        format!("no host answers ({})", causes.join("; ")),
    );
    Attempt::Unserved(failure.with_remedy(
        "check that `poold serve` is running and that the addresses in the configuration are correct",
    ))
}

fn unreachable_host(address: SocketAddr, cause: String) -> Failure {
    Failure::new(Exit::NoQuorum, "UNREACHABLE", address.to_string(), cause)
}

fn failure_of_connection(address: SocketAddr, error: &(dyn Error + 'static)) -> Failure {
    let Some(tls) = tls_error(error).cloned().or_else(|| alert_in(&chain(error))) else {
        return unreachable_host(address, chain(error));
    };
    match &tls {
        rustls::Error::InvalidCertificate(_) | rustls::Error::AlertReceived(_) => {
            Failure::new(Exit::Denied, "CERTIFICATE_REFUSED", format!("host at {address}"), tls.to_string())
                .with_remedy(remedy_for(&tls))
        }
        _ => unreachable_host(address, tls.to_string()),
    }
}

/// Returns advice for the user on how to fix a TLS handshake that failed because a certificate was rejected.
fn remedy_for(refusal: &rustls::Error) -> &'static str {
    match refusal {
        rustls::Error::AlertReceived(AlertDescription::CertificateExpired) => {
            "the certificate of this configuration has expired: another administrator can replace it with `poolctl user \
             rotate`, and root at any host with `poold admin`"
        }
        refusal if is_validity_error(refusal) => {
            "the clock of this machine or of that host is wrong, or was until now: synchronise both with NTP, and try again"
        }
        _ => "check that this is the configuration of that pool, or choose another one with --config FILE",
    }
}

/// Classifies a call that lost its connection or found no quorum as retryable or final.
pub fn failure_of_lost_call(address: SocketAddr, status: Status) -> Attempt {
    let Some(source) = status.source() else { return Attempt::Unserved(status.into()) };
    let failure = failure_of_connection(address, source);
    if failure.exit == Exit::Denied { Attempt::Refused(failure) } else { Attempt::Unserved(failure) }
}

/// Finds a TLS error in an error's source chain.
fn tls_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    let mut next = Some(error);
    while let Some(error) = next {
        if let Some(tls) = error.downcast_ref::<rustls::Error>() {
            return Some(tls);
        }
        // `io::Error::source` skips the wrapped error, so use `get_ref`.
        let inner = error.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref);
        next = match inner {
            Some(inner) => Some(inner),
            None => error.source(),
        };
    }
    None
}

/// Recognizes a host's TLS alert about the client certificate in an error text. The alert arrives after the client
/// considers the connection established, and HTTP/2 preserves only the error's text.
fn alert_in(cause: &str) -> Option<rustls::Error> {
    let alerts = [
        AlertDescription::CertificateExpired,
        AlertDescription::CertificateRevoked,
        AlertDescription::CertificateUnknown,
        AlertDescription::BadCertificate,
        AlertDescription::UnknownCA,
        AlertDescription::DecryptError,
    ];
    let mut refusals = alerts.into_iter().map(rustls::Error::AlertReceived);
    refusals.find(|refusal| cause.ends_with(&refusal.to_string()))
}

/// Formats an error and its sources on one line, omitting consecutive duplicates.
fn chain(error: &(dyn Error + 'static)) -> String {
    let mut parts: Vec<String> = Vec::new();
    let mut next = Some(error);
    while let Some(error) = next {
        let text = error.to_string();
        if parts.last() != Some(&text) {
            parts.push(text);
        }
        next = error.source();
    }
    parts.join(": ")
}
