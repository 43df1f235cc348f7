//! The VM process as the source of a live migration.

use super::role::{MigrationRole, Outgoing, failed};
use crate::engine::departure::Departure;
use crate::frame::Run as _;
use crate::frame::gate::Hold;
use crate::request::{Refusal, Reply, check};
use crate::vm::machine::{Vm, with_gate};
use crate::vm::spec::features;
use crate::vm::{Event, Process};
use crate::volumes::attachment::fingerprint;
use migrate::{
    CommitRefused, DOWNTIME_LIMIT_DEFAULT, Outcome, Policy, Proof, SourceConfig, SourceHandle, SourcePhase,
    wire::CONNECTIONS_MAX,
};
use proto::{MigrationId, ProcessPhase, v1};
use std::num::NonZeroU64;
use std::time::Duration;
use tokio::sync::oneshot;

impl Process {
    pub(crate) fn start_outgoing(&mut self, request: &v1::StartOutgoingRequest) -> Result<(), Refusal> {
        let migration = MigrationId(request.migration_id);
        if let Some(MigrationRole::Outgoing(outgoing)) = &self.part {
            if outgoing.migration == migration {
                return Ok(());
            }
            // Refuse a new outgoing migration unless the previous one was aborted, so that the VM runs on this host
            // again.
            if !matches!(outgoing.progress.borrow().phase, SourcePhase::Aborted { .. }) {
                return Err(self.wrong_state("StartOutgoing"));
            }
        }
        if self.frame.phase() != ProcessPhase::Live || self.is_saving() || self.is_filling() {
            return Err(self.wrong_state("StartOutgoing"));
        }
        let vm = self.vm("StartOutgoing")?;
        let Some(engine) = vm.engine.clone() else { return Err(self.wrong_state("StartOutgoing")) };
        let mut config = source_config(request, vm.spec.vm)?;
        if let Some(target) = &request.target_cpu {
            let target = features("target_cpu", target)?;
            let lacking = if target.is_unknown() { Vec::new() } else { engine.missing_cpu_features(&target) };
            check(lacking.is_empty(), "target_cpu", || {
                format!("lacks CPU features that the guest booted with: {}", lacking.join(", "))
            })?;
        }
        if let Some(obstacle) = engine.post_copy_obstacle() {
            check(config.policy != Policy::PostCopy, "policy", || obstacle.to_owned())?;
        }
        if request.connections == 0 {
            let cores = std::thread::available_parallelism().map_or(1, usize::from);
            config = config.with_connections(connections_for(cores, vm.spec.vcpus as usize));
        }
        config.local_ip = vm.spec.migration_ip;
        config.paths = super::paths::parse(&request.paths)?;
        let arrived_by = match &self.part {
            Some(MigrationRole::Incoming(incoming)) => Some(incoming.migration),
            Some(MigrationRole::Outgoing(_)) | None => None,
        };
        let departure = self.departure(vm, arrived_by);
        let volumes = Some(departure.volumes.clone());
        let handle = engine.migrate(departure, vm.identity.clone(), config);
        let handle = handle.map_err(|error| failed("StartOutgoing", &error))?;
        tracing::info!(%migration, target = %request.address, verifies_all = request.prove_all_memory, "a migration begins");
        let progress = handle.progress();
        self.forward(progress.clone(), || Event::MigrationProgressed);
        let last_sequences = Vec::new();
        self.part = Some(MigrationRole::Outgoing(Outgoing {
            migration,
            handle,
            progress,
            last_sequences,
            taking_back: None,
            volumes,
        }));
        Ok(())
    }

    pub(in crate::vm) fn departure(&self, vm: &Vm, arrived_by: Option<MigrationId>) -> Departure {
        let (volumes, bus) = self.changes.leaving(vm.volumes.clone());
        Departure {
            gate: vm.gate.clone(),
            volumes,
            bus,
            arrived_by,
            runtime: tokio::runtime::Handle::current(),
        }
    }

    pub(crate) fn commit_proposed(&self, migration: u64, reply: Reply) {
        let Some(handle) = self.outgoing(migration) else {
            return self.answer(reply, Err(Refusal::UnknownMigration { migration }));
        };
        self.answer_after(reply, async move {
            handle.commit_proposed().await.map_err(|refused| match refused {
                CommitRefused::Aborted { cause } => Refusal::Aborted { migration, cause: cause.to_string() },
                CommitRefused::NotReady { phase } => {
                    Refusal::WrongState { subject: None, action: "CommitProposed", state: phase }
                }
            })
        });
    }

    /// Handles the pool's decision on an outgoing migration.
    pub(crate) fn outcome_of_outgoing(&self, migration: u64, outcome: Outcome, reply: Reply) {
        let Some(vm) = &self.vm else {
            return self.answer(reply, Err(Refusal::UnknownMigration { migration }));
        };
        let Some(handle) = self.outgoing(migration) else {
            return self.answer(reply, Err(Refusal::UnknownMigration { migration }));
        };
        let gate = vm.gate.clone();
        self.answer_after(reply, async move {
            let Err(conflict) = handle.outcome(outcome).await else { return Ok(()) };
            tracing::error!(%conflict, "conflicting migration outcome; the VM must not run on the source");
            if outcome == Outcome::Committed
                && let Err(error) = with_gate(&gate, |gate| gate.hold(Hold::Shutdown)).await
            {
                tracing::error!(%error, "can't stop the VM");
            }
            Err(failed("MigrationOutcome", &conflict))
        });
    }

    /// Hands the migrated VM's memory to the daemon for retention. The index is built in a separate task.
    pub(crate) fn keep_memory(
        &self,
        migration: u64,
        reply: oneshot::Sender<Result<v1::KeepMemoryResponse, Refusal>>,
    ) {
        let engine = self.vm.as_ref().and_then(|vm| vm.engine.clone());
        let Some((handle, engine)) = self.outgoing(migration).zip(engine) else {
            // Ignore send errors: a caller that has disconnected repeats its request.
            let _ = reply.send(Err(Refusal::UnknownMigration { migration }));
            return;
        };
        let given = self.given.clone();
        tokio::spawn(async move {
            let kept = super::retained_memory::keep(handle, engine, given).await;
            let _ = reply.send(kept.map_err(|error| failed("KeepMemory", &error)));
        });
    }

    fn outgoing(&self, migration: u64) -> Option<SourceHandle> {
        match &self.part {
            Some(MigrationRole::Outgoing(outgoing)) if outgoing.migration.0 == migration => {
                self.source_handle()
            }
            _ => None,
        }
    }

    /// Returns whether the VM is migrating, or has migrated, to another host.
    pub(crate) fn is_leaving(&self) -> bool {
        let Some(MigrationRole::Outgoing(outgoing)) = &self.part else { return false };
        !matches!(outgoing.progress.borrow().phase, SourcePhase::Aborted { .. })
    }

    /// Returns the handle of the current or most recent outgoing migration, if any.
    pub(crate) fn source_handle(&self) -> Option<SourceHandle> {
        match &self.part {
            Some(MigrationRole::Outgoing(outgoing)) => Some(outgoing.handle.clone()),
            _ => None,
        }
    }

    pub(crate) fn on_migration_progress(&mut self) {
        let Some(MigrationRole::Outgoing(outgoing)) = &mut self.part else { return };
        let progress = outgoing.progress.borrow_and_update().clone();
        match progress.phase {
            SourcePhase::Paused { last_sequences } | SourcePhase::CommitProposed { last_sequences } => {
                outgoing.last_sequences = last_sequences;
            }
            SourcePhase::Aborted { .. } => {
                outgoing.volumes = None;
                if let Some(engine) = self.vm.as_ref().and_then(|vm| vm.engine.as_ref()) {
                    engine.refresh_disk_sizes();
                }
            }
            SourcePhase::Lost { cause, error } => {
                let error = format!("after an aborted migration ({cause}) the VM failed to resume: {error}");
                self.frame.fail(error);
            }
            _ => {}
        }
    }
}

/// Idle CPU cores needed per connection. A connection keeps one core busy, and reading its pages half of another.
const CORES_PER_CONNECTION: usize = 2;

/// Minimum number of connections on a multi-core host. A second connection pays off even if the guest is busy.
const CONNECTIONS_MIN: usize = 2;

/// Returns the number of migration connections: one per two cores that the guest leaves idle, but at least two on a
/// multi-core host.
fn connections_for(cores: usize, vcpus: usize) -> u8 {
    let free = cores.saturating_sub(vcpus) / CORES_PER_CONNECTION;
    let connections = free.max(CONNECTIONS_MIN).min(cores);
    u8::try_from(connections).unwrap_or(u8::MAX).clamp(1, CONNECTIONS_MAX)
}

fn source_config(request: &v1::StartOutgoingRequest, vm: proto::VmId) -> Result<SourceConfig, Refusal> {
    check(request.migration_id != 0, "migration_id", || "is missing".to_owned())?;
    let target = request.address.parse().map_err(|_| Refusal::Invalid {
        field: "address",
        problem: format!("`{}` is not of the form IP:PORT", request.address),
    })?;
    let certificate = fingerprint("target_certificate_sha256", &request.target_certificate_sha256)?;
    let policy: Policy = request.policy.parse().map_err(|error: migrate::PolicyError| Refusal::Invalid {
        field: "policy",
        problem: error.to_string(),
    })?;
    let mut config = SourceConfig::new(MigrationId(request.migration_id), vm, target, certificate);
    config.policy = policy;
    if let Ok(connections @ 1..=CONNECTIONS_MAX) = u8::try_from(request.connections) {
        config = config.with_connections(connections);
    } else {
        check(request.connections == 0, "connections", || format!("must be 1 to {CONNECTIONS_MAX}"))?;
    }
    config.bandwidth_bytes_per_s = NonZeroU64::new(request.bandwidth_bytes_per_s);
    config.downtime_limit = match request.downtime_ms {
        0 => DOWNTIME_LIMIT_DEFAULT,
        ms => Duration::from_millis(ms.into()),
    };
    config.proof = match (request.prove_memory, request.prove_all_memory) {
        (_, true) => Proof::Full,
        (true, false) => Proof::Sampled,
        (false, false) => Proof::Skip,
    };
    Ok(config)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request() -> v1::StartOutgoingRequest {
        v1::StartOutgoingRequest {
            migration_id: 9,
            address: "127.0.0.1:7000".to_owned(),
            target_certificate_sha256: vec![1; 32],
            policy: "must-finish".to_owned(),
            ..v1::StartOutgoingRequest::default()
        }
    }

    #[test]
    fn zeroes_mean_defaults() {
        let config = source_config(&request(), proto::VmId(7)).unwrap();
        assert_eq!(config.downtime_limit, DOWNTIME_LIMIT_DEFAULT);
        assert_eq!(config.bandwidth_bytes_per_s, None);
        assert!(matches!(config.policy, Policy::MustFinish));
        assert!(matches!(config.proof, Proof::Skip));
        let sampled = v1::StartOutgoingRequest { prove_memory: true, ..request() };
        assert!(matches!(source_config(&sampled, proto::VmId(7)).unwrap().proof, Proof::Sampled));
        let full = v1::StartOutgoingRequest { prove_all_memory: true, ..sampled };
        assert!(matches!(source_config(&full, proto::VmId(7)).unwrap().proof, Proof::Full));
    }

    #[test]
    fn only_processors_that_the_guest_leaves_free_get_connections() {
        let cases = [(1, 1, 1), (2, 1, 2), (4, 1, 2), (8, 2, 3), (8, 8, 2), (64, 4, 4)];
        for (cores, vcpus, connections) in cases {
            assert_eq!(connections_for(cores, vcpus), connections, "{cores} processors, {vcpus} vCPUs");
        }
        let asked = v1::StartOutgoingRequest { connections: 3, ..request() };
        let config = source_config(&asked, proto::VmId(7)).unwrap();
        assert_eq!(config.connections, 3);
        assert!(config.streams >= 3, "each has a stream");
    }

    #[test]
    fn each_unusable_field_is_named() {
        type Spoil = fn(&mut v1::StartOutgoingRequest);
        let cases: [(&str, Spoil); 5] = [
            ("connections", |request| request.connections = 5),
            ("migration_id", |request| request.migration_id = 0),
            ("address", |request| request.address = "host".to_owned()),
            ("target_certificate_sha256", |request| request.target_certificate_sha256.clear()),
            ("policy", |request| request.policy = "fast".to_owned()),
        ];
        for (expected, spoil) in cases {
            let mut request = request();
            spoil(&mut request);
            match source_config(&request, proto::VmId(7)) {
                Err(Refusal::Invalid { field, .. }) => assert_eq!(field, expected),
                Err(other) => panic!("{expected}: {other:?}"),
                Ok(_) => panic!("{expected} passed"),
            }
        }
    }
}
