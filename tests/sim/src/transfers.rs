//! Imports and full clones, which the daemon of a host carries out through the volume's own process.
//!
//! The daemon's decisions are the real code: after a restart it fails the imports that it doesn't know, and it restarts
//! a full clone whenever the state lists the clone and its process is new.

use crate::parts::{BLOCKS, Block, Guest};
use crate::world::World;
use pool_state::{
    Outcome,
    command::{TransferEnd, VolumeCommand},
    reconcile::{HostAction, reconcile_transfer_sessions},
    state::{TaskState, TransferKey, TransferPurpose},
};
use storage::simulation::contents::write_command;
use storage::simulation::owner::{Command, CommandId, Input, Reply};
use types::{ByteCount, HostId, SnapshotId, TaskId, VolumeId};

impl World {
    /// Imports a volume with the default number of replicas and adds it to the workload.
    pub(crate) fn import(&mut self, size: ByteCount) -> Result<(), String> {
        let up = self.hosts.iter().filter(|(_, host)| host.down_since.is_none());
        let up: Vec<HostId> = up.map(|(id, _)| *id).collect();
        if up.is_empty() {
            return Ok(());
        }
        let (host, key) = (*self.random.pick(&up), TransferKey(self.fresh()));
        self.hosts.get_mut(&host).map(|host| host.imports.insert(key));
        let import =
            VolumeCommand::ImportVolume { name: format!("i{}", key.0), size, replicas: None, host, key };
        let Some(Outcome::Volume(id)) = self.ask_pool(import) else { return Ok(()) };
        self.check_default_replicas(id)?;
        let serves = |world: &Self| world.serves(id) || !world.state.volumes.contains(&id);
        let content = self.fresh();
        let is_written = self.wait_for_volume(id, serves)
            && [write_command(id, 0..BLOCKS, content), Command::Flush]
                .into_iter()
                .all(|command| self.ask(id, command) == Some(Reply::Done(Ok(()))));
        let end = if is_written {
            TransferEnd::Done
        } else {
            TransferEnd::Failed { problem: "it took too long".into() }
        };
        if self.ask_pool(VolumeCommand::EndTransferSession { volume: id, key, end }).is_some() && is_written {
            self.adopt(id, vec![vec![content]; BLOCKS as usize]);
        }
        Ok(())
    }

    /// Creates a full clone of a snapshot with known contents and adds it to the workload.
    pub(crate) fn clone_fully(&mut self, snapshot: SnapshotId, content: Vec<Block>) -> Result<(), String> {
        let known = content.iter().map(|block| if let [only] = block[..] { Some(only) } else { None });
        let Some(known) = known.collect::<Option<Vec<u64>>>() else { return Ok(()) };
        let copy =
            VolumeCommand::CopySnapshot { snapshot, name: format!("f{}", self.fresh()), replicas: None };
        let Some(Outcome::Task(task)) = self.ask_pool(copy) else { return Ok(()) };
        let id = VolumeId(task.0);
        self.stash.sources.insert(id, known);
        self.check_default_replicas(id)?;
        self.wait_for_volume(id, |world| world.state_of(task) != Some(&TaskState::Running));
        if self.state_of(task) == Some(&TaskState::Done) {
            self.adopt(id, content);
        }
        Ok(())
    }

    fn state_of(&self, task: TaskId) -> Option<&TaskState> {
        self.state.tasks.get(&task).map(|task| &task.state)
    }

    fn adopt(&mut self, id: VolumeId, live: Vec<Block>) {
        self.guests.insert(id, Guest { live, ..Guest::blank() });
        self.last_used = Some(id);
        self.wait_for_volume(id, |world| world.state.volumes.get(&id).is_none_or(|it| it.service.is_none()));
    }

    pub(crate) fn serves(&self, id: VolumeId) -> bool {
        let volume = self.state.volumes.get(&id).filter(|_| self.processes.contains_key(&id));
        volume.is_some_and(|volume| volume.service.as_ref().is_some_and(|it| it.serves_at(volume.epoch)))
    }

    /// Marks a host's imports as failed if its daemon no longer knows them, as after a restart.
    pub(crate) fn end_forgotten_imports(&mut self, host: HostId) {
        let Some(known) = self.hosts.get(&host).map(|host| &host.imports) else { return };
        for action in reconcile_transfer_sessions(&self.state, host, known) {
            if let HostAction::Report(command) = action {
                let _ = self.apply(&host.to_string(), command);
            }
        }
    }

    /// Continues a full clone as the host's daemon would: one write for each block with data, then a flush.
    pub(crate) fn continue_full_clone(&mut self, id: VolumeId, host: HostId) {
        let transfer_session =
            self.state.volumes.get(&id).and_then(|volume| volume.service.as_ref()?.transfer_session);
        let Some(transfer_session) = transfer_session.filter(|transfer_session| {
            matches!(transfer_session.purpose, TransferPurpose::Copy { .. }) && self.serves(id)
        }) else {
            return;
        };
        let source = self.stash.sources.get(&id).cloned().unwrap_or_default();
        let writes = (0..).zip(source).filter(|(_, content)| *content != 0);
        let commands = writes
            .map(|(block, content)| write_command(id, block..block + 1, content))
            .chain([Command::Flush]);
        let mut commands = commands.skip(self.processes.get(&id).map_or(0, |process| process.copied.0));
        let end = loop {
            let number = CommandId(self.fresh());
            let Some(process) = self.processes.get_mut(&id) else { return };
            match process.copied.1.map(|sent| process.replies.remove(&sent)) {
                Some(None) => return,
                None | Some(Some(Reply::Done(Ok(())))) => {}
                Some(Some(reply)) => break TransferEnd::Failed { problem: format!("{reply:?}") },
            }
            let Some(command) = commands.next() else { break TransferEnd::Done };
            process.copied = (process.copied.0 + 1, Some(number));
            self.queue.push_back((id, Input::Command { id: number, command }));
            self.run();
        };
        let _ = self.apply(
            &host.to_string(),
            VolumeCommand::EndTransferSession { volume: id, key: transfer_session.key, end }.into(),
        );
    }
}
