//! Docker's commands for existing containers, built on the `vm` commands.

use super::startup;
use crate::{
    batch,
    cells::{bytes, timestamp},
    client::{Client, call, dry_run, new_meta},
    commands::vm::{
        self, container,
        list::Filter,
        power::{self, StartOrder, Wait},
    },
    failure::{Exit, Failure},
    output::Object,
    reference,
    session::Session,
    wait,
};
use clap::{Args, Subcommand};
use proto::{
    TaskId, VmId,
    labels::format_pairs,
    v1::{self, vm_service_client::VmServiceClient, volume_service_client::VolumeServiceClient},
};
use serde::Serialize;

#[derive(Debug, Args)]
pub struct Names {
    /// Name or ID of each container
    #[arg(required = true, value_name = "CONTAINER", value_parser = reference::name)]
    names: Vec<String>,
}

#[derive(Debug, Subcommand)]
pub enum LifecycleCommand {
    /// List containers
    #[command(visible_alias = "ps")]
    List {
        #[command(flatten)]
        filter: Filter,
        /// Has no effect: stopped containers are always listed
        #[arg(short = 'a', long = "all")]
        _all: bool,
    },
    /// Show containers
    #[command(visible_alias = "inspect")]
    Show(Names),
    /// Start containers, and wait until their processes run
    Start(Names),
    /// Stop containers with their stop signal, and wait until they are off
    Stop {
        #[command(flatten)]
        containers: Names,
        /// Power off immediately
        #[arg(short, long)]
        force: bool,
    },
    /// Boot containers again, and wait until their processes run
    Restart(Names),
    /// Delete containers with their root disks; volumes that were named with --volume are always kept
    Delete {
        #[command(flatten)]
        containers: Names,
        /// Stop a running container first
        #[arg(short, long)]
        force: bool,
        /// Also delete the volumes that were created for the image's VOLUME folders, and the container's snapshots
        #[arg(short, long)]
        volumes: bool,
    },
}

pub async fn run(command: LifecycleCommand, session: &mut Session) -> Result<(), Failure> {
    match command {
        LifecycleCommand::List { filter, .. } => {
            let list = filter.vms(session).await?;
            let containers = list.vms.into_iter().filter(|vm| container::settings_of(vm).is_some());
            session.output.list(list.revision, &containers.map(Row).collect::<Vec<_>>())
        }
        LifecycleCommand::Show(Names { names }) => vm::run(vm::VmCommand::Show { vms: names }, session).await,
        LifecycleCommand::Start(Names { names }) => start(names, session).await,
        LifecycleCommand::Restart(Names { names }) => boot(names, IfRunning::Reboot, session).await,
        LifecycleCommand::Stop { containers: Names { names }, force } => {
            for name in &names {
                find(name, &session.client).await?;
            }
            power::stop(names, force, (StartOrder::Ignore, Wait::End), session).await
        }
        LifecycleCommand::Delete { containers, force, volumes } => {
            let each = async |session: &mut Session, name: String| {
                let vm = find(&name, &session.client).await?;
                // The pool will refuse to delete a protected container, so it must keep running.
                if !volumes {
                    check_roots(&vm, &session.client).await?;
                }
                if force && vm.state != "stopped" && !vm.protected {
                    dry_run::proceed(stop(&vm, &session.client).await)?;
                }
                if volumes { delete_with_volumes(name, session).await } else { delete(vm, session).await }
            };
            batch::each(session, containers.names, each).await
        }
    }
}

/// Fetches a container that is to be changed, and so must be given by its full name or ID.
pub async fn find(name: &str, client: &Client) -> Result<v1::Vm, Failure> {
    let vm = call!(client, VmServiceClient, show, v1::VmRef { r#ref: name.to_owned() }).await?;
    if vm.name != name && VmId(vm.id).to_string() != name {
        return Err(Failure::new(
            Exit::NotFound,
            "VM_NOT_FOUND",
            "",
            format!("there is no container `{name}`"),
        )
        .with_remedy(format!("did you mean `{}`? Use the full name", vm.name)));
    }
    if container::settings_of(&vm).is_none() {
        return Err(Failure::new(
            Exit::Blocked,
            "NOT_A_CONTAINER",
            "",
            format!("vm {name} is not a container"),
        )
        .with_remedy("use the `poolctl vm` commands"));
    }
    Ok(vm)
}

#[derive(Clone, Copy)]
enum IfRunning {
    Keep,
    Reboot,
}

pub(super) async fn start(names: Vec<String>, session: &mut Session) -> Result<(), Failure> {
    boot(names, IfRunning::Keep, session).await
}

async fn boot(names: Vec<String>, if_running: IfRunning, session: &mut Session) -> Result<(), Failure> {
    let begin = async |session: &mut Session, vm: String| {
        let (client, meta) = (&session.client, new_meta());
        let found = find(&vm, client).await?;
        let task = match (&*found.state, if_running) {
            ("running" | "starting" | "migrating", IfRunning::Keep) => return Ok((found, None)),
            ("stopped" | "failed", _) | (_, IfRunning::Keep) => {
                call!(client, VmServiceClient, start, v1::StartVmRequest { meta, vm, ..Default::default() })
                    .await
            }
            (_, IfRunning::Reboot) => power::begin_reboot(vm, false, client).await,
        };
        Ok((found, Some(TaskId(task?.id))))
    };
    let end = async |session: &mut Session, (vm, task): (v1::Vm, Option<TaskId>)| {
        let (name, object) = (&vm.name, format!("container {}", vm.name));
        if let Some(task) = task {
            wait::task(&session.client, task, &object, &format!("starting {name}")).await?;
        } else if vm.container.as_ref().is_some_and(|status| status.process == "running") {
            return session.output.changed(&vm, &format!("{object} is already {}", vm::state_and_host(&vm)));
        }
        startup::report(name, &format!("poolctl container logs {name}"), session).await
    };
    batch::together(session, names, begin, end).await
}

/// Stops a container before its deletion. With volumes it shuts down, since a power cut loses their cached writes.
async fn stop(vm: &v1::Vm, client: &Client) -> Result<(), Failure> {
    let (name, force) = (&vm.name, vm.disks.len() <= 1 || vm.state != "running");
    let request = v1::StopVmRequest { meta: new_meta(), vm: name.clone(), force, ..Default::default() };
    match call!(client, VmServiceClient, stop, request).await {
        Err(failure) if failure.reason == "VM_IS_STOPPED" => Ok(()),
        task => {
            wait::task(client, TaskId(task?.id), &format!("container {name}"), &format!("stopping {name}"))
                .await
        }
    }
}

async fn delete(found: v1::Vm, session: &mut Session) -> Result<(), Failure> {
    let request = v1::VmChangeRequest { meta: new_meta(), vm: found.name.clone() };
    let vm = match call!(session.client, VmServiceClient, delete, request).await {
        Err(failure) if failure.reason == dry_run::COLLECTED => found,
        deleted => deleted?,
    };
    // The own disks include the roots from before updates.
    let roots = roots(&vm);
    for root in &roots {
        let request = v1::DeleteVolumeRequest { meta: new_meta(), volume: root.clone() };
        dry_run::proceed(call!(session.client, VolumeServiceClient, delete, request).await).map_err(
            |failure| {
                let cause = format!(
                    "container {} is deleted, but not its root disk: {}",
                    vm.name,
                    failure.headline()
                );
                Failure { cause, ..failure }
            },
        )?;
    }
    if dry_run::is_running() { Ok(()) } else { report_deletion(&vm, &roots, session) }
}

async fn delete_with_volumes(vm: String, session: &mut Session) -> Result<(), Failure> {
    let request = v1::VmChangeRequest { meta: new_meta(), vm };
    let vm = call!(session.client, VmServiceClient, delete_with_disks, request).await?;
    report_deletion(&vm, &vm.own_disks, session)
}

fn report_deletion(vm: &v1::Vm, deleted: &[String], session: &mut Session) -> Result<(), Failure> {
    session.output.changed(vm, &format!("container {} deleted", vm.name))?;
    vm::delete::warn_of_kept(vm, deleted, "");
    Ok(())
}

/// A VM with the columns of `container list`. It is serialized as the VM, so `apply` can read the list.
#[derive(Serialize)]
#[serde(transparent)]
struct Row(v1::Vm);

impl Object for Row {
    const KIND: &'static str = v1::Vm::KIND;
    const COLUMNS: &'static [&'static str] =
        &["NAME", "IMAGE", "STATE", "PROCESS", "HEALTH", "RESTARTS", "HOST", "ADDRESS"];
    const WIDE: &'static [&'static str] = &["ID", "VCPUS", "MEMORY", "CREATED", "LABELS", "PROBLEM"];
    const WHEN_SET: &'static [&'static str] = &["LABELS", "PROBLEM"];

    fn name(&self) -> String {
        self.0.name.clone()
    }

    fn cells(&self) -> Vec<String> {
        let (vm, status) = (&self.0, self.0.container.clone().unwrap_or_default());
        vec![
            self.name(),
            container::settings_of(vm).map(container::image).unwrap_or_default(),
            vm.state.clone(),
            container::process(&status),
            status.health,
            status.restarts.to_string(),
            vm.host.clone(),
            vm.nics.iter().find_map(vm::address).unwrap_or_default().to_owned(),
            VmId(vm.id).to_string(),
            vm.vcpus.to_string(),
            bytes(vm.memory_bytes),
            timestamp(vm.created_ms),
            format_pairs(&vm.labels),
            container::problem(vm),
        ]
    }
}

/// Returns the present root disk of a container, and those from before its updates.
fn roots(vm: &v1::Vm) -> Vec<String> {
    vm.own_disks.iter().filter(|disk| vm.disks.iter().skip(1).all(|other| other != *disk)).cloned().collect()
}

/// Fails if a root disk could not be deleted after its container.
async fn check_roots(vm: &v1::Vm, client: &Client) -> Result<(), Failure> {
    for root in roots(vm) {
        let volume = call!(client, VolumeServiceClient, show, v1::VolumeRef { r#ref: root.clone() }).await?;
        let (reason, cause, remedy) = match volume.snapshots.first() {
            _ if volume.protected && !vm.protected => {
                ("PROTECTED", "is protected".to_owned(), "remove its protection first")
            }
            Some(snapshot) => {
                ("VOLUME_HAS_SNAPSHOTS", format!("has the snapshot {snapshot}"), "delete its snapshots first")
            }
            None => continue,
        };
        return Err(Failure::new(
            Exit::Blocked,
            reason,
            format!("container {}", vm.name),
            format!("its root disk {root} {cause}"),
        )
        .with_remedy(remedy));
    }
    Ok(())
}
