//! Publishes the ports of a new container as forwards of its NIC.

use crate::{
    client::{call, new_meta},
    failure::Failure,
    output::hint,
    session::Session,
};
use proto::nic::Forward;
use proto::traffic::{SyntaxError, format_all};
use proto::v1::{self, network_service_client::NetworkServiceClient};

const DEFAULT_NETWORK: &str = "default";

/// Parses Docker's `[PUBLIC:]PORT[/PROTOCOL]`.
pub fn parse(text: &str) -> Result<Forward, SyntaxError> {
    let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    format!("{protocol}/{}", ports.trim_start_matches("0.0.0.0:")).parse().map_err(|_| {
        SyntaxError::new(
            text,
            "a port such as 80, 8080:80, 53/udp or 5000-5009; it can't be bound to one address",
        )
    })
}

/// Adds the forwards to the first NIC that has a default route, since the replies leave there.
pub async fn publish(
    mut nics: Vec<v1::Nic>,
    ports: &[Forward],
    session: &Session,
) -> Result<Vec<v1::Nic>, Failure> {
    if ports.is_empty() {
        return Ok(nics);
    }
    let networks =
        call!(session.client, NetworkServiceClient, list, v1::ListNetworksRequest::default()).await?.networks;
    if nics.is_empty() {
        if networks.iter().all(|it| it.name != DEFAULT_NETWORK) {
            let request = v1::CreateNetworkRequest {
                meta: new_meta(),
                name: DEFAULT_NETWORK.into(),
                private: Some(Default::default()),
                ..Default::default()
            };
            call!(session.client, NetworkServiceClient, create, request).await.map_err(|failure| {
                failure.with_remedy("run `poolctl net create NAME --private`, and add `--net NAME`")
            })?;
            hint(&format!("note: the private network {DEFAULT_NETWORK} was created"));
        }
        nics.push(v1::Nic { network: DEFAULT_NETWORK.into(), ..Default::default() });
    }
    let first =
        nics.iter().position(|nic| networks.iter().all(|it| it.name != nic.network || it.exit != "none"));
    nics[first.unwrap_or(0)].options.get_or_insert_default().forwards.extend(format_all(ports));
    Ok(nics)
}

/// Prints the address at which each published port is reached.
pub async fn report(vm: &v1::Vm, session: &Session) -> Result<(), Failure> {
    for nic in vm.nics.iter().filter(|nic| nic.options.iter().any(|it| !it.forwards.is_empty())) {
        let network =
            call!(session.client, NetworkServiceClient, show, v1::NetworkRef { r#ref: nic.network.clone() })
                .await?;
        for forward in network.forwards.iter().filter(|it| it.mac == nic.mac) {
            hint(&format!("note: {} is published on {}", forward.ports, forward.address));
        }
        crate::commands::network::warn(&network);
    }
    Ok(())
}
