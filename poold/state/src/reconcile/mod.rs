//! The reconciler: decides what one host must do for its workloads (VMs and volumes) by comparing the applied state
//! with its observed processes. It is level-triggered: equal inputs give equal actions, and an action is not requested
//! again once its effect is observed.
//!
//! ```text
//!  placed here, no process ─▶ Start                process of another placement or epoch ─▶ Destroy
//!  process runs ─▶ Report(VmRunning | VolumeServing)
//!  process ended ─▶ Report(RestartVm | VmStopped | VmFailed | VolumeServiceEnded)
//!  wanted ≠ seen ─▶ Stop, Pause, Resume, UpdateVolumes, SetDevices
//!
//!  migration        source                              target
//!  Intent           Report(MigrationSourceReady)        PrepareIncoming (once the source's certificate is known)
//!  Prepared         StartOutgoing, then Report(Copying)
//!  Copying, Paused  ProposeCommit when it has paused
//!  Committed        ReportCommitted; kept until the end ActivateIncoming, then Report(VmRunning)
//!                   Report(MigrationDone) with record
//!  Aborted          ResumeAfterAbort                    Destroy
//!  Committed, and the target's process died before it ran: Report(MigrationReclaim), then at the source TakeBack
//! ```
//! - `action`, `observed`: the reconciler's outputs and inputs.
//! - `placed`: logic common to VMs and volumes on this host. `migrations`: live migration of VMs. `reports`: the
//!   commands that report each kind of workload.
//! - `handover`: the steps in which an armed migration differs.
//! - `hotplug`: hot-plug of disks, NICs and memory. `suspend`: saving guest memory to a volume and restoring it.
//! - `volumes`: snapshots, scrubs and transfers, which a volume's owner carries out.
//!
//! Invariant: each epoch is started only once. The caller also reports process directories without a process, and a
//! dead process is restarted by an entry that raises the epoch, never by respawning it.

mod action;
mod handover;
mod hotplug;
mod local;
mod migrations;
mod observed;
mod placed;
mod reports;
mod suspend;
mod volumes;

#[cfg(test)]
mod tests;

pub use action::{DestroyReason, HostAction};
pub use observed::{
    DevicesDigest, ObservedHandover, ObservedMemory, ObservedMigration, ObservedProcess, ObservedScrub,
    ObservedScrubState, VolumesDigest,
};
pub use reports::{StartFailure, start_failed};
pub use volumes::{reconcile_scrubs, reconcile_transfer_sessions, reconcile_vm_snapshots, reconcile_work};

use crate::state::PoolState;
use local::HostReconciler;
use types::HostId;

/// Returns the actions that this host must perform on its processes. `now_ms` is Unix time, used only for back-off.
#[must_use]
pub fn reconcile(
    state: &PoolState,
    me: HostId,
    now_ms: u64,
    observed: &[ObservedProcess],
) -> Vec<HostAction> {
    let host = HostReconciler { state, me, now_ms, observed };
    let outdated = observed.iter().filter(|process| state.served_by(me, process.key).is_none());
    let mut actions: Vec<HostAction> = outdated.filter_map(|process| host.outdated(process)).collect();
    // Queued migrations need no action from any host.
    for migration in state.running_migrations().filter(|migration| migration.is_under_way()) {
        if migration.target == me && !migration.is_committed() {
            actions.extend(host.incoming(migration));
        } else if migration.source == me && migration.is_committed() {
            actions.extend(host.sent(migration));
        }
    }
    for workload in state.workloads_on(me) {
        host.placed(&workload, &mut actions);
    }
    actions.extend(observed.iter().filter_map(|process| host.end_if_stuck(process)));
    actions
}
