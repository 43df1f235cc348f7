//! The VM process as the target of a live migration.
//!
//! ```text
//!  Receiving ── outcome committed, everything is here ──▶ Activating ── volumes taken over, gate open ──▶ Resumed
//!      │ outcome aborted                                       │ a volume can't be taken over
//!      ▼                                                       ▼
//!   the process ends                                         Failed
//! ```
//! Invariant: no volume is accessed and no vCPU runs before the committed outcome or a [handover](super::handover).

use super::activation::outlast_outage;
use super::role::{Incoming, MigrationRole, OperatorPause, Stage, failed};
use crate::engine::{Engine, arrival};
use crate::frame::Run as _;
use crate::frame::fence::SharedGate;
use crate::frame::gate::{Hold, RunGate};
use crate::frame::stop::QUIESCE_TIMEOUT;
use crate::request::{Answer, Refusal, Reply, check};
use crate::vm::machine::{attachments, with_gate};
use crate::vm::{Event, Process};
use crate::volumes::LastSequences;
use crate::volumes::attachment::fingerprint;
use migrate::{Outcome, Rehash, ResumedParts, TargetConfig, TargetHandle, TargetPhase};
use proto::process::HandoverPhase;
use proto::{Epoch, MigrationId, ProcessPhase, Sabotage, Sequence, VolumeId, v1};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// An incoming migration that is being prepared.
pub(crate) struct Preparing {
    migration: MigrationId,
    /// Callers waiting for the incoming migration to be prepared.
    waiting: Vec<Answer<v1::PrepareIncomingResponse>>,
}

/// A VM that has been built and is listening for its incoming migration.
pub struct PreparedTarget {
    engine: Arc<dyn Engine>,
    handle: TargetHandle,
}

impl Process {
    pub(crate) fn prepare_incoming(
        &mut self,
        request: &v1::PrepareIncomingRequest,
        answer: Answer<v1::PrepareIncomingResponse>,
    ) {
        let migration = MigrationId(request.migration_id);
        // Handle a repeated request, which the daemon sends if it missed the reply. For the same reason, a reply that
        // fails to send can be ignored.
        match (&mut self.preparing, &self.part) {
            (Some(preparing), _) if preparing.migration == migration => {
                return preparing.waiting.push(answer);
            }
            (_, Some(MigrationRole::Incoming(incoming))) if incoming.migration == migration => {
                return drop(answer.send(Ok(endpoint(&incoming.handle))));
            }
            _ => {}
        }
        match self.begin_preparing(request) {
            Ok(prepare) => {
                self.preparing = Some(Preparing { migration, waiting: vec![answer] });
                self.spawn(async move {
                    let prepared = tokio::task::spawn_blocking(prepare).await;
                    Event::Prepared(prepared.unwrap_or_else(|error| Err(failed("PrepareIncoming", &error))))
                });
            }
            Err(refusal) => drop(answer.send(Err(refusal))),
        }
    }

    /// Returns the blocking preparation job, which reads the retained memory image, builds the VM and binds the socket.
    fn begin_preparing(
        &mut self,
        request: &v1::PrepareIncomingRequest,
    ) -> Result<impl FnOnce() -> Result<PreparedTarget, Refusal> + Send + use<>, Refusal> {
        if self.frame.phase() != ProcessPhase::Configured || self.preparing.is_some() {
            return Err(self.wrong_state("PrepareIncoming"));
        }
        check(request.migration_id != 0, "migration_id", || "is missing".to_owned())?;
        let source = fingerprint("source_certificate_sha256", &request.source_certificate_sha256)?;
        let engine_config = self.engine_config("PrepareIncoming")?;
        let vm = self.vm("PrepareIncoming")?;
        let (page_count, in_file) = engine_config.migrated_pages();
        let config = TargetConfig {
            migration: MigrationId(request.migration_id),
            vm: vm.spec.vm,
            listen_ip: vm.spec.migration_ip,
            paths: super::paths::parse(&request.paths)?,
            listen_ports: vm.spec.migration_ports.clone(),
            source_fingerprint: source,
            rehash: Rehash::Incremental,
            kept: None,
        };
        let (identity, gate) = (vm.identity.clone(), vm.gate.clone());
        let kept = self.kept.take();
        Ok(move || {
            let (memory, kept) = kept.and_then(|kept| kept.open(page_count, in_file)).unzip();
            let listening =
                arrival::listen(engine_config, memory, gate, identity, TargetConfig { kept, ..config });
            let (engine, handle) = listening.map_err(|error| failed("PrepareIncoming", &error))?;
            Ok(PreparedTarget { engine, handle })
        })
    }

    pub(crate) fn prepared(&mut self, prepared: Result<PreparedTarget, Refusal>) {
        let Some(Preparing { migration, waiting }) = self.preparing.take() else { return };
        let answer = prepared.and_then(|prepared| self.wait_for(migration, prepared));
        self.publish();
        // Answer every waiting request. Ignore send errors: a daemon that has disconnected repeats its request.
        waiting.into_iter().for_each(|waiting| drop(waiting.send(answer.clone())));
    }

    fn wait_for(
        &mut self,
        migration: MigrationId,
        PreparedTarget { engine, handle }: PreparedTarget,
    ) -> Result<v1::PrepareIncomingResponse, Refusal> {
        // Refuse the incoming migration if this process was told to stop while it prepared to receive the VM.
        if self.frame.phase() != ProcessPhase::Configured {
            return Err(self.wrong_state("PrepareIncoming"));
        }
        tracing::info!(%migration, address = %handle.address(), "the target process waits for a migration");
        let phase = handle.phase();
        self.forward(phase.clone(), || Event::MigrationProgressed);
        if let Some(vm) = &mut self.vm {
            if Sabotage::ResumeBeforeCommit.is_on() {
                tokio::spawn(resume_early(phase.clone(), vm.gate.clone()));
            }
            vm.set_engine(engine, &self.console);
        }
        let answer = endpoint(&handle);
        let handover = handle.handover();
        self.forward(handover.clone(), || Event::MigrationProgressed);
        let incoming = Incoming {
            migration,
            handover,
            pause: OperatorPause::None,
            handle,
            phase,
            stage: Stage::Receiving,
            waiting: Vec::new(),
        };
        self.part = Some(MigrationRole::Incoming(incoming));
        self.frame.enter(ProcessPhase::Incoming);
        Ok(answer)
    }

    /// Handles the pool's decision on a migration, on the source or on the target.
    pub(crate) fn outcome(&mut self, request: v1::MigrationOutcomeRequest, reply: Reply) {
        let migration = request.migration_id;
        let outcome = if request.committed { Outcome::Committed } else { Outcome::Aborted };
        tracing::info!(migration, ?outcome, "received the migration outcome");
        match (&mut self.part, outcome) {
            (Some(MigrationRole::Incoming(incoming)), outcome) if incoming.migration.0 == migration => {
                match outcome {
                    Outcome::Committed => self.arrive(request, reply),
                    Outcome::Aborted => self.discard_incoming(reply),
                }
            }
            _ => self.outcome_of_outgoing(migration, outcome, reply),
        }
    }

    fn discard_incoming(&self, reply: Reply) {
        let Some(MigrationRole::Incoming(incoming)) = &self.part else { return };
        if incoming.stage != Stage::Receiving {
            return self.answer(reply, Err(self.wrong_state("MigrationOutcome(aborted)")));
        }
        let handle = incoming.handle.clone();
        self.spawn(async move {
            if tokio::time::timeout(QUIESCE_TIMEOUT, handle.discard()).await.is_err() {
                tracing::warn!("discarding the migration timed out; the process exits anyway");
            }
            Event::IncomingDiscarded(reply)
        });
    }

    fn arrive(&mut self, request: v1::MigrationOutcomeRequest, reply: Reply) {
        let Some(MigrationRole::Incoming(incoming)) = &mut self.part else { return };
        match &incoming.stage {
            Stage::Receiving | Stage::AwaitingVolumes => {}
            Stage::Resuming => {
                return self.answer(reply, Err(self.wrong_state("MigrationOutcome(committed)")));
            }
            Stage::Activating => return incoming.waiting.push(reply),
            Stage::Resumed => return self.answer(reply, Ok(())),
            Stage::Failed { error } => {
                let refusal = failed("MigrationOutcome", error);
                return self.answer(reply, Err(refusal));
            }
        }
        match self.begin_arrival(&request) {
            Ok(()) => {
                if let Some(MigrationRole::Incoming(incoming)) = &mut self.part {
                    incoming.stage = Stage::Activating;
                    incoming.waiting.push(reply);
                }
            }
            Err(refusal) => self.answer(reply, Err(refusal)),
        }
    }

    fn begin_arrival(&mut self, request: &v1::MigrationOutcomeRequest) -> Result<(), Refusal> {
        let not_ready = self.wrong_state("MigrationOutcome(committed)");
        // If the hypervisor has died, leave the volumes untouched, so that the source can take the VM back.
        if self.frame.phase() != ProcessPhase::Incoming {
            return Err(not_ready);
        }
        let (Some(MigrationRole::Incoming(incoming)), Some(vm)) = (&self.part, &mut self.vm) else {
            return Err(not_ready);
        };
        let is_running = incoming.stage == Stage::AwaitingVolumes;
        let at_pause = match incoming.phase.borrow().clone() {
            TargetPhase::Ready { last_sequences, .. } => last_sequences,
            _ if is_running => Vec::new(),
            _ => return Err(not_ready),
        };
        let recorded =
            request.last_sequences.iter().map(|it| (VolumeId(it.volume_id), Sequence(it.sequence)));
        let last: Option<LastSequences> = match HandoverPhase::of_word(&request.handover) {
            HandoverPhase::Continued => Some(recorded.collect()),
            HandoverPhase::Reopened => None,
            HandoverPhase::Released | HandoverPhase::Unknown => Some(at_pause),
        };
        check(request.epoch >= vm.epoch.0, "epoch", || format!("{} is before {}", request.epoch, vm.epoch))?;
        let attachments = attachments(&request.volumes)?;
        vm.forget_freed(&attachments);
        let volumes = vm.volumes.with_attachments(attachments)?;
        vm.volumes = volumes.clone();
        vm.epoch = Epoch(request.epoch);
        let (gate, handle) = (vm.gate.clone(), incoming.handle.clone());
        let pause = if request.paused { OperatorPause::Kept } else { OperatorPause::None };
        let activation = async move {
            match last {
                Some(last) => volumes.take_over(&last).await,
                None => volumes.recover().await.map(drop),
            }
        };
        if is_running {
            self.activate_under_guest(activation);
            return Ok(());
        }
        let (fence, volumes) = (vm.fence.clone(), vm.volumes.clone());
        self.spawn(async move {
            let begun = Instant::now();
            let activated = outlast_outage(&fence, &volumes, activation).await;
            Event::Activated(match activated {
                Ok(()) => resume_guest(gate, pause, handle, begun.elapsed()).await,
                Err(error) => Err(error.to_string()),
            })
        });
        Ok(())
    }

    pub(crate) fn activated(&mut self, activated: Result<(), String>) {
        let Some(MigrationRole::Incoming(incoming)) = &mut self.part else { return };
        let waiting = std::mem::take(&mut incoming.waiting);
        let done = match activated {
            Ok(()) => {
                tracing::info!("the VM is running on this host");
                incoming.stage = Stage::Resumed;
                if self.frame.phase() == ProcessPhase::Incoming {
                    self.frame.enter(ProcessPhase::Live);
                }
                Ok(())
            }
            Err(error) => {
                tracing::error!(error, "the migrated VM failed to start on this host");
                incoming.stage = Stage::Failed { error: error.clone() };
                self.frame.fail(error.clone());
                Err(failed("MigrationOutcome", &error))
            }
        };
        self.answer_all(waiting, &done);
    }
}

/// Resumes the vCPUs and notifies the source. `activate` is the time for which they have waited for the volumes.
pub(super) async fn resume_guest(
    gate: SharedGate<dyn Engine>,
    pause: OperatorPause,
    handle: TargetHandle,
    activate: Duration,
) -> Result<(), String> {
    let begun = Instant::now();
    let open = move |gate: &mut RunGate<dyn Engine>| {
        if pause == OperatorPause::Kept {
            gate.hold(Hold::Operator)?;
        }
        gate.release(Hold::Incoming)
    };
    with_gate(&gate, open).await.map_err(|error| error.to_string())?;
    let parts = ResumedParts { activate, resume: begun.elapsed() };
    // Tell the migration source in the background that the VM has resumed. Don't wait for that: the source may be gone,
    // and the daemon only needs the VM to be running here.
    tokio::spawn(async move { handle.send_resumed(parts).await });
    Ok(())
}

/// Fault injection: resumes the VM before the commit, which must never happen in production.
async fn resume_early(mut phase: watch::Receiver<TargetPhase>, gate: SharedGate<dyn Engine>) {
    let ready = phase.wait_for(|phase| matches!(phase, TargetPhase::Ready { .. })).await.is_ok();
    if ready
        && let Err(error) =
            with_gate(&gate, |gate: &mut RunGate<dyn Engine>| gate.release(Hold::Incoming)).await
    {
        tracing::error!(%error, "can't start the VM ahead of the migration commit");
    }
}

fn endpoint(handle: &TargetHandle) -> v1::PrepareIncomingResponse {
    v1::PrepareIncomingResponse {
        address: handle.address().to_string(),
        certificate_sha256: handle.fingerprint().0.to_vec(),
    }
}
