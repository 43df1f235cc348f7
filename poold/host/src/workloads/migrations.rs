//! The reconciler's steps of a live migration, on the source and on the target.

use super::{attach::attachments, error::ActionError, execute::Executor, files::ImageFiles};
use crate::check::RunName;
use crate::images::ImageError;
use crate::supervisor::{MachineError, ProcessError, Subject, status::fingerprint};
use pool_state::state::VolumeHandover;
use pool_state::{
    Command, PoolState,
    command::{LastSequence, MigrationCommand},
    reconcile::VolumesDigest,
    state::{Host, Migration, TargetEndpoint},
    workload::{DesiredRunState, Workload},
};
use poold_core::{config::MemoryProof, consensus::ProposeError, context::ReportError};
use proto::CpuFeatures;
use proto::v1::{MigrationOutcomeRequest, ProcessorFeatures, StartOutgoingRequest, TakeBackRequest};
use proto::{HostId, v1::MigrationPath};
use proto::{process::HandoverPhase, v1::VolumeSequence};

/// The pool's decision on a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Committed,
    Aborted,
}

/// Returns the CPU features that a host offers to guests, or `None` if it has not reported them.
fn features(host: &Host) -> Option<ProcessorFeatures> {
    let CpuFeatures { words, address_bits, later, mitigations } = host.cpu.features;
    (!host.cpu.features.is_unknown()).then(|| ProcessorFeatures {
        words: words.to_vec(),
        address_bits: address_bits.into(),
        later_words: if later.is_none() { Vec::new() } else { later.words.to_vec() },
        arch_capabilities: later.arch_capabilities,
        mitigation_words: mitigations.to_words(),
    })
}

impl Executor {
    /// Creates the process that receives a migrating VM on the target host. A failure aborts the migration, and the VM
    /// keeps running on the source.
    pub(super) async fn prepare_incoming(
        &self,
        state: &PoolState,
        migration: &Migration,
    ) -> Result<(), ActionError> {
        let command = match self.prepare(state, migration).await {
            Ok(endpoint) => MigrationCommand::MigrationPrepared { migration: migration.id, endpoint },
            // The target process of an earlier migration attempt is still being removed; retry later instead of
            // aborting.
            Err(error @ ActionError::Process(ProcessError::Exists { .. })) => return Err(error),
            // This host is still fetching an image; retry until the migration's deadline.
            Err(error @ ActionError::Image(ImageError::Missing { .. })) => return Err(error),
            Err(error) => {
                let reason = format!("{} could not prepare: {error}", state.host_name(self.context.host));
                MigrationCommand::MigrationAbort { migration: migration.id, reason }
            }
        };
        Ok(self.context.try_report(Command::Migration(command)).await?)
    }

    async fn prepare(&self, state: &PoolState, migration: &Migration) -> Result<TargetEndpoint, ActionError> {
        let key = migration.target_key();
        let not_ready = |what| ActionError::NotReady { migration: migration.id, what };
        let workload = migrating_workload(state, migration)?;
        let source = migration.source_fingerprint.ok_or_else(|| not_ready("certificate of the source"))?;
        let spec = state.vm(migration.vm)?.running_spec();
        self.check_reachable(state, &workload).await?;
        let files = ImageFiles::for_restore(&self.images, state, spec).await?;
        let kept = self.memory_cache.take(migration.vm).await;
        let machine = self.spawn(state, &workload, key, kept).await?;
        self.configure(state, &workload, key, &machine, files).await?;
        self.lease.pass_on(&self.context, &self.supervisor, key).await;
        let answer = machine
            .prepare_incoming(migration.id, source, paths(state, migration.target, migration.source))
            .await?;
        self.offer_handover(state, migration).await;
        self.supervisor.poke(key);
        let fingerprint =
            fingerprint(&answer.certificate_sha256).ok_or_else(|| not_ready("certificate of the target"))?;
        Ok(TargetEndpoint { address: answer.address, fingerprint })
    }

    pub(super) async fn start_outgoing(
        &self,
        state: &PoolState,
        migration: &Migration,
    ) -> Result<(), ActionError> {
        let key = migration.source_key();
        let machine = self.machine(key)?;
        let endpoint = migration.target_endpoint.as_ref();
        let endpoint = endpoint
            .ok_or(ActionError::NotReady { migration: migration.id, what: "endpoint of the target" })?;
        let request = StartOutgoingRequest {
            migration_id: migration.id.0,
            address: endpoint.address.clone(),
            paths: paths(state, migration.source, migration.target),
            target_certificate_sha256: endpoint.fingerprint.0.to_vec(),
            policy: migration.options.policy.as_str().to_owned(),
            bandwidth_bytes_per_s: migration.options.bandwidth_bytes_per_s,
            downtime_ms: migration.options.downtime_ms,
            prove_memory: true,
            connections: migration.options.connections.into(),
            prove_all_memory: self.context.memory_proof == MemoryProof::Full
                || RunName::of_object(&migration.vm_name).is_some(),
            target_cpu: state.hosts.get(&migration.target).and_then(features),
        };
        let started = machine.start_outgoing(request).await;
        if let Err(error @ (MachineError::Refused { .. } | MachineError::Failed { .. })) = &started {
            let reason = format!("the source could not start: {error}");
            let abort = MigrationCommand::MigrationAbort { migration: migration.id, reason };
            self.context.try_report(Command::Migration(abort)).await?;
        }
        self.record_status(key, started)
    }

    /// Proposes a migration's commit from the source host during the downtime. The source VM process must first agree
    /// to stay paused until the pool has decided.
    pub(super) async fn propose_commit(
        &self,
        migration: &Migration,
        last_sequences: &[LastSequence],
    ) -> Result<(), ActionError> {
        let key = migration.source_key();
        // Ask the source process to keep the VM paused. The process refuses if it has already resumed the VM, which its
        // next status report then shows.
        let agreed = self.machine(key)?.commit_proposed(migration.id).await;
        if agreed.is_err() {
            self.supervisor.poke(key);
        }
        self.record_status(key, agreed)?;
        let (migration, last_sequences) = (migration.id, last_sequences.to_vec());
        let commit = MigrationCommand::MigrationCommit { migration, last_sequences };
        let committed = self.context.try_report(Command::Migration(commit)).await;
        if let Err(ReportError::Propose(ProposeError::Rejected(refused))) = &committed
            && Migration::is_permanent_commit_rejection(refused)
        {
            let reason = format!("the pool refused its commit: {refused}");
            let abort = MigrationCommand::MigrationAbort { migration, reason };
            self.context.try_report(Command::Migration(abort)).await?;
        }
        Ok(committed?)
    }

    /// On the source: tells the process that the VM now belongs to the target.
    pub(super) async fn tell_committed(&self, migration: &Migration) -> Result<(), ActionError> {
        self.tell_source(migration, Outcome::Committed).await
    }

    /// On the source: tells the process that the migration was aborted and the VM stays here.
    pub(super) async fn tell_aborted(&self, migration: &Migration) -> Result<(), ActionError> {
        self.tell_source(migration, Outcome::Aborted).await
    }

    async fn tell_source(&self, migration: &Migration, outcome: Outcome) -> Result<(), ActionError> {
        let key = migration.source_key();
        let request = MigrationOutcomeRequest {
            migration_id: migration.id.0,
            committed: outcome == Outcome::Committed,
            epoch: key.epoch.0,
            ..MigrationOutcomeRequest::default()
        };
        self.record_status(key, self.machine(key)?.migration_outcome(request).await)
    }

    /// Resumes the VM on the migration's source, because the target died after the commit.
    pub(super) async fn take_back(
        &self,
        state: &PoolState,
        migration: &Migration,
    ) -> Result<(), ActionError> {
        let (workload, key) = (migrating_workload(state, migration)?, migration.source_key());
        let request = TakeBackRequest {
            migration_id: migration.id.0,
            volumes: attachments(state, &workload.volumes(), self.context.host),
            epoch: state.vm(migration.vm)?.epoch.0,
        };
        let taken = self.machine(key)?.take_back(request).await;
        if taken.is_err() {
            // Refresh the process's status, so that the next reconciler pass sees the failure and acts on it.
            self.supervisor.poke(key);
        }
        self.record_status(key, taken)?;
        self.remember(key, VolumesDigest::of(state, &workload.volumes()));
        Ok(())
    }

    /// Tells the migration's target process that the commit has been applied on this host, so that it activates the
    /// volumes and runs the VM. Called during the downtime.
    pub(super) async fn activate_incoming(
        &self,
        state: &PoolState,
        migration: &Migration,
    ) -> Result<(), ActionError> {
        let (workload, key) = (migrating_workload(state, migration)?, migration.target_key());
        let handover = match migration.handed_over() {
            Some(VolumeHandover::Continued) => HandoverPhase::Continued.word(),
            Some(VolumeHandover::Reopened) => HandoverPhase::Reopened.word(),
            None => "",
        };
        let last =
            migration.handed.iter().map(|it| VolumeSequence { volume_id: it.volume.0, sequence: it.last.0 });
        let request = MigrationOutcomeRequest {
            migration_id: migration.id.0,
            committed: true,
            handover: handover.to_owned(),
            last_sequences: last.collect(),
            volumes: attachments(state, &workload.volumes(), self.context.host),
            epoch: key.epoch.0,
            paused: workload.wanted == DesiredRunState::Paused,
        };
        self.record_status(key, self.machine(key)?.migration_outcome(request).await)?;
        // A process that has continued its volumes by itself ignores these attachments.
        if migration.handover.is_none() {
            self.remember(key, VolumesDigest::of(state, &workload.volumes()));
        }
        Ok(())
    }
}

fn migrating_workload<'a>(state: &'a PoolState, migration: &Migration) -> Result<Workload<'a>, ActionError> {
    let workload = state.workload(Subject::Vm(migration.vm));
    workload.ok_or(ActionError::NotPlaced { key: migration.target_key() })
}

fn paths(state: &PoolState, me: HostId, peer: HostId) -> Vec<MigrationPath> {
    let paths = state.migration_paths(me, peer).into_iter();
    paths
        .map(|(local, remote)| MigrationPath { local: local.to_string(), remote: remote.to_string() })
        .collect()
}
