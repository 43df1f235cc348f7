//! Takes a VM back on the source of a committed migration whose target died before the VM ran there.
//!
//! ```text
//!  the pool has placed the machine here at epoch + 2 ─▶ volumes: was epoch + 1 ever active? ── no ─▶ resume: Live
//!                                                                                      └── perhaps ─▶ Failed
//! ```
//! Invariant: the VM resumes only after every volume has been taken back at its new epoch. From then on no replica
//! admits the target, so the target's copy of the VM can never run.

use super::activation::outlast_outage;
use super::role::{MigrationRole, Outgoing, failed};
use crate::frame::Run as _;
use crate::request::{Refusal, Reply, check};
use crate::vm::machine::attachments;
use crate::vm::{Event, Process};
use proto::{Epoch, ProcessPhase, v1};

impl Process {
    pub(crate) fn take_back(&mut self, request: &v1::TakeBackRequest, reply: Reply) {
        if let Some(MigrationRole::Outgoing(Outgoing { taking_back: Some(waiting), .. })) = &mut self.part {
            return waiting.push(reply);
        }
        match self.begin_taking_back(request) {
            Ok(None) => self.answer(reply, Ok(())),
            Ok(Some(resume)) => {
                tracing::info!(
                    migration = request.migration_id,
                    epoch = request.epoch,
                    "the pool returned the VM to this host"
                );
                if let Some(MigrationRole::Outgoing(outgoing)) = &mut self.part {
                    outgoing.taking_back = Some(vec![reply]);
                }
                let epoch = Epoch(request.epoch);
                self.spawn(async move { Event::TakenBack(resume.await.map(|()| epoch)) });
            }
            Err(refusal) => self.answer(reply, Err(refusal)),
        }
    }

    /// Validates a `TakeBack` request and returns the future that resumes the VM, or `None` if the source has already
    /// taken the VM back.
    fn begin_taking_back(
        &mut self,
        request: &v1::TakeBackRequest,
    ) -> Result<Option<impl Future<Output = Result<(), Refusal>> + use<>>, Refusal> {
        let migration = request.migration_id;
        let unknown = Refusal::UnknownMigration { migration };
        let Some(MigrationRole::Outgoing(outgoing)) = &self.part else { return Err(unknown) };
        if outgoing.migration.0 != migration {
            return Err(unknown);
        }
        let last = outgoing.last_sequences(&outgoing.progress.borrow().phase).to_vec();
        let handle = outgoing.handle.clone();
        let wrong_state = self.wrong_state("TakeBack");
        let Some(vm) = self.vm.as_mut().filter(|_| self.frame.phase() == ProcessPhase::Live) else {
            return Err(wrong_state);
        };
        if vm.epoch == Epoch(request.epoch) {
            return Ok(None);
        }
        check(request.epoch > vm.epoch.0, "epoch", || format!("{} is before {}", request.epoch, vm.epoch))?;
        let attachments = attachments(&request.volumes)?;
        vm.forget_freed(&attachments);
        vm.volumes = vm.volumes.with_attachments(attachments)?;
        let (fence, volumes) = (vm.fence.clone(), vm.volumes.clone());
        Ok(Some(async move {
            let activated = outlast_outage(&fence, &volumes, volumes.take_back(&last)).await;
            activated.map_err(|error| failed("TakeBack", &error))?;
            handle.reclaimed().await.map_err(|error| failed("TakeBack", &error))
        }))
    }

    pub(crate) fn taken_back(&mut self, taken: Result<Epoch, Refusal>) {
        let Some(MigrationRole::Outgoing(outgoing)) = &mut self.part else { return };
        let waiting = outgoing.taking_back.take().unwrap_or_default();
        let done = match taken {
            Ok(epoch) => {
                tracing::info!(%epoch, "the VM is running on this host again");
                if let Some(vm) = &mut self.vm {
                    vm.epoch = epoch;
                }
                Ok(())
            }
            Err(refusal) => {
                tracing::error!(%refusal, "the VM was returned to this host but can't resume; it has to be booted again");
                // Mark the process as failed; this has no effect if it was stopped in the meantime.
                self.frame.fail(refusal.to_string());
                Err(refusal)
            }
        };
        self.answer_all(waiting, &done);
    }
}
