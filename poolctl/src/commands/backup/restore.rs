//! The `poolctl backup restore` command.

use super::{OnTarget, TARGET_LIMIT, Waiting, backup_name, fetch, view};
use crate::{
    cells::printable,
    client::{call, new_meta},
    commands::vm::power::{self, StartOrder, Wait},
    failure::{Exit, Failure},
    output::{Object as _, warning},
    reference,
    session::Session,
    wait,
};
use clap::{Args, builder::NonEmptyStringValueParser};
use ovf::Network;
use proto::{
    TaskId,
    v1::{
        Backup, RestoreBackupRequest, RestoreBackupResponse, Task, TemplateRef, VmRef, VolumeRef,
        backup_service_client::BackupServiceClient, template_service_client::TemplateServiceClient,
        vm_service_client::VmServiceClient, volume_service_client::VolumeServiceClient,
    },
};

/// Arguments of `poolctl backup restore`.
#[derive(Debug, Args)]
pub struct RestoreArguments {
    /// Backup, such as web@latest, web@2026-12-24 or web@ID
    #[arg(value_parser = backup_name, required_unless_present = "all")]
    backup: Option<String>,
    /// Restore the newest backup of everything that the pool lacks or has lost, except what it has deleted
    #[arg(long, conflicts_with_all = ["backup", "name", "disk", "replace", "start", "detach"])]
    pub(super) all: bool,
    /// Restore damaged data as zeros, and list it
    #[arg(long)]
    skip_damaged: bool,
    #[command(flatten)]
    pub(super) on: OnTarget,
    /// Name of the new VM or volume [default: the original name]
    #[arg(long, value_parser = reference::name)]
    pub name: Option<String>,
    /// Restore only this disk, as a volume: its number from 0, or the name of its volume
    #[arg(long, value_name = "VOLUME", value_parser = NonEmptyStringValueParser::new(), conflicts_with_all = ["nets", "start"])]
    pub disk: Option<String>,
    /// Take the place of the existing VM or volume, which is stopped and kept as NAME-old
    #[arg(long)]
    replace: bool,
    /// Map a network of the backup to one of the pool, such as lan=test; may be repeated. `test` alone maps all other
    /// networks, and `NAME=` omits the NICs on that network [default: the same names]
    #[arg(long = "net", value_name = "NAME=NETWORK")]
    nets: Vec<Network>,
    /// Number of replicas of the disks [default: as chosen for the originals, or the pool's replicas-default]
    #[arg(long, value_parser = reference::whole(1, u32::MAX))]
    replicas: Option<u32>,
    /// Start the restored VM
    #[arg(long, conflicts_with = "detach")]
    start: bool,
    #[command(flatten)]
    wait: Waiting,
}

/// Restores a backup and prints the new VM or volume.
pub async fn run(arguments: RestoreArguments, session: &mut Session) -> Result<(), Failure> {
    let RestoreArguments { start, wait, .. } = arguments;
    let backup = arguments.backup.clone().unwrap_or_default();
    let backup = fetch(backup, &arguments.on, session).await?;
    let (title, kind) =
        (view::title(&backup), if arguments.disk.is_some() { "volume" } else { &backup.content });
    if start && kind != "vm" {
        return Err(
            Failure::new(Exit::Usage, "USAGE", &title, "it holds no VM to start").with_remedy("omit --start")
        );
    }
    let (task, name) =
        begin(&arguments, &backup, arguments.name.clone().unwrap_or_default(), session).await?;
    let object = format!("{kind} {name}");
    if wait.detach {
        return session.output.changed(&task, &task.name());
    }
    wait::task(&session.client, TaskId(task.id), &object, &format!("restoring {name}")).await?;
    let sentence = format!("{object} restored from {title}");
    if start {
        warning(&sentence);
        power::start(vec![name], None, (StartOrder::Ignore, Wait::End), session).await
    } else if kind == "template" {
        let template =
            call!(session.client, TemplateServiceClient, show, TemplateRef { r#ref: name }).await?;
        session.output.changed(&template, &sentence)
    } else if kind == "vm" {
        let vm = call!(session.client, VmServiceClient, show, VmRef { r#ref: name }).await?;
        session.output.changed(&vm, &format!("{sentence}; start it with `poolctl vm start {}`", vm.name))
    } else {
        let volume = call!(session.client, VolumeServiceClient, show, VolumeRef { r#ref: name }).await?;
        session.output.changed(&volume, &sentence)
    }
}

/// Starts a restore, and returns its task and the name of its result.
pub(super) async fn begin(
    arguments: &RestoreArguments,
    backup: &Backup,
    name: String,
    session: &Session,
) -> Result<(Task, String), Failure> {
    let refuse = |cause: String| Failure::new(Exit::Usage, "USAGE", view::title(backup), printable(&cause));
    let mut nets = arguments.nets.clone();
    nets.retain(|net| !arguments.all || net.theirs.as_ref().is_none_or(|it| backup.networks.contains(it)));
    let request = RestoreBackupRequest {
        networks: map_networks(&backup.networks, &nets).map_err(refuse)?.into_iter().collect(),
        meta: new_meta(),
        // Use the ID, since `latest` may be another backup by now.
        backup: backup.name(),
        target: backup.target.clone(),
        name,
        disk: arguments.disk.clone().unwrap_or_default(),
        replace: arguments.replace,
        replicas: arguments.replicas.unwrap_or(0),
        skip_damaged: arguments.skip_damaged,
        replace_lost: arguments.all,
    };
    let RestoreBackupResponse { task, name, notes } =
        call!(session.client, BackupServiceClient, restore, request, within TARGET_LIMIT).await?;
    let kind = if arguments.disk.is_some() { "volume" } else { &backup.content };
    notes.iter().for_each(|note| warning(&format!("{kind} {name}: {}", printable(note))));
    Ok((task.unwrap_or_default(), name))
}

/// Applies the `--net` options to the networks of a backup. Networks without a mapping are left out.
fn map_networks(networks: &[String], options: &[Network]) -> Result<Vec<(String, String)>, String> {
    let mapping = |theirs: Option<&String>| options.iter().find(|option| option.theirs.as_ref() == theirs);
    for Network { theirs, ours } in options {
        if let Some(unknown) = theirs.as_ref().filter(|name| !networks.contains(name)) {
            let known = if networks.is_empty() { "none".to_owned() } else { networks.join(", ") };
            return Err(format!("it has no network `{unknown}`; its networks: {known}"));
        }
        if mapping(theirs.as_ref()).is_some_and(|first| first.ours != *ours) {
            return Err(format!("--net maps {} twice", theirs.as_deref().unwrap_or("the other networks")));
        }
    }
    let mapped = |name: &String| Some((name.clone(), mapping(Some(name)).or(mapping(None))?.ours.clone()));
    Ok(networks.iter().filter_map(mapped).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks_are_mapped_by_name_or_by_default() {
        let map = |options: &[&str]| {
            let options: Vec<Network> = options.iter().map(|text| text.parse().unwrap()).collect();
            map_networks(&["lan".into(), "dmz".into()], &options)
        };
        let pair = |theirs: &str, ours: &str| (theirs.to_owned(), ours.to_owned());
        assert_eq!(map(&[]), Ok(vec![]));
        assert_eq!(map(&["dmz=test"]), Ok(vec![pair("dmz", "test")]));
        assert_eq!(map(&["test", "dmz="]), Ok(vec![pair("lan", "test"), pair("dmz", "")]));
        assert_eq!(map(&["wan=a"]).unwrap_err(), "it has no network `wan`; its networks: lan, dmz");
        assert_eq!(map(&["lan=a", "lan=b"]).unwrap_err(), "--net maps lan twice");
    }
}
