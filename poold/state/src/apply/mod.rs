//! The pool's state machine. `PoolState::apply` is the only function that changes the pool state; it is pure and
//! deterministic.
//!
//! Every invariant is checked here, when the entry is committed, and not only when the change is planned. An entry is
//! applied to a clone of the state (cheap: see [`Table`](crate::state::Table)), which replaces the state only if the
//! entry is accepted, so a rejection never leaves a partial change.
//!
//! Each subject has a directory, whose `commands` module lists its handlers and audit actions: `vm`,
//! `placement`, `migration`, `volume`, `host`, `network`, `template`, `container`, `backup` and `admin`. The following
//! modules serve all subjects:
//!
//! - `dispatch` routes each family of commands to its subject.
//! - `ownership` changes placements and epochs, which always change together.
//! - `metadata` passes on labels, and enforces protection and scopes.
//! - `tasks` starts and ends long-running operations.
//! - `requests` makes retried requests idempotent.
//! - `audit`, `attribution` and `principal` record who changed what.

mod admin;
mod attribution;
mod audit;
pub(crate) mod backup;
mod container;
mod dispatch;
mod host;
mod metadata;
mod migration;
mod network;
mod ownership;
pub(crate) mod placement;
mod principal;
mod requests;
mod tasks;
mod template;
mod vm;
mod volume;

#[cfg(test)]
mod tests;

pub(crate) use network::host_reports::unready_networks;
pub use placement::obstacles::{DrainBlocker, DrainPlan};
pub use placement::reservations::Reserved;
pub(crate) use placement::search::permille;
pub use placement::search::{PlacementPurpose, Rank};

use crate::{
    entry::{Entry, Seed},
    features::Feature,
    limits::TEXT_BYTES_MAX,
    outcome::Outcome,
    rejection::{ObjectKind, Rejection, check_length, check_range},
    state::request::client_id,
    state::{Answer, Event, EventCause, EventKind, Host, Migration, PoolState, Table, Vm, Volume},
};
use std::fmt::Display;
use types::{HostId, MigrationId, VmId, VolumeId, limits::is_valid_name};

type Applied = Result<Outcome, Rejection>;

impl PoolState {
    /// Applies the Raft log entry at `index` to the pool state.
    ///
    /// # Errors
    /// Returns a rejection if the entry violates a rule. In that case only the revision advances, and the request may
    /// be recorded as rejected.
    ///
    /// # Panics
    /// Panics if `index` is not higher than the index of the previous entry: each entry is applied exactly once.
    pub fn apply(&mut self, index: u64, entry: &Entry) -> Applied {
        self.note_applied(index);
        let command_hash = entry.request_id.as_ref().map(|_| entry.command_hash());
        if let Some(id) = &entry.request_id
            && let Some(answer) = self.requests.get(id)
        {
            return if entry.repeats(&answer.command_hash) {
                Ok(answer.outcome)
            } else {
                Err(Rejection::RequestIdReused { request_id: client_id(id).to_owned() })
            };
        }
        let id = entry.request_id.as_deref().unwrap_or_default();
        if self.requests.is_reused(id) {
            return Err(Rejection::RequestIdReused { request_id: client_id(id).to_owned() });
        }
        if self.requests.is_refused(id) {
            return self.refuse_again(index, entry);
        }
        let mut next = self.clone();
        let outcome = match next.change(index, entry) {
            Ok(outcome) => outcome,
            Err(rejection) => {
                if requests::is_rejection_recorded(self, entry, &rejection) {
                    self.requests.refuse(id);
                }
                return Err(rejection);
            }
        };
        if let Some(command_hash) = command_hash
            && !next.requests.is_refused(id)
        {
            next.requests.insert(id, Answer { command_hash, outcome });
        }
        if let Some(mut record) = audit::record(self, index, entry) {
            let events = next.events.of_revision(index).filter(|event| event.object == record.object);
            let changes: Vec<_> = events.flat_map(|event| &event.changes).map(String::as_str).collect();
            record.detail += &truncate_text(&changes.join("; "));
            next.audit.push(record);
        }
        next.update_index();
        *self = next;
        Ok(outcome)
    }

    /// Executes the entry's command. A rejected command may leave partial changes, so the caller passes a clone of the
    /// state.
    fn change(&mut self, index: u64, entry: &Entry) -> Applied {
        let principal = principal::acting(self, entry);
        let mut change = Change {
            state: self,
            index,
            time_ms: entry.time_ms,
            seed: &entry.seed,
            principal: &principal,
            request_id: entry.request_id.as_deref().unwrap_or_default(),
            ordinal: 0,
        };
        let grant = change.prepare_grant(&entry.command)?;
        let volumes = change.state.volumes.clone();
        let outcome = change.dispatch_with_metadata(&entry.principal, &entry.command)?;
        change.check_trash_unused(&volumes)?;
        change.track_empty_volumes(&volumes);
        change.track_consistency(&volumes, &entry.command);
        if let Some(grant) = grant {
            change.record_grant(grant);
        }
        Ok(outcome)
    }

    /// Advances the revision past a log entry that carries no command (blank or membership change).
    ///
    /// # Panics
    /// Panics if `index` is not higher than the index of the previous entry.
    pub fn note_applied(&mut self, index: u64) {
        assert!(
            index > self.revision,
            "entry {index} comes after {}: the log is applied in order",
            self.revision
        );
        self.revision = index;
    }
}

/// The context in which one log entry is applied to a clone of the pool state.
struct Change<'a> {
    state: &'a mut PoolState,
    index: u64,
    time_ms: u64,
    seed: &'a Seed,
    principal: &'a str,
    request_id: &'a str,
    ordinal: u32,
}

impl Change<'_> {
    fn event(&mut self, kind: EventKind, object: String, message: String) {
        let event = Event {
            revision: self.index,
            ordinal: self.ordinal,
            time_ms: self.time_ms,
            kind,
            object,
            message,
            labels: Default::default(),
            cause: None,
            user: String::new(),
            changes: Vec::new(),
        };
        self.ordinal += 1;
        match self.state.has_feature(Feature::AttributedEvents) {
            true => self.state.events.push_sparing(event),
            false => self.state.events.push(event),
        }
    }

    /// Gives the event that was just recorded a cause.
    fn note_cause(&mut self, cause: EventCause) {
        if self.state.has_feature(Feature::EventCauses) {
            self.state.events.set_last_cause(cause);
        }
    }

    fn vm_event(&mut self, kind: EventKind, vm: VmId, message: String) {
        let object = self.state.vms.get(&vm).map_or_else(|| vm.to_string(), |vm| format!("vm {}", vm.name));
        self.event(kind, object, message);
    }

    /// Runs a step whose rejection must not reject the entry, and undoes it in that case.
    fn attempt<T>(&mut self, step: impl FnOnce(&mut Self) -> Result<T, Rejection>) -> Result<T, Rejection> {
        let before = (self.state.clone(), self.ordinal);
        step(self).inspect_err(|_| (*self.state, self.ordinal) = before)
    }

    fn vm_mut(&mut self, id: VmId) -> Result<&mut Vm, Rejection> {
        find_mut(&mut self.state.vms, &id, ObjectKind::Vm)
    }

    fn host_mut(&mut self, id: HostId) -> Result<&mut Host, Rejection> {
        find_mut(&mut self.state.hosts, &id, ObjectKind::Host)
    }

    fn volume_mut(&mut self, id: VolumeId) -> Result<&mut Volume, Rejection> {
        find_mut(&mut self.state.volumes, &id, ObjectKind::Volume)
    }

    fn migration_mut(&mut self, id: MigrationId) -> Result<&mut Migration, Rejection> {
        find_mut(&mut self.state.migrations, &id, ObjectKind::Migration)
    }
}

fn find_mut<'t, K: Ord + Clone + Display, V: Clone>(
    table: &'t mut Table<K, V>,
    id: &K,
    kind: ObjectKind,
) -> Result<&'t mut V, Rejection> {
    table.get_mut(id).ok_or_else(|| Rejection::NotFound { kind, text: id.to_string() })
}

/// Checks that a new object's name is valid and not used by another object of its kind.
fn check_name<'a>(
    kind: ObjectKind,
    name: &str,
    mut others: impl Iterator<Item = &'a str>,
) -> Result<(), Rejection> {
    if !is_valid_name(name) {
        return Err(Rejection::BadName { name: truncate_text(name) });
    }
    if others.any(|other| other == name) {
        return Err(Rejection::NameTaken { kind, name: name.to_owned() });
    }
    Ok(())
}

fn check_object_limit(kind: ObjectKind, count: usize, max: usize) -> Result<(), Rejection> {
    if count < max { Ok(()) } else { Err(Rejection::TooMany { kind, max: max as u64 }) }
}

/// Truncates reported text to the maximum length stored in the pool state.
fn truncate_text(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()
}
