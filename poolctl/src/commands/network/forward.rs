//! The `poolctl net forward` commands. A forward is an option of its VM's NIC.

use crate::{
    client::{call, new_meta},
    failure::{Exit, Failure},
    output::Object,
    reference,
    session::Session,
};
use clap::Subcommand;
use proto::v1::{self, network_service_client::NetworkServiceClient, vm_service_client::VmServiceClient};
use proto::{nic::Forward, traffic::SyntaxError};

#[derive(Debug, Subcommand)]
pub enum ForwardCommand {
    /// Forward a port or a range to a VM
    Add {
        /// Private or NAT network
        #[arg(value_parser = reference::name)]
        network: String,
        /// Outside ports, such as tcp/443 or udp/5000-5009
        ports: Forward,
        /// VM, and its port if that differs
        #[arg(long, value_name = "VM[:PORT]")]
        to: String,
    },
    /// List the forwards of a network
    List {
        /// Name or ID of the network
        #[arg(value_parser = reference::name)]
        network: String,
    },
    /// Remove a forward
    Remove {
        /// Name or ID of the network
        #[arg(value_parser = reference::name)]
        network: String,
        /// Outside ports, such as tcp/443
        ports: Forward,
    },
}

async fn show(network: &str, session: &Session) -> Result<v1::Network, Failure> {
    call!(session.client, NetworkServiceClient, show, v1::NetworkRef { r#ref: network.to_owned() }).await
}

pub async fn run(command: ForwardCommand, session: &mut Session) -> Result<(), Failure> {
    let (network, vm, change, sentence) = match command {
        ForwardCommand::List { network } => {
            let network = show(&network, session).await?;
            return session.output.list(network.revision, &network.forwards);
        }
        ForwardCommand::Add { network, ports, to } => {
            let (vm, port) = to.split_at(to.find(':').unwrap_or(to.len()));
            let forward: Forward = format!("{ports}{port}").parse().map_err(|error: SyntaxError| {
                Failure::new(Exit::Usage, "USAGE", "--to", error.to_string())
            })?;
            let change = v1::NicChange {
                nic: network.clone(),
                add_forwards: vec![forward.to_string()],
                ..Default::default()
            };
            (network, vm.to_owned(), change, format!("{ports} is forwarded to {to}"))
        }
        ForwardCommand::Remove { network, ports } => {
            let mut all = show(&network, session).await?.forwards.into_iter();
            let found = all.find(|it| {
                it.ports
                    .parse()
                    .is_ok_and(|it: Forward| (it.protocol, it.public) == (ports.protocol, ports.public))
            });
            let found = found.ok_or_else(|| {
                Failure::new(
                    Exit::NotFound,
                    "FORWARD_NOT_FOUND",
                    format!("network {network}"),
                    format!("it has no forward {ports}"),
                )
                .with_remedy(format!("poolctl net forward list {network}"))
            })?;
            let change =
                v1::NicChange { nic: found.mac, remove_forwards: vec![found.ports], ..Default::default() };
            (network, found.vm, change, format!("{ports} is no longer forwarded"))
        }
    };
    let request = v1::SetVmRequest { meta: new_meta(), vm, change_nics: vec![change], ..Default::default() };
    call!(session.client, VmServiceClient, set, request).await?;
    let network = show(&network, session).await?;
    session.output.changed(&network, &sentence)
}

impl Object for v1::PortForward {
    const KIND: &'static str = "PortForward";
    const COLUMNS: &'static [&'static str] = &["PORTS", "ADDRESS", "VM"];
    const WIDE: &'static [&'static str] = &["NIC"];

    fn name(&self) -> String {
        self.ports.clone()
    }

    fn cells(&self) -> Vec<String> {
        vec![self.name(), self.address.clone(), self.vm.clone(), self.mac.clone()]
    }
}
