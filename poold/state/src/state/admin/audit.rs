//! The audit log: the most recent changes that users requested.

use crate::limits::AUDIT_MAX;
use imbl::Vector;
use serde::{Deserialize, Serialize};

/// The audit record of one accepted change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditRecord {
    /// Raft log index of the audited change.
    pub revision: u64,
    /// Proposer's timestamp of the entry, in Unix milliseconds.
    pub time_ms: u64,
    /// The requester, such as `user-ann`.
    pub principal: String,
    /// The client's request id; empty if it gave none.
    pub request_id: String,
    /// The action, such as `vm.start`.
    pub action: String,
    /// The affected object, such as `vm web1`.
    pub object: String,
    /// The command that was run in a container.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
}

/// The most recent audit records, oldest first.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct AuditLog(Vector<AuditRecord>);

impl AuditLog {
    /// Returns the audit records from state revision `revision` onwards, oldest first.
    pub fn since(&self, revision: u64) -> impl Iterator<Item = &AuditRecord> {
        self.0.iter().filter(move |record| record.revision >= revision)
    }

    /// Returns the number of records in the audit log.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether the log has no records.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn push(&mut self, record: AuditRecord) {
        self.0.push_back(record);
        while self.0.len() > AUDIT_MAX {
            self.0.pop_front();
        }
    }
}
