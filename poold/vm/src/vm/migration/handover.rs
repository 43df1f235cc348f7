//! The VM process at either end of a [handover](migrate::handover).
//!
//! ```text
//!  Receiving ── release ──▶ Resuming ──▶ AwaitingVolumes ── the source's volumes, or the commit ──▶ Activating
//! ```
//! The target stays in the phase `Incoming` until its volumes are active, although the guest runs.

use super::{
    activation::outlast_outage,
    role::{MigrationRole, OperatorPause, Stage},
    target::resume_guest,
};
use crate::{
    frame::{Run as _, gate::Hold},
    request::{Refusal, Reply},
    vm::{
        Event, Process,
        machine::{attachments, with_gate},
    },
    volumes::DiskError,
};
use proto::{
    Sabotage,
    process::{HandoverPhase, ProcessPhase},
    v1,
};
use std::time::Duration;

/// Time for which an offer waits for the connections to the replicas; the daemon's next offer follows by then.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(100);

impl Process {
    /// Passes the daemon's offer on to the source, if the guest could run here and reach its disks.
    pub(crate) fn offer_handover(&mut self, request: &v1::OfferHandoverRequest) -> Result<(), Refusal> {
        let (wrong_state, migration) = (self.wrong_state("OfferHandover"), request.migration_id);
        let (incoming, vm) = match (&mut self.part, &mut self.vm) {
            (Some(MigrationRole::Incoming(incoming)), Some(vm)) if incoming.migration.0 == migration => {
                (incoming, vm)
            }
            _ => return Err(Refusal::UnknownMigration { migration }),
        };
        let lacks_lease = vm.holds().is_some_and(|holds| holds.contains(&Hold::Lease));
        if incoming.stage != Stage::Receiving || self.frame.phase() != ProcessPhase::Incoming || lacks_lease {
            return Err(wrong_state);
        }
        // That defect is in the switchover by commit.
        if Sabotage::ResumeBeforeCommit.is_on() {
            return Ok(());
        }
        incoming.pause = if request.paused { OperatorPause::Kept } else { OperatorPause::None };
        let updated = vm.volumes.update(attachments(&request.volumes)?);
        let (volumes, handle) = (vm.volumes.clone(), incoming.handle.clone());
        tokio::spawn(async move {
            updated.await;
            if tokio::time::timeout(CONNECT_TIMEOUT, volumes.stand_by()).await == Ok(true) {
                handle.permit_handover().await;
            }
        });
        Ok(())
    }

    pub(crate) fn withdraw_migration(&self, migration: u64, reply: Reply) {
        match &self.part {
            Some(MigrationRole::Outgoing(outgoing)) if outgoing.migration.0 == migration => {
                let handle = outgoing.handle.clone();
                self.answer_after(reply, async move {
                    if let Err(refused) = handle.cancel().await {
                        tracing::info!(%refused, "it is too late to give the migration up");
                    }
                    Ok(())
                });
            }
            Some(MigrationRole::Incoming(incoming)) if incoming.migration.0 == migration => {
                let handle = incoming.handle.clone();
                self.answer_after(reply, async move {
                    handle.withdraw().await;
                    Ok(())
                });
            }
            _ => self.answer(reply, Err(Refusal::UnknownMigration { migration })),
        }
    }

    /// Begins the next step of a handover, if one is due.
    pub(crate) fn advance_handover(&mut self) {
        match (&mut self.part, &self.vm) {
            (Some(MigrationRole::Outgoing(outgoing)), _) => {
                let is_released = outgoing.progress.borrow().handover.is_some();
                if let Some(volumes) = outgoing.volumes.take_if(|_| is_released) {
                    let handle = outgoing.handle.clone();
                    tokio::spawn(async move { handle.volumes_closed(volumes.hand_over().await).await });
                }
            }
            (Some(MigrationRole::Incoming(incoming)), Some(vm))
                if self.frame.phase() == ProcessPhase::Incoming =>
            {
                let Some(handover) = incoming.handover.borrow().clone() else { return };
                if incoming.stage == Stage::Receiving {
                    incoming.stage = Stage::Resuming;
                    vm.volumes.hold_requests();
                    let resume = resume_guest(
                        vm.gate.clone(),
                        incoming.pause,
                        incoming.handle.clone(),
                        Duration::ZERO,
                    );
                    self.spawn(async move { Event::ReleasedGuestResumed(resume.await) });
                } else if incoming.stage == Stage::AwaitingVolumes
                    && handover.phase == HandoverPhase::Continued
                    && let Some(activation) = vm.volumes.continuation(&handover.volumes)
                {
                    incoming.stage = Stage::Activating;
                    self.activate_under_guest(activation);
                }
            }
            _ => {}
        }
    }

    pub(crate) fn released_guest_resumed(&mut self, resumed: Result<(), String>) {
        let (Ok(()), Some(MigrationRole::Incoming(incoming))) = (&resumed, &mut self.part) else {
            return self.activated(resumed);
        };
        incoming.stage = Stage::AwaitingVolumes;
        self.advance_handover();
    }

    /// Activates the volumes of a guest that already runs, and stops the guest if that fails.
    pub(super) fn activate_under_guest(
        &self,
        activation: impl Future<Output = Result<(), DiskError>> + Send + 'static,
    ) {
        let Some(vm) = &self.vm else { return };
        let (gate, fence, volumes) = (vm.gate.clone(), vm.fence.clone(), vm.volumes.clone());
        self.spawn(async move {
            let activated =
                outlast_outage(&fence, &volumes, activation).await.map_err(|error| error.to_string());
            if activated.is_err()
                && let Err(error) = with_gate(&gate, |gate| gate.hold(Hold::Shutdown)).await
            {
                tracing::error!(%error, "can't stop a guest that has lost its disks");
            }
            volumes.admit_requests();
            Event::Activated(activated)
        });
    }
}
