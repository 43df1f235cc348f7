//! The `poolctl backup` commands: targets, plans, backups and restores.

mod files;
pub(crate) mod plan;
mod restore;
mod restore_all;
mod target;
mod view;

use crate::commands::labels::Labeled;
use crate::{
    batch,
    cells::printable,
    client::{call, new_meta},
    commands::monitoring::task::end_of_pool_task,
    commands::vm::console::screen::last_screenshot,
    confirm::confirm,
    failure::{Exit, Failure},
    names::{Kind, NewObject},
    output::warning,
    reference,
    session::Session,
};
use clap::{Args, Subcommand};
use proto::v1::{
    Backup, BackupRef, BackupTasks, ListBackupRepositoriesRequest, ListBackupsRequest,
    ListUnprotectedRequest, ListUnprotectedResponse, PinBackupRequest, PruneBackupsRequest, RunBackupRequest,
    Task, VerifyBackupsRequest, backup_service_client::BackupServiceClient,
};
use std::{path::PathBuf, time::Duration};

/// Timeout for a call that reads a target. The host gives up on a stalled target earlier, and keep-alive pings detect a
/// dead host.
const TARGET_LIMIT: Duration = Duration::from_secs(3600);

/// `poolctl backup …`
#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Manage the folders and S3 buckets that store backups
    #[command(subcommand)]
    Target(target::TargetCommand),
    /// Manage plans, which take backups or VM snapshots on a schedule
    #[command(subcommand)]
    Plan(plan::PlanCommand),
    /// Back up VMs, volumes, templates or the pool state now
    #[command(alias = "create")]
    Run(RunArguments),
    /// List the repositories, or the backups of one source
    List {
        /// VM, volume or `pool/` whose backups to read from the targets
        #[arg(value_parser = reference::name)]
        source: Option<String>,
        #[command(flatten)]
        on: OnTarget,
    },
    /// List the VMs, volumes and templates that no plan backs up
    Unprotected,
    /// Show backups
    Show(Backups),
    /// Restore a VM, a disk or a template into new volumes, completely or not at all
    Restore(restore::RestoreArguments),
    /// List or restore single files of a backup
    Files(files::FilesArguments),
    /// Protect backups from retention and deletion
    Pin(Backups),
    /// End the protection of pinned backups
    Unpin(Backups),
    /// Delete backups; a later prune frees their space
    ///
    /// SOURCE@all deletes all backups of a source. SOURCE@missing accepts the loss of backups that have vanished from
    /// the target, and removes no file.
    Delete {
        #[command(flatten)]
        backups: Backups,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        wait: Waiting,
    },
    /// Check repositories for missing and damaged data
    Verify {
        #[command(flatten)]
        scope: Repositories,
        /// Read all data instead of the next thirtieth
        #[arg(long)]
        all: bool,
    },
    /// Free the space of deleted backups
    ///
    /// The pool also prunes each repository weekly, and then keeps unused data for one more week.
    Prune(Repositories),
    /// Restore a VM without NICs, wait until it has booted, and delete it
    Test {
        #[command(flatten)]
        backups: Backups,
        /// Save the last picture of the VM's screen as a PNG file
        #[arg(long, value_name = "FILE", value_hint = clap::ValueHint::FilePath, conflicts_with = "detach")]
        screenshot: Option<PathBuf>,
        #[command(flatten)]
        wait: Waiting,
    },
}

/// Arguments of `poolctl backup run`.
#[derive(Debug, Args)]
pub struct RunArguments {
    /// Each VM, volume or template, or `pool/` for the pool state
    #[arg(required_unless_present = "selector", value_name = "SOURCE", value_parser = reference::name)]
    sources: Vec<String>,
    /// Back up each VM with matching labels, such as env=prod
    #[arg(short = 'l', long, conflicts_with = "sources", value_parser = reference::selector)]
    selector: Option<proto::labels::Selector>,
    /// Target to write to [default: the pool's only target]
    #[arg(long, value_parser = reference::name)]
    target: Option<String>,
    /// Read all data instead of the changes; only data that the target lacks is sent
    #[arg(long)]
    full: bool,
    /// Do not freeze the file systems of the guest
    #[arg(long)]
    no_freeze: bool,
    #[command(flatten)]
    wait: Waiting,
}

/// The option that limits a command to one target.
#[derive(Debug, Args)]
pub struct OnTarget {
    /// Use only this target [default: all targets]
    #[arg(long, value_parser = reference::name)]
    target: Option<String>,
}

/// The backups that a command acts on.
#[derive(Debug, Args)]
pub struct Backups {
    /// Each backup, such as web@latest, web@2026-12-24 or web@ID
    #[arg(required = true, value_name = "BACKUP", value_parser = backup_name)]
    backups: Vec<String>,
    #[command(flatten)]
    on: OnTarget,
}

/// The repositories that a command acts on.
#[derive(Debug, Args)]
pub struct Repositories {
    /// VM, volume or `pool/` [default: all repositories]
    #[arg(value_parser = reference::name)]
    source: Option<String>,
    #[command(flatten)]
    on: OnTarget,
    #[command(flatten)]
    wait: Waiting,
}

/// The option that returns before a command's tasks have ended.
#[derive(Debug, Clone, Copy, Args)]
pub struct Waiting {
    /// Print the tasks and return without waiting
    #[arg(long = "async", alias = "no-wait")]
    detach: bool,
}

impl BackupCommand {
    /// Returns the object that the command creates under a name of the user's choice, if any.
    pub fn made(&self) -> Option<NewObject> {
        let (kind, name) = match self {
            Self::Target(target::TargetCommand::Add(arguments)) => (Kind::BackupTarget, &arguments.name),
            Self::Plan(plan::PlanCommand::Create { name, .. }) => (Kind::BackupPlan, name),
            Self::Restore(restore::RestoreArguments { name: Some(name), disk, .. }) => {
                (if disk.is_some() { Kind::Volume } else { Kind::Vm }, name)
            }
            _ => return None,
        };
        Some(NewObject { kind, name: name.clone() })
    }
}

impl OnTarget {
    /// Returns the target's name for a request, in which an empty name selects all targets.
    fn name(&self) -> String {
        self.target.clone().unwrap_or_default()
    }
}

/// Runs a `poolctl backup` subcommand.
///
/// # Errors
/// Fails if the pool rejects the request, a target can't be read, or an awaited task fails.
pub async fn run(command: BackupCommand, session: &mut Session) -> Result<(), Failure> {
    match command {
        BackupCommand::Target(command) => target::run(command, session).await,
        BackupCommand::Plan(command) => plan::run(command, session).await,
        BackupCommand::Run(arguments) => back_up(arguments, session).await,
        BackupCommand::List { source: Some(source), on } => list(source, &on, session).await,
        BackupCommand::List { source: None, on } => {
            let request = ListBackupRepositoriesRequest { target: on.name(), ..Default::default() };
            let list = call!(session.client, BackupServiceClient, list_repositories, request).await?;
            session.output.list(list.revision, &list.repositories)
        }
        BackupCommand::Show(Backups { backups, on }) => {
            let show = async |session: &mut Session, backup: String| {
                let backup = fetch(backup, &on, session).await?;
                session.output.show(&backup)
            };
            batch::each(session, backups, show).await
        }
        BackupCommand::Unprotected => {
            let list = unprotected(session).await?;
            session.output.list(list.revision, &list.objects)
        }
        BackupCommand::Restore(arguments) if arguments.all => restore_all::run(&arguments, session).await,
        BackupCommand::Restore(arguments) => restore::run(arguments, session).await,
        BackupCommand::Files(arguments) => files::run(arguments, session).await,
        BackupCommand::Pin(backups) => pin(backups, Protection::Pinned, session).await,
        BackupCommand::Unpin(backups) => pin(backups, Protection::Unpinned, session).await,
        BackupCommand::Delete { backups: Backups { backups, on }, yes, wait } => {
            if !yes {
                let names = backups.join(", ");
                confirm(&format!("backup {names}"), &format!("Delete {names} permanently?")).await?;
            }
            let delete = async |session: &mut Session, backup: String| {
                let request = BackupRef { meta: new_meta(), backup, target: on.name() };
                let tasks =
                    call!(session.client, BackupServiceClient, delete, request, within TARGET_LIMIT).await?;
                end_of_tasks(session, tasks, "deleting backups of", wait).await
            };
            batch::each(session, backups, delete).await
        }
        BackupCommand::Verify { scope: Repositories { source, on, wait }, all } => {
            let source = source.unwrap_or_default();
            let request = VerifyBackupsRequest { meta: new_meta(), source, target: on.name(), all };
            let tasks =
                call!(session.client, BackupServiceClient, verify, request, within TARGET_LIMIT).await?;
            end_of_tasks(session, tasks, "verifying backups of", wait).await
        }
        BackupCommand::Prune(Repositories { source, on, wait }) => {
            let source = source.unwrap_or_default();
            let request = PruneBackupsRequest { meta: new_meta(), source, target: on.name() };
            let tasks =
                call!(session.client, BackupServiceClient, prune, request, within TARGET_LIMIT).await?;
            end_of_tasks(session, tasks, "pruning backups of", wait).await
        }
        BackupCommand::Test { backups, screenshot, wait } => test(backups, screenshot, wait, session).await,
    }
}

async fn test(
    Backups { backups, on }: Backups,
    screenshot: Option<PathBuf>,
    wait: Waiting,
    session: &mut Session,
) -> Result<(), Failure> {
    if screenshot.is_some() && backups.len() > 1 {
        return Err(Failure::new(Exit::Usage, "USAGE", "--screenshot", "one file holds one picture")
            .with_remedy("test one backup at a time"));
    }
    let test = async |session: &mut Session, backup: String| {
        let (client, object) = (&session.client, format!("backup {backup}"));
        let request = BackupRef { meta: new_meta(), backup, target: on.name() };
        let task = call!(client, BackupServiceClient, test, request, within TARGET_LIMIT).await?;
        if let Some(file) = &screenshot {
            let end = crate::wait::task(client, proto::TaskId(task.id), &object, "testing");
            last_screenshot(&format!("backup-test-{}", task.id), file, client, end).await?;
        }
        end_of_pool_task(session, task, &object, "testing", wait.detach).await
    };
    batch::each(session, backups, test).await
}

/// Parses the name of a backup. The pool interprets the parts on both sides of the `@`.
fn backup_name(text: &str) -> Result<String, String> {
    let name = proto::units::name::trimmed(text);
    match name.split_once('@').unwrap_or((name, "")) {
        ("", _) => Err("write SOURCE@latest, SOURCE@DATE or SOURCE@ID".to_owned()),
        (source, "") => Err(format!(
            "write {source}@latest, {source}@DATE or {source}@ID; `poolctl backup list {source}` lists the backups"
        )),
        _ => Ok(name.to_owned()),
    }
}

async fn back_up(arguments: RunArguments, session: &mut Session) -> Result<(), Failure> {
    let RunArguments { mut sources, selector, target, full, no_freeze, wait } = arguments;
    if let Some(selector) = &selector {
        sources.extend(Labeled::Vm.select(selector, session).await?.iter().map(|name| format!("vm/{name}")));
    }
    let target = target.unwrap_or_default();
    let begin = async |session: &mut Session, source: String| {
        let request = RunBackupRequest { meta: new_meta(), source, target: target.clone(), full, no_freeze };
        call!(session.client, BackupServiceClient, run, request, within TARGET_LIMIT).await
    };
    let end = async |session: &mut Session, task| end_of_task(session, task, "backing up", wait).await;
    batch::together(session, sources, begin, end).await
}

async fn list(source: String, on: &OnTarget, session: &mut Session) -> Result<(), Failure> {
    let object = format!("backups of {source}");
    let request = ListBackupsRequest { source, target: on.name(), ..Default::default() };
    let list = call!(session.client, BackupServiceClient, list, request, within TARGET_LIMIT).await?;
    session.output.list(0, &list.backups)?;
    if list.problems.is_empty() {
        return Ok(());
    }
    let cause = format!("the list is incomplete: {}", printable(&list.problems.join("; ")));
    Err(Failure::new(Exit::Failed, "LIST_INCOMPLETE", object, cause))
}

async fn unprotected(session: &Session) -> Result<ListUnprotectedResponse, Failure> {
    call!(session.client, BackupServiceClient, list_unprotected, ListUnprotectedRequest::default()).await
}

async fn fetch(backup: String, on: &OnTarget, session: &Session) -> Result<Backup, Failure> {
    let request = BackupRef { meta: None, backup, target: on.name() };
    call!(session.client, BackupServiceClient, show, request, within TARGET_LIMIT).await
}

#[derive(PartialEq)]
enum Protection {
    Pinned,
    Unpinned,
}

async fn pin(
    Backups { backups, on }: Backups,
    wanted: Protection,
    session: &mut Session,
) -> Result<(), Failure> {
    let pinned = wanted == Protection::Pinned;
    let pin = async |session: &mut Session, backup: String| {
        let request = PinBackupRequest { meta: new_meta(), backup, target: on.name(), pinned };
        let backup = call!(session.client, BackupServiceClient, pin, request, within TARGET_LIMIT).await?;
        let state = if pinned { "pinned" } else { "unpinned" };
        session.output.changed(&backup, &format!("{} {state}", view::title(&backup)))
    };
    batch::each(session, backups, pin).await
}

async fn end_of_task(session: &mut Session, task: Task, what: &str, wait: Waiting) -> Result<(), Failure> {
    let object = task.objects.join(", ");
    end_of_pool_task(session, task, &object, what, wait.detach).await
}

/// Waits for several tasks. A task that the pool could not start counts as failed.
async fn end_of_tasks(
    session: &mut Session,
    BackupTasks { tasks, skipped }: BackupTasks,
    what: &str,
    wait: Waiting,
) -> Result<(), Failure> {
    if tasks.is_empty() && skipped.is_empty() {
        warning("nothing to do");
    }
    let skipped =
        skipped.iter().map(|cause| Err(Failure::new(Exit::Blocked, "SKIPPED", "", printable(cause))));
    let end = async |session: &mut Session, task: Result<Task, Failure>| {
        end_of_task(session, task?, what, wait).await
    };
    batch::each(session, skipped.chain(tasks.into_iter().map(Ok)).collect(), end).await
}

/// Finds a target or plan by its name or ID, which `keys` returns.
fn find<'a, T>(
    items: &'a [T],
    kind: &str,
    wanted: &str,
    keys: impl Fn(&T) -> [String; 2],
) -> Result<&'a T, Failure> {
    let wanted = proto::units::name::without_exact_mark(wanted);
    items.iter().find(|item| keys(item).iter().any(|key| key == wanted)).ok_or_else(|| {
        let all: Vec<_> = items.iter().map(&keys).collect();
        not_found(kind, wanted).suggesting(wanted, all.iter().map(|[name, _]| name.as_str()))
    })
}

fn not_found(kind: &str, name: &str) -> Failure {
    let reason = format!("BACKUP_{}_NOT_FOUND", kind.to_uppercase());
    Failure::new(Exit::NotFound, &reason, format!("backup {kind} {}", printable(name)), "it does not exist")
        .with_remedy(format!("poolctl backup {kind} list"))
}
