//! The `poolctl backup target` commands.

mod add;
mod secrets;

use super::{TARGET_LIMIT, find};
use crate::{
    batch,
    cells::{bytes, printable, timestamp, words},
    client::{call, new_meta},
    confirm::confirm,
    failure::{Exit, Failure},
    output::{Object, warning},
    progress::Spinner,
    reference,
    session::Session,
};
use clap::{ArgGroup, Subcommand, ValueHint, builder::NonEmptyStringValueParser};
use proto::{
    BackupTargetId, ByteCount,
    units::rate,
    v1::{
        BackupTarget, BackupTargetRef, ListBackupTargetsRequest, SetBackupTargetRequest,
        backup_target_service_client::BackupTargetServiceClient as Targets,
    },
};
use std::path::PathBuf;

/// `poolctl backup target …`
#[derive(Debug, Subcommand)]
pub enum TargetCommand {
    /// Create a target, or open an existing one with its key
    ///
    /// If the pool is lost, nothing can be restored without the key file. Keep a copy outside the pool and the target.
    /// The file also works with `restic -p`.
    Add(add::AddArguments),
    /// List targets
    List,
    /// Show targets
    Show {
        /// Name or ID of each target
        #[arg(required = true, value_name = "TARGET", value_parser = reference::name)]
        targets: Vec<String>,
    },
    /// Change a target's bandwidth limit, S3 credentials or location
    #[command(override_usage = "poolctl backup target set [OPTIONS] <TARGET>")]
    #[command(group = ArgGroup::new("change").required(true).multiple(true))]
    Set {
        /// Full name or ID of the target
        #[arg(value_parser = reference::name)]
        target: String,
        /// Upload rate that all runs share, such as 50MiB; 0 removes the limit
        #[arg(long, group = "change", value_name = "RATE", value_parser = rate::parse)]
        bandwidth: Option<ByteCount>,
        /// File with new S3 credentials, as for `backup target add`
        #[arg(long, group = "change", value_name = "FILE", value_hint = ValueHint::FilePath)]
        credentials: Option<PathBuf>,
        /// Folder to which the target's files have been moved or copied
        #[arg(long, group = "change", value_name = "DIR", value_parser = reference::folder, conflicts_with_all = ["s3", "credentials", "bandwidth"])]
        folder: Option<String>,
        /// Bucket to which the target's files have been moved or copied
        #[arg(long, group = "change", value_name = "URL", value_parser = NonEmptyStringValueParser::new(), requires = "credentials", conflicts_with = "bandwidth")]
        s3: Option<String>,
    },
    /// Try targets from every host, and look for new repositories; fail if no host reaches a target
    Check {
        /// Full name or ID of each target
        #[arg(required = true, value_name = "TARGET", value_parser = reference::name)]
        targets: Vec<String>,
    },
    /// Make this pool the owner of a target; the previous owner stops writing to it
    TakeOver {
        /// Full name or ID of the target
        #[arg(value_parser = reference::name)]
        target: String,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Remove a target and its key from the pool; the target's files are kept
    Remove {
        /// Full name or ID of the target
        #[arg(value_parser = reference::name)]
        target: String,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

/// Runs a `poolctl backup target` subcommand.
pub async fn run(command: TargetCommand, session: &mut Session) -> Result<(), Failure> {
    match command {
        TargetCommand::Add(arguments) => add::run(arguments, session).await,
        TargetCommand::List => {
            let list = call!(session.client, Targets, list, ListBackupTargetsRequest::default()).await?;
            session.output.list(list.revision, &list.targets)
        }
        TargetCommand::Show { targets } => {
            let list = call!(session.client, Targets, list, ListBackupTargetsRequest::default()).await?;
            let keys = |target: &BackupTarget| [target.name(), BackupTargetId(target.id).to_string()];
            let show = async |session: &mut Session, name: String| {
                session.output.show(find(&list.targets, "target", &name, keys)?)
            };
            batch::each(session, targets, show).await
        }
        TargetCommand::Set { target, bandwidth, credentials, folder, s3 } => {
            let credentials = credentials.as_deref().map(secrets::read_credentials).transpose()?;
            let bytes_per_s_max = bandwidth.map(|rate| rate.0);
            let request = SetBackupTargetRequest {
                meta: new_meta(),
                target,
                bytes_per_s_max,
                credentials,
                folder: folder.unwrap_or_default(),
                s3_url: s3.unwrap_or_default(),
            };
            let target = call!(session.client, Targets, set, request, within TARGET_LIMIT).await?;
            report(session, &target, "changed")
        }
        TargetCommand::Check { targets } => batch::each(session, targets, check).await,
        TargetCommand::TakeOver { target, yes } => {
            if !yes {
                let question =
                    format!("The pool that owns {target} can then no longer back up to it. Take it over?");
                confirm(&format!("backup target {target}"), &question).await?;
            }
            let request = BackupTargetRef { meta: new_meta(), target };
            let target = call!(session.client, Targets, take_over, request, within TARGET_LIMIT).await?;
            report(session, &target, "now belongs to this pool")
        }
        TargetCommand::Remove { target, yes } => {
            if !yes {
                let question =
                    format!("Only your key file can then open the backups on {target}. Remove it?");
                confirm(&format!("backup target {target}"), &question).await?;
            }
            let request = BackupTargetRef { meta: new_meta(), target };
            let target = call!(session.client, Targets, remove, request).await?;
            let sentence =
                format!("backup target {} removed; its files stay in {}", target.name, target.location);
            session.output.changed(&target, &sentence)
        }
    }
}

async fn check(session: &mut Session, name: String) -> Result<(), Failure> {
    let spinner = Spinner::new(format!("checking {name}"));
    let request = BackupTargetRef { meta: new_meta(), target: name };
    let target = call!(session.client, Targets, check, request, within TARGET_LIMIT).await?;
    drop(spinner);
    let hosts = reaching_hosts(&target);
    if hosts.is_empty() {
        let cause = format!("no host reaches it: {}", problems(&target));
        return Err(Failure::new(
            Exit::Failed,
            "TARGET_UNREACHABLE",
            format!("backup target {}", target.name),
            cause,
        ));
    }
    report(session, &target, &format!("works from {}", hosts.join(", ")))
}

/// Prints a changed target, and warns about each host that does not reach it.
fn report(session: &mut Session, target: &BackupTarget, outcome: &str) -> Result<(), Failure> {
    let name = &target.name;
    session.output.changed(target, &format!("backup target {name} {outcome}"))?;
    for at in target.hosts.iter().filter(|at| !at.problem.is_empty()) {
        warning(&format!("warning: host {} does not reach {name}: {}", at.host, printable(&at.problem)));
    }
    if target.read_only {
        warning(&format!(
            "{name} is read-only, since pool {} owns it; to write to it, run `poolctl backup target take-over {name}`",
            printable(&target.owner)
        ));
    }
    Ok(())
}

fn reaching_hosts(target: &BackupTarget) -> Vec<String> {
    target.hosts.iter().filter(|at| at.problem.is_empty()).map(|at| at.host.clone()).collect()
}

fn problems(target: &BackupTarget) -> String {
    let failed = target.hosts.iter().filter(|at| !at.problem.is_empty());
    failed.map(|at| format!("{}: {}", at.host, printable(&at.problem))).collect::<Vec<_>>().join("; ")
}

impl Object for BackupTarget {
    const KIND: &'static str = "BackupTarget";
    const COLUMNS: &'static [&'static str] =
        &["NAME", "LOCATION", "ACCESS", "HOSTS", "REPOSITORIES", "STORED"];
    const WIDE: &'static [&'static str] = &["ID", "OWNER", "BANDWIDTH", "CREATED", "REACHED FROM", "PROBLEM"];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn cells(&self) -> Vec<String> {
        let hosts = reaching_hosts(self);
        vec![
            self.name.clone(),
            printable(&self.location),
            if self.read_only { "read-only" } else { "read-write" }.to_owned(),
            format!("{}/{}", hosts.len(), self.hosts.len()),
            self.repositories.to_string(),
            bytes(self.stored_bytes),
            BackupTargetId(self.id).to_string(),
            printable(&self.owner),
            match self.bytes_per_s_max {
                0 => "unlimited".to_owned(),
                limit => format!("{}/s", bytes(limit)),
            },
            timestamp(self.created_ms),
            words(&hosts),
            problems(self),
        ]
    }
}
