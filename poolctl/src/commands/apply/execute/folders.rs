//! Compares local folders with their volumes, and copies the files that have changed.

use crate::{
    cells::printable,
    client::call,
    commands::{
        apply::{
            current::{Current, if_permitted},
            folder::Folder,
            schema::{FOLDERS, Kind},
            step::{Action, Difference, Effect, Step},
        },
        container::{
            copy::transfer,
            remote::{Input, PIECE_BYTES},
        },
        vm::power::begin_reboot,
    },
    failure::{Exit, Failure},
    output::warning,
    progress::Spinner,
    session::Session,
    wait,
};
use guest_protocol::folder::{Comparison, MESSAGE_BYTES_MAX};
use proto::{
    TaskId,
    units::suggestions,
    v1::{self, vm_service_client::VmServiceClient},
};
use std::{io::BufWriter, sync::Arc};

/// Maximum number of files that a message names.
const NAMES_MAX: usize = 20;

fn folders(step: &Step) -> &[Arc<Folder>] {
    step.manifest.as_ref().map_or(&[], |manifest| &manifest.folders)
}

/// Fails for files that a running container has changed too, before the run changes anything. Adds the folders that are not
/// up to date to the step, as after an interrupted run or the revert of a volume.
pub async fn rehearse(step: &mut Step, current: &Current, session: &Session) -> Result<(), Failure> {
    let is_running = |vm: &&v1::Vm| matches!(&*vm.state, "running" | "migrating") && vm.pending.is_empty();
    let Some(vm) = current.vms.get(&step.name).filter(|_| step.kind == Kind::Vm).filter(is_running) else {
        return Ok(());
    };
    if step.manifest.as_ref().is_some_and(|manifest| manifest.settings.text("power") == "stopped") {
        return Ok(());
    }
    let mounts = vm.spec.iter().flat_map(|spec| &spec.container).flat_map(|container| &container.mounts);
    let copied: Vec<_> = mounts.filter(|mount| !mount.folder_digest.is_empty()).collect();
    let mut outdated = Vec::new();
    for folder in folders(step) {
        if let Some(mount) = copied.iter().find(|mount| mount.volume == folder.volume)
            && let Some(comparison) =
                if_permitted(exchange(&step.name, &mount.path, folder, None, session).await)?
            && (comparison.is_awaited || !comparison.changed.is_empty())
        {
            outdated.push(folder.source.clone());
        }
    }
    if !outdated.is_empty() && !step.boots_container() {
        let (from, to) = (serde_json::Value::Null, outdated.into());
        step.fields.push(Difference { field: FOLDERS, from, to, effect: Effect::Restart });
        step.action = Action::Change;
    }
    Ok(())
}

/// Copies the folders of a container that has just booted, or whose step lists them.
pub async fn copy(step: &Step, session: &Session) -> Result<(), Failure> {
    let mut has_missed_files = false;
    for folder in folders(step) {
        let _spinner = Spinner::new(format!("copying {} to {}", printable(&folder.source), step.name));
        let comparison = match exchange(&step.name, &folder.target, folder, None, session).await {
            // A job waits only for files that have changed, and may otherwise end first.
            Err(_) if has_exited(&step.name, session).await? => return Ok(()),
            compared => compared?,
        };
        if comparison.is_recorded && !comparison.is_awaited {
            continue;
        }
        let copied = exchange(&step.name, &folder.target, folder, Some(comparison.changed), session).await?;
        has_missed_files |= !copied.is_awaited && !copied.changed.is_empty();
        if !copied.removed.is_empty() {
            let (source, names) = (printable(&folder.source), listed(&copied.removed));
            warning(&format!(
                "volume {} keeps the files that {source} no longer has: {names}",
                folder.volume
            ));
        }
    }
    if !has_missed_files {
        return Ok(());
    }
    let task = begin_reboot(step.name.clone(), false, &session.client).await?;
    let object = format!("vm {}", step.name);
    wait::task(&session.client, TaskId(task.id), &object, &format!("restarting {object}")).await
}

async fn has_exited(name: &str, session: &Session) -> Result<bool, Failure> {
    let vm = call!(session.client, VmServiceClient, show, v1::VmRef { r#ref: name.to_owned() }).await?;
    Ok(vm.container.is_some_and(|status| status.process == "exited"))
}

/// Runs one session for the volume at `path`. Fails if both sides have changed a file.
async fn exchange(
    container: &str,
    path: &str,
    folder: &Arc<Folder>,
    copies: Option<Vec<String>>,
    session: &Session,
) -> Result<Comparison, Failure> {
    let request =
        v1::StartExecRequest { vm: container.to_owned(), folder_path: path.to_owned(), ..Default::default() };
    let sent = folder.clone();
    let input =
        Input::spawn(move |writer| sent.send(copies, &mut BufWriter::with_capacity(PIECE_BYTES, writer)));
    let (object, mut output) = (format!("container {container}"), Vec::new());
    let collect = async |chunk: v1::OutputChunk| {
        output.extend(chunk.data);
        output.truncate(MESSAGE_BYTES_MAX as usize);
        Ok(())
    };
    transfer(session, request, input, collect).await?;
    let comparison: Comparison = serde_json::from_slice(&output).map_err(|error| {
        Failure::new(Exit::Failed, "COPY_FAILED", &object, format!("its answer is invalid: {error}"))
    })?;
    if comparison.conflicts.is_empty() {
        return Ok(comparison);
    }
    let (source, target) = (printable(&folder.source), printable(path));
    let cause = format!(
        "these files have changed both in {source} and in the container: {}",
        listed(&comparison.conflicts)
    );
    let first = &comparison.conflicts[0];
    let (local, first) = (printable(&folder.path_of(first).to_string_lossy()), printable(first));
    Err(Failure::new(Exit::Blocked, "FILES_CONFLICT", object, cause).with_remedy(format!(
        "make each equal with `poolctl container cp`, as between {local} and {container}:{target}/{first}, or remove it from {source}"
    )))
}

fn listed(names: &[String]) -> String {
    suggestions::list(names.iter().take(NAMES_MAX).map(|name| printable(name)).collect(), names.len(), "and")
}
