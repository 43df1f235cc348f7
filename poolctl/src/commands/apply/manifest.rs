//! An object as a file describes it.

use super::{
    place::Place,
    schema::{Kind, short},
    settings::Settings,
};
use crate::failure::{Exit, Failure};
use serde_json::Value;
use std::{collections::BTreeMap, fmt::Display};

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
}

#[derive(Debug, Clone)]
pub struct Overridden {
    pub key: &'static str,
    pub value: Value,
    pub line: usize,
}

impl Manifest {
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
