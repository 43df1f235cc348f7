//! The `poolctl host link` commands.

use crate::client::{call, new_meta};
use crate::failure::{Exit, Failure};
use crate::{cells::words, output::Object, reference, session::Session};
use proto::v1::{
    HostLink, ListHostsRequest, ListHostsResponse, SetLinkRequest, host_service_client::HostServiceClient,
};
use std::net::IpAddr;

/// `poolctl host link …`
#[derive(Debug, clap::Subcommand)]
pub enum LinkCommand {
    /// Show which hosts reach each other on which link
    ///
    /// Hosts probe each other only if they share several links. A failure shows after about 8 seconds.
    List,
    /// Add hosts to a link, or change their addresses on it
    ///
    /// Configure the addresses on the hosts first. Each daemon listens there at once, on its usual TCP and UDP port.
    Add {
        /// Name of the link
        #[arg(value_parser = reference::name)]
        name: String,
        /// A host and its IP address on the link
        #[arg(required = true, value_name = "HOST=IP", value_parser = member)]
        addresses: Vec<(String, IpAddr)>,
    },
    /// Take hosts off a link
    Remove {
        /// Name of the link
        #[arg(value_parser = reference::name)]
        name: String,
        /// Name or ID of each host
        #[arg(required = true, value_name = "HOST", value_parser = reference::name)]
        hosts: Vec<String>,
    },
}

fn member(text: &str) -> Result<(String, IpAddr), &'static str> {
    let parsed = text.split_once('=').and_then(|(host, ip)| Some((host.to_owned(), ip.parse().ok()?)));
    parsed.ok_or("expected a host and an IP address without port or prefix, such as h1=198.51.100.1")
}

pub(super) async fn run(command: LinkCommand, session: &mut Session) -> Result<(), Failure> {
    let list = match command {
        LinkCommand::List => {
            call!(session.client, HostServiceClient, list, ListHostsRequest::default()).await?
        }
        LinkCommand::Add { name, addresses } => {
            let mut list =
                set(name, addresses.into_iter().map(|(host, ip)| (host, ip.to_string())), session).await?;
            // The new addresses have not been probed yet.
            list.hosts.iter_mut().flat_map(|host| &mut host.links).for_each(|link| link.reachable.clear());
            list
        }
        LinkCommand::Remove { name, hosts } => {
            set(name, hosts.into_iter().map(|host| (host, String::new())), session).await?
        }
    };
    let mut links: Vec<HostLink> = list.hosts.into_iter().flat_map(|host| host.links).collect();
    links.sort_by(|a, b| a.name.cmp(&b.name));
    session.output.list(list.revision, &links)
}

async fn set(
    name: String,
    addresses: impl Iterator<Item = (String, String)>,
    session: &Session,
) -> Result<ListHostsResponse, Failure> {
    let mut request = SetLinkRequest { meta: new_meta(), name, ..Default::default() };
    for (host, address) in addresses {
        if request.addresses.insert(host.clone(), address).is_some() {
            let failure = Failure::new(Exit::Usage, "USAGE", format!("host {host}"), "it is given twice");
            return Err(failure.with_remedy("give each host once"));
        }
    }
    call!(session.client, HostServiceClient, set_link, request).await
}

impl Object for HostLink {
    const KIND: &'static str = "HostLink";
    const COLUMNS: &'static [&'static str] =
        &["NAME", "HOST", "ADDRESS", "REACHES", "TCP FAILS", "UDP FAILS"];
    const WIDE: &'static [&'static str] = &[];

    fn name(&self) -> String {
        format!("{}:{}", self.host, self.name)
    }

    fn cells(&self) -> Vec<String> {
        let peers = [&self.reachable, &self.tcp_unreachable, &self.udp_unreachable].map(|hosts| words(hosts));
        [[&self.name, &self.host, &self.address].map(String::clone), peers].concat()
    }
}
