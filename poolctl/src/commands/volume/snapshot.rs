//! The `poolctl snapshot` commands, and the snapshot and revert commands of `poolctl volume`.

use crate::{
    batch,
    cells::{bytes, timestamp},
    client::{call, new_meta},
    commands::monitoring::task::end_of_pool_task,
    failure::{Exit, Failure},
    output::Object,
    reference,
    session::Session,
    wait,
};
use clap::Subcommand;
use proto::{
    SnapshotId, TaskId,
    v1::{
        self, CreateSnapshotRequest, ListSnapshotsRequest, SnapshotChangeRequest, SnapshotRef, Task, TaskRef,
        snapshot_service_client::SnapshotServiceClient, task_service_client::TaskServiceClient,
        volume_service_client::VolumeServiceClient,
    },
};

/// `poolctl snapshot …`
#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// List snapshots of single volumes; `vm snapshots` lists those of whole VMs
    List {
        /// List only snapshots of this volume
        #[arg(long, value_parser = reference::name)]
        volume: Option<String>,
    },
    /// Show snapshots
    Show {
        /// Snapshot, as VOLUME@NAME
        #[arg(required = true, value_name = "SNAPSHOT", value_parser = reference::name)]
        snapshots: Vec<String>,
    },
    /// Delete snapshots; their clones are not affected
    Delete {
        /// Snapshot, as VOLUME@NAME with both names in full
        #[arg(required = true, value_name = "SNAPSHOT", value_parser = reference::name)]
        snapshots: Vec<String>,
        /// Print the task and return without waiting
        #[arg(long = "async")]
        detach: bool,
    },
}

/// Runs a `poolctl snapshot` subcommand.
///
/// # Errors
/// Fails if the pool rejects the request or an awaited task fails.
pub async fn run(command: SnapshotCommand, session: &mut Session) -> Result<(), Failure> {
    match command {
        SnapshotCommand::List { volume } => {
            let request = ListSnapshotsRequest { volume: volume.unwrap_or_default(), ..Default::default() };
            let answer = call!(session.client, SnapshotServiceClient, list, request).await?;
            session.output.list(answer.revision, &answer.snapshots)
        }
        SnapshotCommand::Show { snapshots } => {
            let show = async |session: &mut Session, snapshot: String| {
                let request = SnapshotRef { r#ref: snapshot };
                let snapshot = call!(session.client, SnapshotServiceClient, show, request).await?;
                session.output.show(&snapshot)
            };
            batch::each(session, snapshots, show).await
        }
        SnapshotCommand::Delete { snapshots, detach } => {
            check_qualified(&snapshots)?;
            let begin = async |session: &mut Session, snapshot: String| {
                let request = SnapshotChangeRequest { meta: new_meta(), snapshot: snapshot.clone() };
                Ok((call!(session.client, SnapshotServiceClient, delete, request).await?, snapshot))
            };
            let end = async |session: &mut Session, (task, snapshot): (Task, String)| {
                end_of_change(session, task, &snapshot, "deleting snapshot", detach).await
            };
            batch::together(session, snapshots, begin, end).await
        }
    }
}

/// Requires `VOLUME@SNAPSHOT` or an id for each of several snapshot arguments. Otherwise, in the typo `VOLUME
/// SNAPSHOT`, the bare name could match another volume's snapshot.
fn check_qualified(snapshots: &[String]) -> Result<(), Failure> {
    let is_whole = |text: &String| text.contains('@') || text.parse::<SnapshotId>().is_ok();
    match snapshots {
        [_] => Ok(()),
        all if all.iter().all(is_whole) => Ok(()),
        all => Err(Failure::new(
            Exit::Usage,
            "USAGE",
            "command line",
            "with several snapshots, each must be written as VOLUME@SNAPSHOT",
        )
        .with_remedy(format!("write the snapshot as one word: {}", all.join("@")))),
    }
}

/// Creates a snapshot of a volume.
///
/// # Errors
/// Same as [`run`].
pub async fn create(
    session: &mut Session,
    volume: String,
    name: String,
    detach: bool,
) -> Result<(), Failure> {
    let reference = format!("{volume}@{name}");
    let request = CreateSnapshotRequest { meta: new_meta(), volume, name };
    let task = call!(session.client, SnapshotServiceClient, create, request).await?;
    if detach {
        return end_of_pool_task(session, task, &reference, "creating snapshot", true).await;
    }
    let id = TaskId(task.id);
    wait::task(&session.client, id, &format!("snapshot {reference}"), "creating the snapshot").await?;
    let request = SnapshotRef { r#ref: format!("snap-{}", id.0) };
    let snapshot = call!(session.client, SnapshotServiceClient, show, request).await?;
    session.output.changed(&snapshot, &format!("snapshot {reference} created"))
}

/// Reverts a volume to a snapshot.
///
/// # Errors
/// Same as [`run`].
pub async fn revert(session: &mut Session, snapshot: String, detach: bool) -> Result<(), Failure> {
    let request = SnapshotChangeRequest { meta: new_meta(), snapshot: snapshot.clone() };
    let task = call!(session.client, VolumeServiceClient, revert, request).await?;
    end_of_change(session, task, &snapshot, "reverting to snapshot", detach).await
}

/// Waits for a snapshot operation and prints its result. The message names the volume, which the user may have omitted.
async fn end_of_change(
    session: &mut Session,
    task: Task,
    snapshot: &str,
    what: &str,
    detach: bool,
) -> Result<(), Failure> {
    let name = snapshot.rsplit('@').next().unwrap_or(snapshot);
    let volume = task.objects.first().cloned().unwrap_or_else(|| format!("snapshot {snapshot}"));
    let what = format!("{what} {name}");
    if detach {
        return end_of_pool_task(session, task, &volume, &what, true).await;
    }
    let id = TaskId(task.id);
    wait::task(&session.client, id, &volume, &format!("{volume}: {what}")).await?;
    let task = call!(session.client, TaskServiceClient, show, TaskRef { id: id.0 }).await?;
    session.output.changed(&task, &format!("{volume}: {what}: done"))
}

impl Object for v1::Snapshot {
    const KIND: &'static str = "Snapshot";
    const COLUMNS: &'static [&'static str] = &["VOLUME", "NAME", "SIZE", "STATE", "CREATED"];
    const WIDE: &'static [&'static str] = &["ID"];

    fn name(&self) -> String {
        format!("{}@{}", self.volume, self.name)
    }

    fn cells(&self) -> Vec<String> {
        vec![
            self.volume.clone(),
            self.name.clone(),
            bytes(self.size_bytes),
            self.state.clone(),
            timestamp(self.created_ms),
            SnapshotId(self.id).to_string(),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_in_two_words_is_never_taken_for_that_of_another_volume() {
        let check =
            |words: &[&str]| check_qualified(&words.iter().map(ToString::to_string).collect::<Vec<_>>());
        assert_eq!(check(&["monday"]), Ok(()));
        assert_eq!(check(&["data@monday", "snap-7"]), Ok(()));
        let refused = check(&["data", "monday"]).unwrap_err();
        assert_eq!(
            (refused.exit, refused.remedy.as_str()),
            (Exit::Usage, "write the snapshot as one word: data@monday")
        );
    }
}
