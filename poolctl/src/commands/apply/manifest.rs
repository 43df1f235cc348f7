//! An object as a file describes it.

use super::{
    folder::Folder,
    place::Place,
    schema::{Kind, short},
    settings::Settings,
};
use crate::failure::{Exit, Failure};
use serde::Serialize;
use serde_json::Value;
use std::{collections::BTreeMap, fmt::Display, sync::Arc};

#[derive(Debug, Clone)]
pub struct Manifest {
    pub kind: Kind,
    pub name: String,
    pub place: Place,
    pub settings: Settings,
    /// The line of each field.
    pub lines: BTreeMap<&'static str, usize>,
    /// Top-level settings that `spec` overrides with another value.
    pub overridden: Vec<Overridden>,
    /// Whether a pool has printed the object. It then has values that this pool chose.
    pub is_printed: bool,
    /// The status field `state` of a VM.
    pub state: String,
    /// Whether this is a volume of a template, of saved memory or of firmware.
    pub is_internal: bool,
    /// Present for a container from a Compose file.
    pub service: Option<Service>,
    /// The content of a secret. Its setting `content`, which is printed, is only a placeholder.
    pub secret: Vec<u8>,
    /// The Compose project whose file describes the object.
    pub project: Option<String>,
    /// The local folders that are copied into a container's volumes.
    pub folders: Vec<Arc<Folder>>,
}

/// The properties of a Compose service that guide a run, and that the pool does not store.
#[derive(Debug, Clone, Default)]
pub struct Service {
    /// The containers to wait for before this one starts.
    pub depends_on: BTreeMap<String, Condition>,
    /// The length of the longest chain of dependencies.
    pub depth: usize,
    /// The mounted volumes that must exist already.
    pub external_volumes: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Condition {
    Started,
    Healthy,
    Completed,
}

#[derive(Debug, Clone)]
pub struct Overridden {
    pub key: &'static str,
    pub value: Value,
    pub line: usize,
}

impl Manifest {
    pub fn new(kind: Kind, name: &str, place: Place) -> Self {
        Self {
            kind,
            name: name.to_owned(),
            place,
            settings: Settings::default(),
            lines: BTreeMap::new(),
            overridden: Vec::new(),
            is_printed: false,
            state: String::new(),
            is_internal: false,
            service: None,
            secret: Vec::new(),
            project: None,
            folders: Vec::new(),
        }
    }

    /// Returns the round in which a VM starts.
    pub fn depth(&self) -> usize {
        self.service.as_ref().map_or(0, |service| service.depth)
    }

    fn object(&self) -> String {
        format!("{} {}", self.kind.word(), self.name)
    }

    /// Returns the place of a field, or that of the object if the field is absent.
    pub fn place_of(&self, key: &str) -> Place {
        self.place.at(self.lines.get(key).copied().unwrap_or(self.place.line))
    }

    pub fn invalid(&self, key: &str, cause: impl Display) -> Failure {
        self.place_of(key).invalid(format!("{}: {cause}", self.object()))
    }

    /// Fails with `cause` unless a rule `holds`.
    pub fn require(&self, holds: bool, key: &str, cause: impl Display) -> Result<(), Failure> {
        if holds { Ok(()) } else { Err(self.invalid(key, cause)) }
    }

    /// Returns the failure for a valid setting that the pool's state does not allow.
    pub fn blocked(&self, key: &str, reason: &str, cause: impl Display) -> Failure {
        Failure { exit: Exit::Blocked, reason: reason.to_owned(), ..self.invalid(key, cause) }
    }

    pub fn warn(&self, key: &str, text: impl Display) {
        self.place_of(key).warn(format!("{}: {text}", self.object()));
    }

    /// Adds a place to the pool's refusal: that of the changed setting which it mentions, or else that of the object.
    pub fn locate(&self, refusal: Failure, changed: &[&str]) -> Failure {
        let message = refusal.cause.to_lowercase().replace(' ', "");
        let is_mentioned =
            |key: &&&str| message.contains(&short(key).trim_start_matches("pc.").replace('_', ""));
        let mentioned: Vec<_> = changed.iter().filter(is_mentioned).copied().collect();
        let key = match (changed, mentioned.as_slice()) {
            ([key], _) | (_, [key]) => key,
            _ => "",
        };
        let cause =
            Failure { object: self.object(), cause: refusal.headline(), ..refusal.clone() }.headline();
        Failure { object: self.place_of(key).to_string(), cause, ..refusal }
    }
}
