//! The `poolctl volume list` command.

use super::redundancy;
use crate::{
    commands::labels::LabelFilter, failure::Failure, names::full_host_name, reference, session::Session,
};
use clap::{Args, ValueEnum};

const STATES: [&str; 5] = ["healthy", "syncing", "degraded", "unavailable", "damaged"];

/// Content type of a volume, as a filter for `volume list`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Content {
    /// Disks of VMs, and volumes without a VM
    Data,
    /// Disks of templates
    Template,
    /// Saved memory of suspended VMs and of VM snapshots
    Memory,
}

/// Filter options of `poolctl volume list`.
#[derive(Debug, Args)]
pub struct Filter {
    #[command(flatten)]
    labels: LabelFilter,
    /// List only volumes with this content
    #[arg(long, value_enum)]
    content: Option<Content>,
    /// List only volumes with this health; may be repeated or a comma-separated list
    #[arg(long, alias = "health", value_parser = STATES, value_delimiter = ',')]
    state: Vec<String>,
    /// List only volumes with a replica on this host
    #[arg(long, value_parser = reference::name)]
    host: Option<String>,
}

/// Lists the volumes that pass all filters.
pub async fn run(
    Filter { labels, content, state, host }: Filter,
    session: &mut Session,
) -> Result<(), Failure> {
    let mut answer = labels.volumes(session).await?;
    answer.volumes.retain(|volume| {
        let applies =
            |state: &String| *state == volume.health || (state == "damaged" && volume.damage.is_some());
        state.is_empty() || state.iter().any(applies)
    });
    if let Some(host) = host {
        let host = full_host_name(host, &session.client).await?;
        answer.volumes.retain(|volume| volume.replicas.iter().any(|replica| replica.host == host));
    }
    if let Some(content) = content {
        let content = reference::word(content);
        answer.volumes.retain(|volume| volume.content == content);
    }
    session.output.list(answer.revision, &answer.volumes)?;
    if session.output.is_human_readable() {
        redundancy::warn_of_below_default(&answer.volumes);
    }
    Ok(())
}
