//! The `poolctl cluster` commands: manage clusters of hosts with a common CPU profile.

use crate::{
    batch,
    cells::{timestamp, words},
    client::{call, new_meta},
    commands::placement::group::Members,
    failure::{Exit, Failure},
    output::Object,
    reference,
    session::Session,
};
use clap::Subcommand;
use proto::{
    ClusterId,
    cpu::CpuProfile,
    v1::{
        self, AddToClusterRequest, ClusterRef, CreateClusterRequest, DeleteClusterRequest, HostRef,
        ListClustersRequest, VmRef, add_to_cluster_request::Member,
        cluster_service_client::ClusterServiceClient, host_service_client::HostServiceClient,
        vm_service_client::VmServiceClient,
    },
};

/// `poolctl cluster …`
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Create an empty cluster
    ///
    /// VMs of a cluster run only on its hosts, which all support its CPU profile.
    Create {
        /// Name of the new cluster
        #[arg(value_parser = reference::name)]
        name: String,
        /// CPU features that guests see and every host must have: host-common (what all hosts have in common), x86-64-v2,
        /// x86-64-v2-aes, x86-64-v3, or host (all features; the hosts must have the same CPU)
        #[arg(long, value_parser = reference::cpu_profile, value_name = "PROFILE", default_value = "host-common")]
        cpu_profile: CpuProfile,
    },
    /// List clusters; `default` contains everything that is in no other cluster
    List,
    /// Show clusters
    Show {
        /// Name or ID of each cluster
        #[arg(required = true, value_name = "CLUSTER", value_parser = reference::name)]
        clusters: Vec<String>,
    },
    /// Move hosts and VMs to a cluster
    ///
    /// Hosts must have no VMs, and VMs must be stopped. To take them out of a cluster, move them to `default`.
    Add {
        /// Name or ID of the cluster
        #[arg(value_parser = reference::name)]
        cluster: String,
        /// Hosts and VMs to move
        #[command(flatten)]
        members: Members,
    },
    /// Delete an empty cluster
    Delete {
        /// Full name or ID of each cluster
        #[arg(required = true, value_name = "CLUSTER", value_parser = reference::name)]
        clusters: Vec<String>,
    },
}

/// Runs a `poolctl cluster` subcommand.
///
/// # Errors
/// Fails if the pool is unreachable or rejects the request.
pub async fn run(command: ClusterCommand, session: &mut Session) -> Result<(), Failure> {
    match command {
        ClusterCommand::Create { name, cpu_profile } => {
            let cpu_profile = cpu_profile.to_string();
            let request = CreateClusterRequest { meta: new_meta(), name, cpu_profile };
            let cluster = call!(session.client, ClusterServiceClient, create, request).await?;
            let name = &cluster.name;
            let sentence =
                format!("cluster {name} created; add hosts with `poolctl cluster add {name} --host HOST`");
            session.output.changed(&cluster, &sentence)
        }
        ClusterCommand::List => {
            let list =
                call!(session.client, ClusterServiceClient, list, ListClustersRequest::default()).await?;
            session.output.list(list.revision, &list.clusters)
        }
        ClusterCommand::Show { clusters } => {
            let show = async |session: &mut Session, cluster: String| {
                let request = ClusterRef { r#ref: cluster };
                let cluster = call!(session.client, ClusterServiceClient, show, request).await?;
                session.output.show(&cluster)
            };
            batch::each(session, clusters, show).await
        }
        ClusterCommand::Add { cluster, members } => add(cluster, members, session).await,
        ClusterCommand::Delete { clusters } => {
            let delete = async |session: &mut Session, cluster: String| {
                let request = DeleteClusterRequest { meta: new_meta(), cluster };
                let cluster = call!(session.client, ClusterServiceClient, delete, request).await?;
                let sentence = format!("cluster {} deleted", cluster.name);
                session.output.changed(&cluster, &sentence)
            };
            batch::each(session, clusters, delete).await
        }
    }
}

/// Checks that the named host or VM exists, so that a typo is rejected before any cluster membership changes.
async fn check_member(member: &Member, session: &Session) -> Result<(), Failure> {
    match member {
        Member::Host(text) => {
            call!(session.client, HostServiceClient, show, HostRef { r#ref: text.clone() }).await.map(drop)
        }
        Member::Vm(text) => {
            call!(session.client, VmServiceClient, show, VmRef { r#ref: text.clone() }).await.map(drop)
        }
    }
}

/// Moves hosts and VMs into a cluster, with one request each. If the pool rejects a request, those already moved stay
/// in the cluster.
async fn add(cluster: String, members: Members, session: &mut Session) -> Result<(), Failure> {
    let hosts = members.hosts.into_iter().map(Member::Host);
    let mut all: Vec<Member> = hosts.chain(members.vms.into_iter().map(Member::Vm)).collect();
    let Some(last) = all.pop() else {
        return Err(Failure::new(
            Exit::Usage,
            "NOBODY_NAMED",
            format!("cluster {cluster}"),
            "no host or VM was given",
        )
        .with_remedy("give hosts with --host HOST and VMs with --vm VM"));
    };
    for member in all.iter().chain([&last]) {
        check_member(member, session).await?;
    }
    for member in all {
        let request =
            AddToClusterRequest { meta: new_meta(), cluster: cluster.clone(), member: Some(member) };
        call!(session.client, ClusterServiceClient, add, request).await?;
    }
    let request = AddToClusterRequest { meta: new_meta(), cluster, member: Some(last) };
    let cluster = call!(session.client, ClusterServiceClient, add, request).await?;
    let sentence = format!(
        "cluster {} changed (hosts: {}, VMs: {})",
        cluster.name,
        cluster.hosts.len(),
        cluster.vms.len()
    );
    session.output.changed(&cluster, &sentence)
}

impl Object for v1::Cluster {
    const KIND: &'static str = "Cluster";
    const COLUMNS: &'static [&'static str] = &["NAME", "CPU PROFILE", "HOSTS", "VMS"];
    const WIDE: &'static [&'static str] = &["ID", "CREATED"];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn cells(&self) -> Vec<String> {
        let vms = self.vms.len().to_string();
        let id = if self.id == 0 { String::new() } else { ClusterId(self.id).to_string() };
        let created = timestamp(self.created_ms);
        vec![self.name.clone(), self.cpu_profile.clone(), words(&self.hosts), vms, id, created]
    }
}
