//! The `poolctl vm list` command.

use crate::{
    commands::labels::LabelFilter, failure::Failure, names::full_host_name, reference, session::Session,
};
use clap::Args;
use proto::v1::ListVmsResponse;

const STATES: [&str; 10] = [
    "running",
    "starting",
    "stopping",
    "stopped",
    "paused",
    "suspended",
    "importing",
    "migrating",
    "recovering",
    "failed",
];

/// Filter options of `poolctl vm list`.
#[derive(Debug, Args)]
pub struct Filter {
    #[command(flatten)]
    labels: LabelFilter,
    /// List only VMs in this state; may be repeated or a comma-separated list
    #[arg(long, value_parser = STATES, value_delimiter = ',')]
    state: Vec<String>,
    /// List only VMs on this host
    #[arg(long, value_parser = reference::name)]
    host: Option<String>,
}

impl Filter {
    /// Fetches the VMs that pass all filters.
    pub async fn vms(self, session: &Session) -> Result<ListVmsResponse, Failure> {
        let Self { labels, state, host } = self;
        let mut list = labels.vms(session).await?;
        list.vms.retain(|vm| state.is_empty() || state.contains(&vm.state));
        if let Some(host) = host {
            let host = full_host_name(host, &session.client).await?;
            list.vms.retain(|vm| vm.host == host);
        }
        Ok(list)
    }
}

/// Lists the VMs that pass all filters.
pub async fn run(filter: Filter, session: &mut Session) -> Result<(), Failure> {
    let list = filter.vms(session).await?;
    session.output.list(list.revision, &list.vms)
}
