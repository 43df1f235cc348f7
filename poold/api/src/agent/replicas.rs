//! Describes the replicas in this host's block stores, for volume recovery.

use super::LocalFacts;
use poold_host::replica::Labels;
use proto::{
    StoreId, VolumeId,
    v1::{AgentCopy, AgentCopyRequest, AgentCopySnapshot},
};
use std::io;
use storage::{Condition, ReplicaServer, StoredReplica};
use tonic::Status;

impl LocalFacts {
    /// Describes the replica of a volume in one of this host's block stores.
    ///
    /// # Errors
    /// This host does not serve the store, or its block maps can't be read.
    pub async fn describe_copy(&self, request: AgentCopyRequest) -> Result<AgentCopy, Status> {
        let store = StoreId(request.store_id);
        let server = self
            .store(store)
            .ok_or_else(|| Status::not_found(format!("{store} is not served by this host")))?;
        // Run on a blocking thread, since describing the replica may read block maps from disk.
        let described = tokio::task::spawn_blocking(move || describe(&server, &request)).await;
        let described = described.map_err(|error| Status::internal(error.to_string()))?;
        described.map_err(|error| Status::internal(format!("the replica can't be read: {error}")))
    }
}

fn describe(server: &ReplicaServer, request: &AgentCopyRequest) -> io::Result<AgentCopy> {
    let volume = VolumeId(request.volume_id);
    let incarnation = server.incarnation().0;
    let Some(copy) = server.describe_replica(volume)? else {
        // The store has no replica of the volume. Still report its promised epoch, since it may have accepted an owner
        // without storing any data.
        let promised = server.reach(volume).map_or(0, |reach| reach.promised.0);
        return Ok(AgentCopy { state: "none".to_owned(), incarnation, promised, ..AgentCopy::default() });
    };
    let pieces = match request.compare_from {
        Some(from) => server.fingerprints(volume, from)?,
        None => Vec::new(),
    };
    let label = Labels::open(server.folder().path()).get(volume).cloned().unwrap_or_default();
    let StoredReplica { last, promised, condition, whole_to, missing_bytes, lineage, depth, end_bytes } =
        copy;
    let snapshots = lineage.snapshots.into_iter().map(|found| AgentCopySnapshot {
        snapshot_id: found.snapshot.0,
        epoch: found.tail.epoch.0,
        sequence: found.tail.sequence.0,
    });
    Ok(AgentCopy {
        state: word(condition).to_owned(),
        incarnation,
        epoch: last.epoch.0,
        sequence: last.sequence.0,
        promised: promised.0,
        used_bytes: server.used_bytes().get(&volume).copied().unwrap_or_default(),
        end_bytes,
        depth,
        snapshots: snapshots.collect(),
        written_ms: label.written_ms,
        name: label.name,
        size_bytes: label.size.0,
        pieces,
        whole_sequence: Some(whole_to.sequence.0),
        missing_bytes,
    })
}

fn word(condition: Condition) -> &'static str {
    match condition {
        Condition::Whole => "whole",
        Condition::Partial => "partial",
        Condition::Damaged => "damaged",
    }
}
