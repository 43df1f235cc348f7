//! Request deduplication: remembers results by request id, so that retries are idempotent and a rejected request never
//! succeeds later.
//!
//! ```text
//!  asked once ─┬─▶ done ─────▶ answers ─ comes again ─▶ the first answer
//!              └─▶ refused ──▶ refused ─ comes again ─▶ refused, whatever would be possible by now
//! ```
//! Results and rejections have separate limits, so that many rejections don't evict results. Only the id of a rejected
//! request is stored. Its reason is derived again on a retry, because reasons are specific to a version and the state
//! is shared by all versions.

use crate::{
    form::is_default,
    limits::{REFUSALS_MAX, REQUESTS_MAX},
    outcome::Outcome,
};
use imbl::{OrdMap, OrdSet, Vector};
use serde::{Deserialize, Serialize};

/// Separates the parts of a bound request ID: the client's ID, a hash of its user, and a hash of its request.
const SEPARATOR: char = '\u{1f}';
const HASH_DIGITS: usize = 16;

/// Returns the text that binds a client's ID to its user and its content, when appended to it.
#[must_use]
pub fn binding(user: &str, content: &[u8]) -> String {
    [user.as_bytes(), content]
        .map(|it| format!("{SEPARATOR}{:.HASH_DIGITS$}", blake3::hash(it).to_hex().as_str()))
        .concat()
}

fn without_hash(id: &str) -> Option<&str> {
    id.rsplit_once(SEPARATOR).filter(|(_, hash)| hash.len() == HASH_DIGITS).map(|(rest, _)| rest)
}

/// Returns an ID as its client has sent it.
#[must_use]
pub fn client_id(id: &str) -> &str {
    without_hash(id).and_then(without_hash).unwrap_or(id)
}

/// The results of the most recent requests, by request id.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct RequestTable {
    answers: OrdMap<String, Answer>,
    order: Vector<String>,
    /// Ids of rejected requests, recorded from feature level 4.
    #[serde(default, skip_serializing_if = "is_default")]
    refused: Refused,
}

/// The stored result of an accepted request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// BLAKE3 hash of the command that was submitted under this request ID.
    pub command_hash: [u8; 32],
    /// Outcome of the request's first execution, which is returned again on a retry.
    pub outcome: Outcome,
}

/// Ids of rejected requests, oldest first.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(from = "Vector<String>", into = "Vector<String>")]
struct Refused {
    order: Vector<String>,
    ids: OrdSet<String>,
}

impl From<Vector<String>> for Refused {
    fn from(order: Vector<String>) -> Self {
        Self { ids: order.iter().cloned().collect(), order }
    }
}

impl From<Refused> for Vector<String> {
    fn from(refused: Refused) -> Self {
        refused.order
    }
}

impl RequestTable {
    /// Returns the stored result of an accepted request.
    #[must_use]
    pub fn get(&self, request_id: &str) -> Option<&Answer> {
        self.answers.get(request_id)
    }

    /// Returns whether the request with this id is recorded as rejected.
    #[must_use]
    pub fn is_refused(&self, request_id: &str) -> bool {
        self.refused.ids.contains(without_hash(request_id).unwrap_or(request_id))
    }

    /// Returns whether a client's ID has an outcome that was recorded without a binding.
    #[must_use]
    pub fn is_unbound(&self, id: &str) -> bool {
        !id.contains(SEPARATOR) && (self.get(id).is_some() || self.is_refused(id))
    }

    /// Returns whether the user of a bound ID has used it for a request with other content.
    #[must_use]
    pub fn is_reused(&self, request_id: &str) -> bool {
        let Some(prefix) = without_hash(request_id) else { return false };
        let first = self.answers.range(format!("{prefix}{SEPARATOR}")..).next();
        first.is_some_and(|(other, _)| other != request_id && without_hash(other) == Some(prefix))
    }

    /// Returns the number of accepted requests whose results are stored.
    #[must_use]
    pub fn len(&self) -> usize {
        self.answers.len()
    }

    /// Returns the number of stored rejections.
    #[must_use]
    pub fn refused_len(&self) -> usize {
        self.refused.order.len()
    }

    /// Returns whether the table has no recorded outcome of any client request.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.answers.is_empty()
    }

    pub(crate) fn insert(&mut self, request_id: &str, answer: Answer) {
        if self.answers.insert(request_id.to_owned(), answer).is_none() {
            self.order.push_back(request_id.to_owned());
        }
        while self.order.len() > REQUESTS_MAX {
            if let Some(oldest) = self.order.pop_front() {
                self.answers.remove(&oldest);
            }
        }
    }

    /// Records a rejected request. A request without an id can't be retried and is not recorded.
    pub(crate) fn refuse(&mut self, request_id: &str) {
        let (refused, request_id) = (&mut self.refused, without_hash(request_id).unwrap_or(request_id));
        if request_id.is_empty() || refused.ids.insert(request_id.to_owned()).is_some() {
            return;
        }
        refused.order.push_back(request_id.to_owned());
        while refused.order.len() > REFUSALS_MAX {
            if let Some(oldest) = refused.order.pop_front() {
                refused.ids.remove(&oldest);
            }
        }
    }
}
