//! Direct connections to the pool's API, for calls that `poolctl` does not make.

use anyhow::{Context, Result};
use proto::v1::{ListHostsRequest, host_service_client::HostServiceClient};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

/// Opens a gRPC channel to every host; the leader's channel comes first.
///
/// # Errors
/// Fails if the `poolctl` configuration file is invalid or a host is unreachable.
pub async fn connect(config: &str) -> Result<Vec<Channel>> {
    let config: toml::Table = std::fs::read_to_string(config)?.parse()?;
    let text = |key: &str| {
        let value = config.get(key).and_then(toml::Value::as_str);
        value.with_context(|| format!("the configuration has no {key}"))
    };
    let tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(text("ca_pem")?))
        .identity(Identity::from_pem(text("cert_pem")?, text("key_pem")?))
        .domain_name("poold.pool");
    let open = async |address: &str| -> Result<Channel> {
        let endpoint = Endpoint::from_shared(format!("https://{address}"))?.tls_config(tls.clone())?;
        Ok(endpoint.tcp_nodelay(true).connect().await?)
    };
    let addresses = config.get("addresses").and_then(toml::Value::as_array);
    let first =
        addresses.and_then(|all| all.first()?.as_str()).context("the configuration has no address")?;
    let answer =
        HostServiceClient::new(open(first).await?).list(ListHostsRequest::default()).await?.into_inner();
    let mut hosts = answer.hosts;
    hosts.sort_by_key(|host| host.role != "leader");
    let mut channels = Vec::new();
    for host in hosts {
        channels.push(open(&host.address).await?);
    }
    Ok(channels)
}
