//! Determines the principal (user or host) to whom the effects of a Raft log entry are attributed.

use crate::replay::OldRule;
use crate::{
    command::{BackupCommand, Command, TemplateCommand, VmCommand},
    entry::Entry,
    state::{PoolState, Task},
};

/// Returns the principal on whose behalf an entry acts: its proposer or, for a task step proposed by the leader, the
/// user who started the task.
pub(super) fn acting(state: &PoolState, entry: &Entry) -> String {
    let task = continued_task(state, &entry.command).filter(|_| !state.replays(OldRule::HostsAsPrincipals));
    task.map_or(&entry.principal, |task| &task.principal).clone()
}

/// Returns the task of which a command is a step.
pub(super) fn continued_task<'a>(state: &'a PoolState, command: &Command) -> Option<&'a Task> {
    match command {
        Command::Template(TemplateCommand::StepProvisioning { task })
        | Command::Vm(VmCommand::StepVmClone { task } | VmCommand::StepVmSnapshot { task }) => {
            state.tasks.get(task)
        }
        Command::Backup(BackupCommand::StepJob { task }) => state.tasks.get(task),
        Command::Backup(BackupCommand::Restored { attempt, .. }) => state.tasks.get(&attempt.task),
        _ => None,
    }
}
