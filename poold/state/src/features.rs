//! Feature levels, which make rolling upgrades safe: they gate everything that an older daemon couldn't read or would
//! apply differently.
//!
//! ```text
//!  daemons at 7,7,7 ─▶ upgraded one by one: 8,7,7 ─▶ 8,8,7 ─▶ 8,8,8 ──one entry──▶ the pool is at 8
//! ```
//! A pool operates at one level, which all its daemons support. New versions run alongside old ones at the old level;
//! the leader raises the level with one entry as soon as every member has reported support for the new one. The level
//! never decreases. A pool that was stored below [`OLDEST`] is only [replayed](crate::replay).
//!
//! A feature is asked for before an entry is proposed, so that none comes into the log that a member can't read, and in `apply`,
//! where it is committed, so that no host acts on it below its level. How states are written at a level: [`form`](crate::form).

use crate::{
    GovernRejection, PoolState, Rejection,
    command::{
        BackupCommand, Command, FirewallCommand, MigrationCommand, NetworkCommand, RestoredVm, UserCommand,
        VmCommand,
    },
    limits::{TEMPLATES_MAX, TEMPLATES_WITH_IMAGES_MAX, VM_DISKS_MAX, VM_MMIO_DISKS_MAX},
    replay::OldRule,
    spec::{PciBus, VmSpec},
};

pub use types::feature::{Feature, NEWEST, OLDEST};

impl PoolState {
    /// Returns whether the pool's feature level enables `feature`.
    #[must_use]
    pub fn has_feature(&self, feature: Feature) -> bool {
        self.settings.feature_level >= feature.level()
    }

    /// Returns the maximum number of disks for a VM with these settings.
    #[must_use]
    pub fn disks_max(&self, spec: &VmSpec) -> usize {
        if spec.pci.is_none() || self.replays(OldRule::FewDisks) { VM_MMIO_DISKS_MAX } else { VM_DISKS_MAX }
    }

    pub(crate) fn templates_max(&self) -> usize {
        if self.replays(OldRule::PlainTemplates) { TEMPLATES_MAX } else { TEMPLATES_WITH_IMAGES_MAX }
    }

    /// Returns the default settings for a new template. The caller must set vCPUs and memory.
    #[must_use]
    pub fn new_spec(&self) -> VmSpec {
        VmSpec { pci: Some(PciBus::default()), ..VmSpec::default() }
    }

    /// Returns the default settings for a new VM without a template. Pools that predate the PCI bus default to
    /// virtio-mmio, because their existing disks, initrds and scripts may load only those drivers, and such guests
    /// would find no disk on PCI.
    #[must_use]
    pub fn new_vm_spec(&self) -> VmSpec {
        if self.settings.predates_pci { VmSpec::default() } else { self.new_spec() }
    }

    /// Checks that every daemon in the pool supports a command. Called before the command is proposed, because a daemon
    /// that can't read an entry can no longer follow the log, and again in `apply`.
    ///
    /// # Errors
    /// Fails if the pool's feature level is too low.
    pub fn check_level(&self, command: &Command) -> Result<(), Rejection> {
        command.feature().map_or(Ok(()), |feature| self.check_feature(feature))
    }

    /// Checks that the pool's feature level enables `feature`.
    ///
    /// # Errors
    /// Fails if the level is too low.
    pub fn check_feature(&self, feature: Feature) -> Result<(), Rejection> {
        if self.has_feature(feature) {
            return Ok(());
        }
        let (needed, present) = (feature.level(), self.settings.feature_level);
        Err(GovernRejection::LevelTooLow { needed, present }.into())
    }

    /// Returns a command in the form that all hosts of the pool can read.
    #[must_use]
    pub fn readable_form(&self, command: Command) -> Command {
        if self.has_feature(Feature::CombinedVmOptions) {
            command
        } else {
            command.at_level_7().unwrap_or(command)
        }
    }
}

impl RestoredVm {
    /// Returns whether the VM has anything that the previous release would not understand.
    #[must_use]
    pub fn needs_level_8(&self) -> bool {
        let has_selected_sets = self.rule_sets.iter().any(|set| !self.spec.firewall.contains(&set.name));
        let keeps_passwords = self.spec.seed.as_ref().is_some_and(|seed| seed.keeps_passwords);
        has_selected_sets || keeps_passwords || self.is_foreign || !self.peer_sets.is_empty()
    }
}

impl Command {
    /// Returns the feature that this command needs, if a pool at the oldest running level doesn't accept it. A test
    /// checks that every command that the previous release doesn't know has one.
    #[must_use]
    pub fn feature(&self) -> Option<Feature> {
        match self {
            Self::Vm(VmCommand::SetVm(set)) if set.disks_until_boot.is_some() => {
                Some(Feature::DeferredUnplug)
            }
            Self::Network(NetworkCommand::Firewall(command))
                if matches!(**command, FirewallCommand::PolicyProblem { .. }) =>
            {
                Some(Feature::ProtectionReports)
            }
            // The backup may be from a newer pool. The API checks the mounts of all other commands.
            Self::Backup(BackupCommand::Restored { vm: Some(vm), .. })
                if vm.spec.mounts().any(|mount| !mount.folder_digest.is_empty()) =>
            {
                Some(Feature::FolderVolumes)
            }
            Self::Backup(BackupCommand::Restored { vm: Some(vm), .. }) if vm.needs_level_8() => {
                Some(Feature::FaithfulCopies)
            }
            Self::Network(NetworkCommand::CreatePrivate { change, .. }) if !change.owner.is_empty() => {
                Some(Feature::FaithfulCopies)
            }
            Self::Migration(MigrationCommand::MigrationSourceEnded { .. }) => Some(Feature::SilentHosts),
            Self::Host(crate::command::HostCommand::SetStuckProcesses { .. }) => {
                Some(Feature::StuckProcesses)
            }
            Self::User(UserCommand::RotateUser { keeps_access: true, .. }) => Some(Feature::RevokingRotation),
            _ => self.at_level_7().map(|_| Feature::CombinedVmOptions),
        }
    }
}
