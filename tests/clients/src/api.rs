//! Direct connections to the pool's API, for calls that `poolctl` does not make.

use anyhow::{Context, Result};
use prost::Message as _;
use prost_reflect::{DynamicMessage, MessageDescriptor};
use proto::v1::{ListHostsRequest, host_service_client::HostServiceClient};
use serde_json::Value;
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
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

/// A gRPC codec for any method, which decodes responses of the given type to JSON.
#[derive(Clone)]
pub struct JsonCodec(pub MessageDescriptor);

impl Codec for JsonCodec {
    type Encode = DynamicMessage;
    type Decode = Value;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        self.clone()
    }

    fn decoder(&mut self) -> Self {
        self.clone()
    }
}

impl Encoder for JsonCodec {
    type Item = DynamicMessage;
    type Error = Status;

    fn encode(&mut self, item: DynamicMessage, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        item.encode(buffer).map_err(|error| Status::internal(error.to_string()))
    }
}

impl Decoder for JsonCodec {
    type Item = Value;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Value>, Status> {
        Ok(Some(serde_json::to_value(DynamicMessage::decode(self.0.clone(), buffer).unwrap()).unwrap()))
    }
}
