//! Feature levels, which make rolling upgrades safe: they gate everything that an older daemon couldn't read or would
//! apply differently.
//!
//! ```text
//!  daemons at 4,4,4 ─▶ upgraded one by one: 5,4,4 ─▶ 5,5,4 ─▶ 5,5,5 ──one entry──▶ the pool is at 5
//! ```
//! A pool operates at one level, which all its daemons support. New versions run alongside old ones at the old level;
//! the leader raises the level with one entry as soon as every member has reported support for the new one. The level
//! never decreases.
//!
//! A feature is asked for before an entry is proposed, so that none comes into the log that a member can't read, and in `apply`,
//! where it is committed, so that no host acts on it below its level. How states are written at a level: [`form`](crate::form).
//! [`Command::feature`] names the commands that came after the oldest level.

use crate::{
    GovernRejection, PoolState, Rejection,
    command::{
        AlertCommand, BackupCommand, ClusterCommand, Command, Govern, GroupCommand, HostCommand,
        MigrationCommand, NetworkCommand, TemplateCommand, UserCommand, VmCommand,
    },
    spec::{PciBus, VmSpec, vm::level_of},
    state::{GroupRule, MigrationCause},
};

pub use types::Feature;

/// The newest feature level that this version supports. It can still gain features until this version is released.
pub const NEWEST: u32 = 7;

/// The oldest feature level that this version supports.
pub const OLDEST: u32 = 4;

/// Maximum number of feature levels by which a joining host of a later version may be ahead of the pool. Versions 0.1
/// to 0.3 enforce this number, so it can't change.
pub const SKEW_MAX: u32 = 2;

/// Returns the upgrade instructions for a pool whose feature level is too old for this version.
#[must_use]
pub fn upgrade_instructions(oldest: u32) -> String {
    format!(
        "install version 0.1, remove `feature_level_max` from poold.toml on every host, restart them, \
         and upgrade when `poolctl upgrade status` shows level {oldest}"
    )
}

impl PoolState {
    /// Returns whether the pool's feature level enables `feature`.
    #[must_use]
    pub fn has_feature(&self, feature: Feature) -> bool {
        self.settings.feature_level >= feature.level()
    }

    /// Returns the maximum number of disks for a VM with these settings.
    #[must_use]
    pub fn disks_max(&self, spec: &VmSpec) -> usize {
        let has_slots = spec.pci.is_some() && self.has_feature(Feature::CompleteImports);
        if has_slots { crate::limits::VM_DISKS_MAX } else { crate::limits::VM_MMIO_DISKS_MAX }
    }

    pub(crate) fn templates_max(&self) -> usize {
        use crate::limits::{TEMPLATES_MAX, TEMPLATES_WITH_IMAGES_MAX};
        if self.has_feature(Feature::Containers) { TEMPLATES_WITH_IMAGES_MAX } else { TEMPLATES_MAX }
    }

    /// Returns the default settings for a new template. The caller must set vCPUs and memory.
    #[must_use]
    pub fn new_spec(&self) -> VmSpec {
        VmSpec { pci: self.has_feature(Feature::PciBus).then(PciBus::default), ..VmSpec::default() }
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
        // Accept any command while the pool is being created, since it has no feature level yet.
        if !self.settings.is_initialised() {
            return Ok(());
        }
        self.check_feature(command.feature())?;
        let settings = match command {
            Command::Vm(VmCommand::CreateVm(create)) => create.spec.level(),
            Command::Backup(BackupCommand::Restored { vm: Some(vm), .. }) if vm.spec.level() > Some(6) => {
                vm.spec.level()
            }
            Command::Vm(VmCommand::ImportVm { vm, .. }) if vm.spec.level() > Some(6) => vm.spec.level(),
            Command::Vm(VmCommand::ImportVm { vm, .. }) => vm.spec.pc.as_ref().map(|pc| pc.level()),
            Command::Template(
                TemplateCommand::ImportTemplate { template, .. }
                | TemplateCommand::TemplateFromVm { template, .. },
            ) => {
                let of_container = template.spec.container.as_ref().map(|_| Feature::Containers.level());
                template.spec.pc.as_ref().map(|pc| pc.level()).max(of_container)
            }
            Command::Backup(BackupCommand::Restored { vm: Some(vm), .. }) => {
                vm.spec.pc.as_ref().map(|pc| pc.level())
            }
            Command::Vm(VmCommand::SetVm(set)) => {
                set.to.level().max(set.seed.as_ref().map(|_| Feature::GuestSettings.level()))
            }
            Command::Template(TemplateCommand::CreateFromTemplate { vm, .. }) => {
                let has_options = !vm.empty_disks.is_empty() || vm.host.is_some();
                vm.spec.level().max(has_options.then(|| Feature::ProvisioningOptions.level()))
            }
            Command::Group(GroupCommand::CreateGroup(create)) => {
                matches!(create.rule, GroupRule::InOrder { .. }).then(|| Feature::StartOrder.level())
            }
            Command::Network(NetworkCommand::CreateNetwork(create)) => {
                create.uses_newer_fields().then(|| Feature::HostNetworks.level())
            }
            Command::Govern(Govern::SetPool(set)) => [
                set.cpu_profile.and_then(level_of),
                set.nbd_policy.as_ref().map(|_| Feature::NbdPolicy.level()),
                set.unclaimed_keep_ms.map(|_| Feature::ChosenCopies.level()),
                set.balance_interval_ms.map(|_| Feature::AutomaticBalance.level()),
                set.balance_threshold_percent.map(|_| Feature::AutomaticBalance.level()),
                set.resync_bytes_per_s.map(|_| Feature::ReplicaMoves.level()),
                set.disk_balance.map(|_| Feature::ReplicaMoves.level()),
                set.recovery_time_ms.map(|_| Feature::RecoveryTime.level()),
            ]
            .into_iter()
            .fold(None, Option::max),
            Command::User(UserCommand::CreateUser { scope, .. })
            | Command::Govern(Govern::CreateAccessToken { scope, .. })
                if !scope.is_empty() =>
            {
                Some(Feature::Labels.level())
            }
            Command::User(UserCommand::SetUserRole { scope: Some(_), .. }) => Some(Feature::Labels.level()),
            Command::Govern(Govern::CreateAccessToken { restricted: true, .. }) => {
                Some(Feature::TokenOrigins.level())
            }
            Command::Host(HostCommand::SetHostCpu { cpu, .. })
                if cpu.features != cpu.features.without_mitigations() =>
            {
                Some(Feature::ConsistentCpus.level())
            }
            Command::Host(HostCommand::SetHostCpu { cpu, .. }) if !cpu.features.later.is_none() => {
                Some(Feature::LaterCpus.level())
            }
            Command::Migration(MigrationCommand::MigrationDone { record: Some(record), .. }) => {
                record.memory_proved_fully.then(|| Feature::AccurateStatus.level())
            }
            Command::Migration(MigrationCommand::QueueMigration {
                cause: MigrationCause::StorageCutOff,
                ..
            }) => Some(Feature::HostHealth.level()),
            Command::Cluster(ClusterCommand::CreateCluster { cpu_profile, .. }) => level_of(*cpu_profile),
            Command::Alert(AlertCommand::SetAlerts { alerts }) => {
                alerts.values().flatten().filter_map(|alert| alert.kind.level()).max()
            }
            _ => None,
        };
        settings.map_or(Ok(()), |needed| self.check_needed(needed))
    }

    /// Checks that every daemon in the pool supports a feature.
    ///
    /// # Errors
    /// Fails if the pool's feature level is too low.
    pub fn check_feature(&self, feature: Feature) -> Result<(), Rejection> {
        self.check_needed(feature.level())
    }

    fn check_needed(&self, needed: u32) -> Result<(), Rejection> {
        let present = self.settings.feature_level;
        if present >= needed { Ok(()) } else { Err(GovernRejection::LevelTooLow { needed, present }.into()) }
    }
}

const _: () = assert!(OLDEST <= NEWEST);
