//! Object names: lists the names in the pool, validates a new name before the request, and afterwards warns about names
//! that differ from it only in case.

use crate::{
    client::{Client, call},
    failure::{Exit, Failure},
    output::warning,
};
use proto::v1::{ListNotificationChannelsRequest, notification_service_client::NotificationServiceClient};
use proto::{
    MigrationId, TaskId,
    units::name,
    v1::{
        HostRef, ListBackupPlansRequest, ListBackupRepositoriesRequest, ListBackupTargetsRequest,
        ListClustersRequest, ListDisksRequest, ListFirewallsRequest, ListGroupsRequest, ListHostsRequest,
        ListImagesRequest, ListMigrationsRequest, ListNetworksRequest, ListSecretsRequest,
        ListSnapshotsRequest, ListTasksRequest, ListTemplatesRequest, ListUsersRequest,
        ListVmSnapshotsRequest, ListVmsRequest, ListVolumesRequest,
        backup_plan_service_client::BackupPlanServiceClient, backup_service_client::BackupServiceClient,
        backup_target_service_client::BackupTargetServiceClient,
        cluster_service_client::ClusterServiceClient, disk_service_client::DiskServiceClient,
        firewall_service_client::FirewallServiceClient, group_service_client::GroupServiceClient,
        host_service_client::HostServiceClient, image_service_client::ImageServiceClient,
        migration_service_client::MigrationServiceClient, network_service_client::NetworkServiceClient,
        secret_service_client::SecretServiceClient, snapshot_service_client::SnapshotServiceClient,
        task_service_client::TaskServiceClient, template_service_client::TemplateServiceClient,
        user_service_client::UserServiceClient, vm_service_client::VmServiceClient,
        volume_service_client::VolumeServiceClient,
    },
};
use std::{collections::BTreeSet, time::Duration};

/// Timeout for fetching the existing names, which are only needed for a warning.
pub const COMPARE_LIMIT: Duration = Duration::from_secs(2);

/// Kinds of objects that have names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kind {
    Vm,
    Host,
    /// A host's storage disk, as opposed to a VM's disk.
    Disk,
    Volume,
    /// A snapshot of a volume.
    Snapshot {
        /// Name of the volume to which the snapshots belong; empty for all volumes.
        volume: String,
    },
    /// A kernel or initrd image.
    Image,
    Template,
    Secret,
    Group,
    Cluster,
    /// A notification channel.
    Channel,
    Network,
    User,
    /// A snapshot of a VM.
    VmSnapshot,
    /// A task. Tasks have no names, so the ID is shown instead.
    Task,
    /// A migration, whose ID serves as its name.
    Migration,
    BackupTarget,
    BackupPlan,
    /// A VM or volume, which may exist only in backups.
    BackupSource,
    /// A backup. Only the latest of each source is listed, because the others would have to be read from the targets.
    Backup,
    /// A firewall rule set.
    Firewall,
}

impl Kind {
    pub fn word(&self) -> &'static str {
        match self {
            Self::Vm => "vm",
            Self::Host => "host",
            Self::Disk => "disk",
            Self::Volume => "volume",
            Self::Snapshot { .. } | Self::VmSnapshot => "snapshot",
            Self::Image => "image",
            Self::Template => "template",
            Self::Secret => "secret",
            Self::Group => "group",
            Self::Channel => "channel",
            Self::Cluster => "cluster",
            Self::Network => "network",
            Self::Firewall => "firewall",
            Self::User => "user",
            Self::Task => "task",
            Self::Migration => "migration",
            Self::BackupTarget => "backup target",
            Self::BackupPlan => "backup plan",
            Self::BackupSource | Self::Backup => "backup",
        }
    }

    /// Fetches the command-line names of all objects of this kind. A snapshot's name is `VOLUME@NAME`.
    ///
    /// # Errors
    /// Fails if the pool is unreachable or rejects the request.
    pub async fn names(&self, client: &Client) -> Result<Vec<String>, Failure> {
        macro_rules! names {
            ($service:ident, $request:ty, $list:ident) => {
                names!($service, <$request>::default(), $list, |it| it.name)
            };
            ($service:ident, $request:expr, $list:ident, $name:expr) => {{
                let answer = call!(client, $service, list, $request).await?;
                answer.$list.into_iter().map($name).collect()
            }};
        }
        Ok(match self {
            Self::Vm => names!(VmServiceClient, ListVmsRequest, vms),
            Self::Host => names!(HostServiceClient, ListHostsRequest, hosts),
            Self::Disk => names!(DiskServiceClient, ListDisksRequest, disks),
            Self::Volume => names!(VolumeServiceClient, ListVolumesRequest, volumes),
            Self::Snapshot { volume } => {
                let request = ListSnapshotsRequest { volume: volume.clone(), ..Default::default() };
                names!(SnapshotServiceClient, request, snapshots, |it| format!("{}@{}", it.volume, it.name))
            }
            Self::Image => names!(ImageServiceClient, ListImagesRequest, images),
            Self::Template => names!(TemplateServiceClient, ListTemplatesRequest, templates),
            Self::Secret => names!(SecretServiceClient, ListSecretsRequest, secrets),
            Self::Group => names!(GroupServiceClient, ListGroupsRequest, groups),
            Self::Channel => names!(NotificationServiceClient, ListNotificationChannelsRequest, channels),
            Self::Cluster => names!(ClusterServiceClient, ListClustersRequest, clusters),
            Self::Firewall => names!(FirewallServiceClient, ListFirewallsRequest, firewalls),
            Self::Network => names!(NetworkServiceClient, ListNetworksRequest, networks),
            Self::User => names!(UserServiceClient, ListUsersRequest, users),
            Self::BackupTarget => names!(BackupTargetServiceClient, ListBackupTargetsRequest, targets),
            Self::BackupPlan => names!(BackupPlanServiceClient, ListBackupPlansRequest, plans),
            Self::BackupSource => {
                let vms: Vec<String> = names!(VmServiceClient, ListVmsRequest, vms);
                let volumes: Vec<String> = names!(VolumeServiceClient, ListVolumesRequest, volumes);
                let mut sources = backed_up(client).await?;
                sources.extend(vms.into_iter().chain(volumes));
                sources.into_iter().collect()
            }
            Self::Backup => backed_up(client).await?.into_iter().map(|name| name + "@latest").collect(),
            Self::VmSnapshot => {
                let request = ListVmSnapshotsRequest::default();
                let answer = call!(client, VmServiceClient, list_snapshots, request).await?;
                answer.snapshots.into_iter().map(|it| format!("{}@{}", it.vm, it.name)).collect()
            }
            Self::Migration => {
                let request = ListMigrationsRequest::default();
                names!(MigrationServiceClient, request, migrations, |it| MigrationId(it.id).to_string())
            }
            Self::Task => {
                let request = ListTasksRequest::default();
                names!(TaskServiceClient, request, tasks, |it| TaskId(it.id).to_string())
            }
        })
    }
}

/// Resolves the `--host` of a list, so that a mistyped name is an error instead of an empty list.
pub async fn full_host_name(host: String, client: &Client) -> Result<String, Failure> {
    match call!(client, HostServiceClient, show, HostRef { r#ref: host.clone() }).await {
        // A role that is limited to a selector can't look up hosts.
        Err(failure) if failure.exit == Exit::Denied => Ok(host),
        found => Ok(found?.name),
    }
}

/// Fetches the names of the sources that have a backup repository.
async fn backed_up(client: &Client) -> Result<BTreeSet<String>, Failure> {
    let request = ListBackupRepositoriesRequest::default();
    let list = call!(client, BackupServiceClient, list_repositories, request).await?.repositories;
    Ok(list.into_iter().map(|it| if it.content == "pool" { "pool/".to_owned() } else { it.name }).collect())
}

/// A pool object (VM, volume, network, …) that the CLI command will create or rename.
#[derive(Debug, PartialEq, Eq)]
pub struct NewObject {
    pub kind: Kind,
    pub name: String,
}

impl NewObject {
    /// Validates the name locally, by the same rule as the pool.
    ///
    /// # Errors
    /// Fails with a usage error if the name is invalid.
    pub fn check(&self) -> Result<(), Failure> {
        let Self { kind, name } = self;
        name::check(name).map_err(|error| {
            let cause = format!("`{}` is not a valid name: {error}", name.escape_debug());
            let example =
                name::suggest_valid(name).map(|name| format!("; for example `{name}`")).unwrap_or_default();
            Failure::new(Exit::Usage, "BAD_NAME", kind.word(), cause)
                .with_remedy(format!("{}{example}", name::RULE))
        })
    }

    /// Warns if another object's name differs only in case, because a later command could act on the wrong object.
    pub async fn warn_of_namesakes(&self, client: &Client) {
        let asked = tokio::time::timeout(COMPARE_LIMIT, self.kind.names(client));
        let Ok(Ok(names)) = asked.await else { return };
        // Strip the `VOLUME@` prefix, which only snapshot names have.
        let own = |name: &String| name.rsplit('@').next().unwrap_or_default().to_owned();
        let names: Vec<String> = names.iter().map(own).collect();
        if let Some(text) = self.namesakes(&names) {
            warning(&text);
        }
    }

    fn namesakes(&self, names: &[String]) -> Option<String> {
        let Self { kind, name } = self;
        let alike = names.iter().filter(|other| *other != name && other.eq_ignore_ascii_case(name));
        let alike: Vec<String> = alike.map(|other| format!("`{other}`")).collect();
        let kind = kind.word();
        (!alike.is_empty()).then(|| {
            format!(
                "warning: {kind} {} also exists; its name differs from `{name}` only in case",
                alike.join(", ")
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Cli;
    use clap::Parser as _;

    fn made(line: &str) -> Option<NewObject> {
        Cli::try_parse_from(line.split('|')).unwrap().noun.made()
    }

    #[test]
    fn a_bad_name_is_refused_for_each_kind_with_the_rule() {
        for line in [
            "poolctl|image|import|my kernel|./vmlinux",
            "poolctl|volume|create|my data|--size|1GiB",
            "poolctl|volume|import|my data|x.qcow2",
            "poolctl|volume|clone|data@monday|my data",
            "poolctl|volume|snapshot|data|last monday",
            "poolctl|vm|create|my vm|--vcpus|1|--memory|1GiB",
            "poolctl|vm|clone|web|my web",
            "poolctl|template|import|my debian|x.qcow2",
            "poolctl|group|create|my group|--rule|apart",
            "poolctl|cluster|create|my cluster",
            "poolctl|net|create|my net|--bridge|br0",
            "poolctl|user|create|Jörg|--role|viewer|--out|x.toml",
        ] {
            let failure = made(line).unwrap().check().unwrap_err();
            assert_eq!((failure.exit, failure.reason.as_str()), (Exit::Usage, "BAD_NAME"), "{line}");
            assert!(failure.remedy.starts_with("use 1 to 63 of a-z"), "{failure}");
        }
        assert_eq!(made("poolctl|vm|delete|my vm"), None);
        assert_eq!(made("poolctl|vm|clone|web|web2\r").unwrap().check(), Ok(()));
    }

    #[test]
    fn a_name_that_differs_only_in_case_is_told() {
        let made = made("poolctl|volume|create|data|--size|1GiB").unwrap();
        let names =
            |names: &[&str]| made.namesakes(&names.iter().map(ToString::to_string).collect::<Vec<_>>());
        assert_eq!(names(&["data", "data1"]), None);
        let told = "warning: volume `Data` also exists; its name differs from `data` only in case";
        assert_eq!(names(&["Data", "data"]).as_deref(), Some(told));
    }
}
