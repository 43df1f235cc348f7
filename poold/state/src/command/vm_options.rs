//! The options of starting, stopping and snapshotting a VM. Up to level 7, each option is a command of its own.

use super::{Command, VmCommand};
use crate::state::StopMode;
use std::borrow::Cow;
use types::{HostId, VmId};

impl VmCommand {
    /// Returns a start without options.
    #[must_use]
    pub fn start(vm: VmId, host: Option<HostId>) -> Self {
        Self::StartVm { vm, host, in_order: false, for_viewer: false }
    }

    /// Returns a stop without options.
    #[must_use]
    pub fn stop(vm: VmId, mode: StopMode) -> Self {
        Self::StopVm { vm, mode, within_s: None, in_order: false }
    }

    /// Returns a snapshot of the disks, without a description.
    #[must_use]
    pub fn snapshot(vm: VmId, name: String, freeze: bool) -> Self {
        Self::SnapshotVm { vm, name, freeze, memory: false, description: String::new() }
    }

    /// Returns the command with its option in a field.
    pub(crate) fn combined(&self) -> Cow<'_, Self> {
        let mode = StopMode::Clean;
        Cow::Owned(match *self {
            Self::StartVmForViewer { vm, host } => {
                Self::StartVm { vm, host, in_order: false, for_viewer: true }
            }
            Self::StartVmInOrder { vm } => {
                Self::StartVm { vm, host: None, in_order: true, for_viewer: false }
            }
            Self::StopVmWithin { vm, seconds } => {
                Self::StopVm { vm, mode, within_s: Some(seconds), in_order: false }
            }
            Self::StopVmInOrder { vm } => Self::StopVm { vm, mode, within_s: None, in_order: true },
            Self::SnapshotVmWithMemory { vm, ref name } => Self::SnapshotVm {
                vm,
                name: name.clone(),
                freeze: false,
                memory: true,
                description: String::new(),
            },
            Self::SnapshotVmWithDescription { vm, ref name, freeze, memory, ref description } => {
                Self::SnapshotVm { vm, name: name.clone(), freeze, memory, description: description.clone() }
            }
            _ => return Cow::Borrowed(self),
        })
    }
}

impl Command {
    /// Returns the command that release 0.4 proposes for the same request, if that is another one.
    pub(crate) fn at_level_7(&self) -> Option<Self> {
        let Self::Vm(command) = self else { return None };
        Some(Self::Vm(match *command {
            VmCommand::StartVm { vm, host, for_viewer: true, .. } => VmCommand::StartVmForViewer { vm, host },
            VmCommand::StartVm { vm, in_order: true, .. } => VmCommand::StartVmInOrder { vm },
            VmCommand::StopVm { vm, within_s: Some(seconds), .. } => VmCommand::StopVmWithin { vm, seconds },
            VmCommand::StopVm { vm, in_order: true, .. } => VmCommand::StopVmInOrder { vm },
            VmCommand::SnapshotVm { vm, ref name, freeze, memory, ref description }
                if !description.is_empty() =>
            {
                VmCommand::SnapshotVmWithDescription {
                    vm,
                    name: name.clone(),
                    freeze,
                    memory,
                    description: description.clone(),
                }
            }
            VmCommand::SnapshotVm { vm, ref name, memory: true, .. } => {
                VmCommand::SnapshotVmWithMemory { vm, name: name.clone() }
            }
            _ => return None,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Entry,
        features::NEWEST,
        fixture::Pool,
        state::{FIRST_HOST, HaPolicy},
    };

    fn with_options(running: VmId, stopped: VmId) -> [VmCommand; 6] {
        let snapshot = |memory, description: &str| VmCommand::SnapshotVm {
            vm: running,
            name: "monday".into(),
            freeze: false,
            memory,
            description: description.into(),
        };
        [
            VmCommand::StartVm { vm: stopped, host: None, in_order: true, for_viewer: false },
            VmCommand::StartVm { vm: stopped, host: Some(FIRST_HOST), in_order: false, for_viewer: true },
            VmCommand::StopVm { vm: running, mode: StopMode::Clean, within_s: Some(300), in_order: false },
            VmCommand::StopVm { vm: running, mode: StopMode::Clean, within_s: None, in_order: true },
            snapshot(true, ""),
            snapshot(false, "before the update"),
        ]
    }

    #[test]
    fn an_option_is_its_own_command_at_level_7_and_a_retry_after_the_upgrade_repeats_it() {
        for position in 0..6 {
            let mut pool = Pool::at_level(3, 7);
            let running = pool.running_vm("web", FIRST_HOST, HaPolicy::Restart);
            let combined = with_options(running, pool.stopped_vm("db", HaPolicy::Restart))[position].clone();
            assert_eq!(pool.reject(combined.clone().into()), "LEVEL_TOO_LOW");
            let old = pool.state.readable_form(combined.clone().into());
            assert!(matches!(&old, Command::Vm(old) if *old != combined && *old.combined() == combined));
            let entry = Entry { request_id: Some("r-1".into()), ..pool.entry(old) };
            let outcome = pool.apply_entry(&entry).unwrap();
            pool.state.settings.feature_level = NEWEST;
            let command = pool.state.readable_form(combined.clone().into());
            assert_eq!(command, combined.into());
            assert_eq!(pool.apply_entry(&Entry { command, ..entry }), Ok(outcome));
        }
    }
}
