//! The `poolctl group` commands: affinity, anti-affinity and start-order groups of VMs.

mod set;

use crate::commands::owners::show_owned;
use crate::{
    batch,
    cells::{timestamp, words},
    client::{call, new_meta},
    commands::vm::power::{self, StartOrder, Wait},
    failure::Failure,
    output::Object,
    reference,
    session::Session,
};
use clap::{Args, Subcommand, ValueEnum};
use proto::{
    GroupId,
    units::duration::{self, ParseDurationError},
    v1::{
        self, ChangeGroupRequest, CreateGroupRequest, DeleteGroupRequest, GroupRef, ListGroupsRequest,
        group_service_client::GroupServiceClient,
    },
};

pub use set::SetArguments;

/// `poolctl group …`
#[derive(Debug, Subcommand)]
pub enum GroupCommand {
    /// Create a group with a placement rule
    Create {
        /// Name of the new group
        #[arg(value_parser = reference::name)]
        name: String,
        /// Placement rule
        #[arg(long, value_enum)]
        rule: Rule,
        /// For in-order groups: delay after starting a VM without a guest agent, at most 2m [default: 30s]
        #[arg(long, value_name = "DURATION", value_parser = delay_s)]
        delay: Option<u32>,
        /// Make the rule a preference, which may be violated if no other host fits
        #[arg(long)]
        should: bool,
        /// Initial members of the group
        #[command(flatten)]
        members: Members,
    },
    /// List groups
    List,
    /// Show groups
    Show {
        /// Name or ID of each group
        #[arg(required = true, value_name = "GROUP", value_parser = reference::name)]
        groups: Vec<String>,
    },
    /// Add VMs or hosts to a group
    Add {
        /// Name or ID of the group
        #[arg(value_parser = reference::name)]
        group: String,
        /// VMs and hosts to add
        #[command(flatten)]
        members: Members,
    },
    /// Remove VMs or hosts from a group
    Remove {
        /// Full name or ID of the group
        #[arg(value_parser = reference::name)]
        group: String,
        /// VMs and hosts to remove
        #[command(flatten)]
        members: Members,
    },
    /// Change a group's name, rule or members, without migrating its VMs
    Set(SetArguments),
    /// Start the VMs of a group; an in-order group starts them one at a time
    ///
    /// In an in-order group, each VM starts when the guest agent of the previous VM responds or, if that VM has no
    /// agent, after the group's delay. The wait is at most two minutes.
    Start {
        /// Name or ID of the group
        #[arg(value_parser = reference::name)]
        group: String,
        /// Print the tasks and return without waiting
        #[arg(long = "async")]
        detach: bool,
    },
    /// Stop the VMs of a group; an in-order group stops them one at a time, in reverse order
    Stop {
        /// Name or ID of the group
        #[arg(value_parser = reference::name)]
        group: String,
        /// Print the tasks and return without waiting
        #[arg(long = "async")]
        detach: bool,
    },
    /// Delete a group; its VMs are not affected
    Delete {
        /// Full name or ID of each group
        #[arg(required = true, value_name = "GROUP", value_parser = reference::name)]
        groups: Vec<String>,
    },
}

/// Placement or start-order rule of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Rule {
    /// Affinity: keep all VMs on one host
    Together,
    /// Anti-affinity: keep each VM on a different host
    Apart,
    /// Anti-affinity: keep each VM in a different zone
    ApartZones,
    /// Run the VMs only on the group's hosts
    OnHosts,
    /// Never run the VMs on the group's hosts
    NotOnHosts,
    /// Start order: start the VMs one at a time as listed, and stop them in reverse order
    InOrder,
}

/// Parses a duration as whole seconds.
fn delay_s(text: &str) -> Result<u32, ParseDurationError> {
    Ok(duration::parse(text)?.as_secs().try_into().unwrap_or(u32::MAX))
}

/// Members of a group or cluster.
#[derive(Debug, Args)]
pub struct Members {
    /// Name or ID of a VM; may be repeated or a comma-separated list
    #[arg(long = "vm", value_name = "VM", value_parser = reference::name, value_delimiter = ',')]
    pub vms: Vec<String>,
    /// Name or ID of a host; may be repeated or a comma-separated list
    #[arg(long = "host", value_name = "HOST", value_parser = reference::name, value_delimiter = ',')]
    pub hosts: Vec<String>,
}

/// Runs a `poolctl group` subcommand.
///
/// # Errors
/// Fails if the pool is unreachable or rejects the request.
pub async fn run(command: GroupCommand, session: &mut Session) -> Result<(), Failure> {
    match command {
        GroupCommand::Create { name, rule, delay, should, members: Members { vms, hosts } } => {
            let request = CreateGroupRequest {
                meta: new_meta(),
                name,
                rule: reference::word(rule),
                strength: if should { "should" } else { "must" }.to_owned(),
                vms,
                hosts,
                delay_s: delay,
            };
            let group = call!(session.client, GroupServiceClient, create, request).await?;
            let next = match rule {
                Rule::InOrder => format!("to start its VMs, run `poolctl group start {}`", group.name),
                _ => "to migrate VMs that violate it, run `poolctl balance run`".to_owned(),
            };
            let sentence = format!("group {} created; {next}", group.name);
            session.output.changed(&group, &sentence)
        }
        GroupCommand::List => {
            let list = call!(session.client, GroupServiceClient, list, ListGroupsRequest::default()).await?;
            session.output.list(list.revision, &list.groups)
        }
        GroupCommand::Show { groups } => {
            let show = async |session: &mut Session, group: String| {
                let request = GroupRef { r#ref: group };
                let group = call!(session.client, GroupServiceClient, show, request).await?;
                show_owned(session, "group", &group).await
            };
            batch::each(session, groups, show).await
        }
        GroupCommand::Add { group, members: Members { vms, hosts } } => {
            let request =
                ChangeGroupRequest { group, add_vms: vms, add_hosts: hosts, ..ChangeGroupRequest::default() };
            change(request, session).await
        }
        GroupCommand::Remove { group, members: Members { vms, hosts } } => {
            let request = ChangeGroupRequest {
                group,
                remove_vms: vms,
                remove_hosts: hosts,
                ..ChangeGroupRequest::default()
            };
            change(request, session).await
        }
        GroupCommand::Start { group, detach } => {
            let group = call!(session.client, GroupServiceClient, show, GroupRef { r#ref: group }).await?;
            if group.vms.is_empty() {
                return no_vms(session, &group);
            }
            power::start(group.vms, None, (StartOrder::Follow, Wait::unless(detach)), session).await
        }
        GroupCommand::Stop { group, detach } => {
            let group = call!(session.client, GroupServiceClient, show, GroupRef { r#ref: group }).await?;
            if group.vms.is_empty() {
                return no_vms(session, &group);
            }
            // Request the stops in reverse order, so that each VM finds the VMs that must stop before it already
            // stopping.
            let vms = group.vms.into_iter().rev().collect();
            power::stop(vms, false, (StartOrder::Follow, Wait::unless(detach)), session).await
        }
        GroupCommand::Set(arguments) => set::run(arguments, session).await,
        GroupCommand::Delete { groups } => {
            let delete = async |session: &mut Session, group: String| {
                let request = DeleteGroupRequest { meta: new_meta(), group };
                let group = call!(session.client, GroupServiceClient, delete, request).await?;
                let sentence = format!("group {} deleted", group.name);
                session.output.changed(&group, &sentence)
            };
            batch::each(session, groups, delete).await
        }
    }
}

/// Tells the user that a group has no VMs to start or stop, and how to add some.
fn no_vms(session: &mut Session, group: &v1::Group) -> Result<(), Failure> {
    let name = &group.name;
    let sentence = format!("group {name} has no VMs; to add some, run `poolctl group add {name} --vm VM`");
    session.output.changed(group, &sentence)
}

async fn change(request: ChangeGroupRequest, session: &mut Session) -> Result<(), Failure> {
    let is_placement_affected =
        !(request.add_vms.is_empty() && request.add_hosts.is_empty() && request.remove_hosts.is_empty());
    let request = ChangeGroupRequest { meta: new_meta(), ..request };
    let group = call!(session.client, GroupServiceClient, change, request).await?;
    let mut sentence =
        format!("group {} changed (VMs: {}, hosts: {})", group.name, group.vms.len(), group.hosts.len());
    if is_placement_affected && group.rule != "in-order" {
        sentence += "; to migrate VMs that violate it, run `poolctl balance run`";
    }
    session.output.changed(&group, &sentence)
}

impl Object for v1::Group {
    const KIND: &'static str = "Group";
    const COLUMNS: &'static [&'static str] = &["NAME", "RULE", "STRENGTH", "VMS", "HOSTS"];
    const WIDE: &'static [&'static str] = &["ID", "CREATED", "DELAY"];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn cells(&self) -> Vec<String> {
        vec![
            self.name.clone(),
            self.rule.clone(),
            self.strength.clone(),
            words(&self.vms),
            words(&self.hosts),
            GroupId(self.id).to_string(),
            timestamp(self.created_ms),
            if self.rule == "in-order" { format!("{}s", self.delay_s) } else { String::new() },
        ]
    }
}
