//! The `poolctl version` command.

use crate::{
    client::{Client, call},
    failure::Failure,
    output::{Object, Output},
};
use proto::v1::{ListHostsRequest, host_service_client::HostServiceClient};
use serde::Serialize;
use std::{collections::BTreeMap, io};

#[derive(Serialize)]
struct Versions {
    client: &'static str,
    /// The daemons' versions by host name.
    hosts: BTreeMap<String, String>,
}

/// Prints the version of `poolctl`, and those of the hosts unless `client` is `None`.
///
/// # Errors
/// Fails if the hosts can't be listed, after printing the version of `poolctl`.
pub async fn run(
    client: Option<Result<Client, Failure>>,
    output: &mut Output<io::Stdout>,
) -> Result<(), Failure> {
    let hosts = async {
        let Some(client) = client.transpose()? else { return Ok(Vec::new()) };
        call!(client, HostServiceClient, list, ListHostsRequest::default()).await.map(|list| list.hosts)
    };
    let hosts = hosts.await;
    let members = hosts.iter().flatten().filter(|host| host.state != "removed");
    let versions = Versions {
        client: env!("CARGO_PKG_VERSION"),
        hosts: members.map(|host| (host.name.clone(), host.version.clone())).collect(),
    };
    let daemons: String =
        versions.hosts.iter().map(|(host, version)| format!("poold {version} on {host}\n")).collect();
    output.explain(&versions, &format!("poolctl {}\n{daemons}", versions.client))?;
    crate::freshness::check_result(hosts.map(drop), false)
}

impl Object for Versions {
    const KIND: &'static str = "Version";
    const COLUMNS: &'static [&'static str] = &["CLIENT"];
    const WIDE: &'static [&'static str] = &[];

    fn name(&self) -> String {
        self.client.to_owned()
    }

    fn cells(&self) -> Vec<String> {
        vec![self.name()]
    }
}
