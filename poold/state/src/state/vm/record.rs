//! Virtual machines: their desired state, placement and reported state.
//!
//! ```text
//!            StartVm            VmRunning           StartMigration
//! stopped ────────────▶ starting ───────▶ running ────────────────▶ migrating
//!    ▲ ▲                   ▲                │ ▲ │                       │ MigrationDone, or aborted
//!    │ └─────VmStopped── stopping ◀─StopVm──┘ │ └──PauseVm─▶ paused     ▼
//!    │                                        └──────────────────── running
//!    └── DeleteVm only here; a VM of a lost host is `recovering`; one that the pool gave up on is `failed`.
//! ```
//! A running VM can also be suspended and resumed; see [`stored_memory`](super::stored_memory). These states are never
//! stored: [`PoolState::vm_state`](crate::PoolState::vm_state) derives them from the fields.
//!
//! Settings may change while the VM runs:
//! ```text
//!              SetVm                                   its machine ends
//!  spec: old ─────────▶ spec: new, booted: old ─────────────────────────▶ spec: new
//!                        └ migration retains both  ┘
//! ```

use crate::state::metadata::Metadata;
use crate::{
    form::is_default,
    spec::{HaPolicy, NicSpec, Setting, TakesEffect, VmSpec},
    state::{ContainerRecord, LibtpmsRelease, MemoryStage, StoredMemory, VmImport},
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fmt};
use types::{ByteCount, CpuFeatures, Epoch, HostId, MachineVersion, MigrationId, TaskId, VmId, VolumeId};

/// A VM's record in the pool state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vm {
    /// Log index of the entry that created the VM.
    pub id: VmId,
    /// Name, unique among VMs.
    pub name: String,
    /// The desired settings, which the VM uses from its next boot.
    pub spec: VmSpec,
    /// The power state that the operator requested.
    pub desired: Desired,
    /// Whether a requested stop of the VM is a clean shutdown or a forced power-off.
    pub stop_mode: StopMode,
    /// A pending reboot: the VM is stopped in this mode and restarted on the same host.
    pub reboot: Option<StopMode>,
    /// The only host that may run the VM.
    pub placement: Option<HostId>,
    /// Generation number of the VM's placement on a host; raised by each start, restart, recovery and committed
    /// migration.
    pub epoch: Epoch,
    /// The migration that locks the VM, if any.
    pub intent: Option<Intent>,
    /// Epoch at which the VM's process was last reported running; the VM runs if this equals `epoch`.
    pub running_epoch: Option<Epoch>,
    /// Unix time at which the VM was first reported running after its boot; preserved by migrations.
    pub running_since_ms: u64,
    /// Why the VM was started or placed at its current epoch.
    pub start_cause: StartCause,
    /// The epoch of the VM's process, if it is older than the placement's. This happens when a committed migration is
    /// reverted and the source resumes the VM.
    pub older_process: Option<Epoch>,
    /// Number of consecutive starts after which the VM did not stay up.
    pub failures: u32,
    /// Unix time before which the VM must not be started (back-off).
    pub not_before_ms: u64,
    /// The reason why the VM is not running although it should.
    pub problem: Option<String>,
    /// The task that is starting or stopping the VM.
    pub task: Option<TaskId>,
    /// The host from which a drain migrated the VM. Cleared when the VM returns there or an operator places it
    /// elsewhere.
    pub home: Option<HostId>,
    /// The CPU features exposed to the guest at boot; preserved by migrations.
    pub cpu: CpuFeatures,
    /// The settings that the VM is running with, if they differ from `spec`; see [`running_spec`](Self::running_spec).
    #[serde(default, skip_serializing_if = "is_default")]
    pub booted: Option<Box<VmSpec>>,
    /// The machine version, which defines the devices that the guest saw at boot; preserved by migrations.
    #[serde(default, skip_serializing_if = "is_default")]
    pub machine_version: MachineVersion,
    /// Whether the VM was cloned from another VM's disks, and so needs its own machine ID.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_copy: bool,
    /// Unix time of the VM's creation; 0 if unknown.
    #[serde(default, skip_serializing_if = "is_default")]
    pub created_ms: u64,
    /// Shutdown timeout in seconds for the stop in progress, if an operator extended it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stop_within_s: Option<u32>,
    /// Whether the guest failed to shut down at its last stop and was powered off.
    #[serde(default, skip_serializing_if = "is_default")]
    pub power_was_cut: bool,
    /// Disks that are out of space; the guest is paused until space is freed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub short_of_space: BTreeSet<VolumeId>,
    /// Number of consecutive boots after which the guest rebooted quickly.
    #[serde(default, skip_serializing_if = "is_default")]
    pub reboots: u32,
    /// Whether the guest is known to read its initial settings from the seed disk.
    #[serde(default, skip_serializing_if = "is_default")]
    pub seed_use: SeedUse,
    /// Unix time since which the VM has waited to start or stop because of its group's start order; 0 if it is not
    /// waiting.
    #[serde(default, skip_serializing_if = "is_default")]
    pub turn_since_ms: u64,
    /// Unix time of the guest agent's first response after boot, recorded for VMs in a start order group; 0 if there
    /// was none.
    #[serde(default, skip_serializing_if = "is_default")]
    pub answered_ms: u64,
    /// The VM's saved memory, while the VM is being suspended, is suspended or is resuming.
    #[serde(default, skip_serializing_if = "is_default")]
    pub memory: Option<StoredMemory>,
    /// Log index of the last revert of the VM's disks; 0 if there was none.
    #[serde(default, skip_serializing_if = "is_default")]
    pub went_back: u64,
    /// The memory size at boot, if hot-plug has changed it since.
    #[serde(default, skip_serializing_if = "is_default")]
    pub boot_memory: Option<ByteCount>,
    /// Removed disks that are not hot-unplugged, because the guest may still use them. They leave at its next boot.
    #[serde(default, skip_serializing_if = "is_default")]
    pub disks_until_boot: Vec<VolumeId>,
    /// The reason why the process with this epoch does not enforce the VM's whole network policy.
    #[serde(default, skip_serializing_if = "is_default")]
    pub policy_problem: Option<(Epoch, String)>,
    /// The volume with the UEFI variables and the TPM's state. The VM keeps it while its settings need neither.
    #[serde(default, skip_serializing_if = "is_default")]
    pub firmware_volume: Option<VolumeId>,
    /// The newest libtpms that may have written the TPM's state.
    #[serde(default, skip_serializing_if = "is_default")]
    pub libtpms: Option<LibtpmsRelease>,
    /// The epoch whose boot waits for a viewer of the screen.
    #[serde(default, skip_serializing_if = "is_default")]
    pub viewer_epoch: Option<Epoch>,
    /// The ID in the paths of the VM's repositories, if it is not its own. A restored VM exchanges it with the VM that it replaces.
    #[serde(default, skip_serializing_if = "is_default")]
    pub backed_up_as: Option<VmId>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub metadata: Metadata,
    /// The status and update history of a container.
    #[serde(default, skip_serializing_if = "is_default")]
    pub container: ContainerRecord,
    /// Whether the target of an aborted migration may have run at the next epoch, which a boot must then skip.
    #[serde(default, skip_serializing_if = "is_default")]
    pub next_epoch_is_used: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub import: Option<Box<VmImport>>,
}

/// Whether a guest has read its seed disk, which only cloud-init does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum SeedUse {
    /// The guest has never run with a seed disk.
    #[default]
    Unknown,
    /// The guest has run, but has not read its cloud-init seed disk yet.
    Unread,
    /// The guest has read its seed disk.
    Read,
}

impl SeedUse {
    /// Returns the name shown to operators; empty for `Unknown`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unknown => "",
            Self::Unread => "unread",
            Self::Read => "read",
        }
    }
}

/// The power state that an operator requested for a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Desired {
    /// The VM should have a process with running vCPUs.
    Running,
    /// The VM should be powered off, with no process.
    Stopped,
    /// The VM should have a process with paused vCPUs.
    Paused,
}

/// How a VM is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum StopMode {
    /// Shuts the guest down, then flushes and closes its volumes.
    Clean,
    /// Kills the VM process immediately.
    Force,
}

/// The reason why the current epoch of a VM was started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum StartCause {
    /// An operator started the VM.
    Operator,
    /// The VM's process died or the guest rebooted.
    Restart,
    /// The VM was recovered after its host went down.
    Recovery,
    /// The VM was live-migrated.
    Migration,
    /// The VM went back to the source host of a committed migration, because the target died before running it.
    Reclaim,
}

impl StartCause {
    /// Returns whether the VM arrives already running (after a migration or a return to the source) instead of booting.
    #[must_use]
    pub fn is_live(self) -> bool {
        matches!(self, Self::Migration | Self::Reclaim)
    }
}

/// The lock that a migration holds on a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Intent {
    /// The migration that has locked the VM.
    pub migration: MigrationId,
}

/// State of a VM as operators see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum VmState {
    /// The VM has been assigned to a host, but its process is not running yet.
    Starting,
    /// The VM's process was reported running.
    Running,
    /// The VM is being stopped.
    Stopping,
    /// The VM is stopped and has no process.
    Stopped,
    /// The VM's vCPUs are paused.
    Paused,
    /// The VM's memory is saved in a volume, from which it can resume.
    Suspended,
    /// The VM is being live-migrated to another host.
    Migrating,
    /// The VM's host went down, and the VM is being restarted elsewhere.
    Recovering,
    /// The VM should be running but is not.
    Failed,
    /// The VM awaits the cutover from another platform.
    Importing,
}

impl VmState {
    /// Returns the name of this VM state as shown to operators.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Stopping => "stopping",
            Self::Stopped => "stopped",
            Self::Paused => "paused",
            Self::Suspended => "suspended",
            Self::Migrating => "migrating",
            Self::Recovering => "recovering",
            Self::Failed => "failed",
            Self::Importing => "importing",
        }
    }
}

impl fmt::Display for VmState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl Vm {
    /// Creates a VM that has never been started.
    #[must_use]
    pub fn unused(id: VmId, name: &str, spec: VmSpec) -> Self {
        Self {
            id,
            name: name.to_owned(),
            spec,
            desired: Desired::Stopped,
            stop_mode: StopMode::Clean,
            reboot: None,
            placement: None,
            epoch: Epoch(0),
            intent: None,
            running_epoch: None,
            running_since_ms: 0,
            start_cause: StartCause::Operator,
            older_process: None,
            next_epoch_is_used: false,
            import: None,
            failures: 0,
            not_before_ms: 0,
            problem: None,
            task: None,
            home: None,
            cpu: CpuFeatures::default(),
            booted: None,
            machine_version: MachineVersion::default(),
            is_copy: false,
            created_ms: 0,
            stop_within_s: None,
            power_was_cut: false,
            short_of_space: BTreeSet::new(),
            reboots: 0,
            seed_use: SeedUse::Unknown,
            turn_since_ms: 0,
            answered_ms: 0,
            memory: None,
            went_back: 0,
            boot_memory: None,
            disks_until_boot: Vec::new(),
            policy_problem: None,
            firmware_volume: None,
            libtpms: None,
            viewer_epoch: None,
            backed_up_as: None,
            container: ContainerRecord::default(),
            metadata: Default::default(),
        }
    }

    /// Returns the settings of the VM's running, starting or suspended instance, or the desired settings if there is
    /// none.
    #[must_use]
    pub fn running_spec(&self) -> &VmSpec {
        self.booted.as_deref().unwrap_or(&self.spec)
    }

    /// Returns the configured NICs and those of the running instance. The addresses of both are reserved.
    pub(crate) fn all_nics(&self) -> impl Iterator<Item = &NicSpec> {
        self.spec.nics.iter().chain(self.booted.iter().flat_map(|machine| &machine.nics))
    }

    /// Returns those of `volumes` that are disks of the running VM.
    #[must_use]
    pub(crate) fn disks_among(&self, volumes: &[VolumeId]) -> BTreeSet<VolumeId> {
        self.running_spec().volumes().filter(|volume| volumes.contains(volume)).collect()
    }

    /// Returns the changed settings that take effect only at the next boot.
    pub fn pending(&self) -> impl Iterator<Item = Setting> {
        let changes = self.running_spec().changes(&self.spec).into_iter();
        changes.filter(|(_, when)| *when != TakesEffect::Now).map(|(setting, _)| setting)
    }

    /// Returns the effective HA policy. It is `Restart` only if the VM is configured so and also booted so, since only
    /// then is the running instance fenced by a lease.
    #[must_use]
    pub fn ha(&self) -> HaPolicy {
        match (self.spec.ha, self.running_spec().ha) {
            (HaPolicy::Restart, HaPolicy::Restart) => HaPolicy::Restart,
            (HaPolicy::None, _) | (_, HaPolicy::None) => HaPolicy::None,
        }
    }

    /// Returns whether the VM keeps running when its host loses its lease, because it was started without HA.
    #[must_use]
    pub fn is_lease_exempt(&self) -> bool {
        self.running_spec().ha == HaPolicy::None
    }

    /// Returns the guest's current shutdown timeout in seconds.
    #[must_use]
    pub fn stop_timeout_s(&self) -> u32 {
        self.spec.stop_timeout_s().max(self.stop_within_s.unwrap_or(0))
    }

    /// Returns the volumes reserved for the VM: its current and next disks, and its firmware and memory volumes.
    #[must_use]
    pub fn attached(&self) -> BTreeSet<VolumeId> {
        self.open_volumes().chain(self.spec.volumes()).chain(self.firmware_volume).collect()
    }

    /// Returns the volumes that the VM's process has open: its disks in order, then its firmware and memory volumes.
    pub fn open_volumes(&self) -> impl Iterator<Item = VolumeId> {
        self.running_spec().volumes().chain(self.memory_volume())
    }

    /// Returns the volume that holds the VM's saved memory, if any.
    #[must_use]
    pub fn memory_volume(&self) -> Option<VolumeId> {
        self.memory.as_ref().map(|memory| memory.volume)
    }

    /// Returns whether the VM has no host and has saved memory to resume from.
    #[must_use]
    pub fn is_suspended(&self) -> bool {
        self.placement.is_none() && self.memory.as_ref().is_some_and(|it| it.stage == MemoryStage::Kept)
    }

    /// Returns whether the VM's memory is being saved, is saved or is being loaded, so that its devices must not
    /// change.
    #[must_use]
    pub fn is_stored(&self) -> bool {
        self.memory.as_ref().is_some_and(|memory| memory.stage != MemoryStage::Used)
    }

    /// Returns whether the VM's process is saving its memory to a volume, or has just done so for a snapshot.
    #[must_use]
    pub fn is_saved(&self) -> bool {
        let is_saved = |it: &StoredMemory| matches!(it.stage, MemoryStage::Saving | MemoryStage::Standing);
        self.memory.as_ref().is_some_and(is_saved)
    }

    /// Returns the saved memory that the VM's next or current process must load.
    #[must_use]
    pub fn memory_to_load(&self) -> Option<&StoredMemory> {
        let is_kept = |it: &&StoredMemory| matches!(it.stage, MemoryStage::Kept | MemoryStage::Loading);
        self.memory.as_ref().filter(is_kept)
    }

    /// Sets the VM's desired settings. A running or suspended VM keeps using the settings that it started with.
    pub(crate) fn set_desired_spec(&mut self, spec: VmSpec) {
        // Apply the settings that only the control plane uses to the running VM too, since they need no reboot.
        let machine = self.running_spec().clone().with_immediate(&spec);
        let has_machine = self.placement.is_some() || self.is_suspended();
        self.booted = (has_machine && machine != spec).then(|| Box::new(machine));
        self.spec = spec;
    }

    /// Returns the epoch under which the process for the current placement was started.
    #[must_use]
    pub fn process_epoch(&self) -> Epoch {
        self.older_process.unwrap_or(self.epoch)
    }

    /// Returns whether the VM's process was reported running at the current epoch.
    #[must_use]
    pub fn is_reported_running(&self) -> bool {
        self.placement.is_some() && self.running_epoch == Some(self.epoch)
    }

    /// Returns whether a restored VM, which has a higher ID, has taken this one's place.
    #[must_use]
    pub fn is_replaced(&self) -> bool {
        self.backed_up_as > Some(self.id)
    }
}
