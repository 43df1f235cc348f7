//! `poolctl backup restore --all`. It keeps no state, so running it again does what is left.

use super::{
    TARGET_LIMIT, Waiting, end_of_task, fetch,
    restore::{self, RestoreArguments},
    unprotected,
};
use crate::{
    batch,
    cells::printable,
    client::{call, new_meta},
    failure::{Exit, Failure},
    names::Kind,
    output::{self, warning},
    session::Session,
};
use proto::v1::{
    self, backup_service_client::BackupServiceClient,
    backup_target_service_client::BackupTargetServiceClient as Targets,
};
use std::collections::BTreeSet;

/// Number of restores that are queued at once: enough to keep a target busy, and far below the pool's limit.
const QUEUED_MAX: usize = 64;

pub async fn run(arguments: &RestoreArguments, session: &mut Session) -> Result<(), Failure> {
    // The targets may have repositories that are newer than the pool's state.
    let targets =
        call!(session.client, Targets, list, v1::ListBackupTargetsRequest::default()).await?.targets;
    for target in arguments
        .on
        .target
        .clone()
        .map_or_else(|| targets.into_iter().map(|it| it.name).collect(), |only| vec![only])
    {
        let request = v1::BackupTargetRef { meta: new_meta(), target };
        call!(session.client, Targets, check, request, within TARGET_LIMIT).await?;
    }
    let (mut is_complete, mut count, mut disks) = (true, 0, BTreeSet::new());
    // Volumes follow the VMs, which bring their disks back.
    for kind in [Kind::Vm, Kind::Volume, Kind::Template] {
        let names = Vec::from_iter(lacking(&kind, arguments, session).await?);
        count += names.len();
        for names in names.chunks(QUEUED_MAX) {
            let begin = async |session: &mut Session, name: String| {
                let backup = fetch(format!("{}/{name}@latest", kind.word()), &arguments.on, session).await?;
                let (task, _) = restore::begin(arguments, &backup, name, session).await?;
                disks.extend(backup.disks.into_iter().map(|disk| (disk.volume, backup.created_ms)));
                Ok(task)
            };
            let end = async |session: &mut Session, task| {
                end_of_task(session, task, "restoring", Waiting { detach: false }).await
            };
            if let Err(failure) = batch::together(session, names.to_vec(), begin, end).await {
                if matches!(failure.exit, Exit::NoQuorum | Exit::TimedOut) {
                    return Err(failure);
                }
                let _ = output::report(&failure, session.output.format());
                is_complete = false;
            }
        }
    }
    for own in repositories(arguments, session).await?.iter().filter(|it| it.content == "volume") {
        if disks.iter().any(|(name, restored_ms)| *name == own.name && *restored_ms < own.last_ms) {
            let name = printable(&own.name);
            warning(&format!(
                "volume {name} has a later backup than its VM; `poolctl backup restore volume/{name}@latest --replace` restores it"
            ));
            is_complete = false;
        }
    }
    if count == 0 {
        warning("nothing to do");
    }
    let failure = Failure::new(Exit::Failed, "SOME_FAILED", "", "not everything was restored");
    if is_complete {
        Ok(())
    } else {
        Err(failure.with_remedy("remove the causes or delete the lost objects, and run the command again"))
    }
}

async fn repositories(
    arguments: &RestoreArguments,
    session: &Session,
) -> Result<Vec<v1::BackupRepository>, Failure> {
    let request = v1::ListBackupRepositoriesRequest { target: arguments.on.name(), ..Default::default() };
    Ok(call!(session.client, BackupServiceClient, list_repositories, request).await?.repositories)
}

/// Returns the names of the objects whose data is lost, and of those that have backups but that the pool never knew.
async fn lacking(
    kind: &Kind,
    arguments: &RestoreArguments,
    session: &Session,
) -> Result<BTreeSet<String>, Failure> {
    let present = kind.names(&session.client).await?;
    let mut unknown = repositories(arguments, session).await?;
    unknown.retain(|it| {
        it.content == kind.word()
            && it.orphaned
            && !it.deleted
            && it.last_ms != 0
            && !present.contains(&it.name)
    });
    let lost =
        unprotected(session).await?.objects.into_iter().filter(|it| it.lost && it.content == kind.word());
    Ok(lost.map(|it| it.name).chain(unknown.into_iter().map(|it| it.name)).collect())
}
