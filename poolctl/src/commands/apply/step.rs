//! A step of a plan, which is also an item of the command's output.

use super::{
    manifest::Manifest,
    place::Place,
    schema::{IMAGE, Kind},
    settings::{Settings, show},
};
use crate::{cells::printable, failure::Failure, output::Object};
use serde::Serialize;
use serde_json::Value;
use std::cmp::Reverse;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    Create,
    Change,
    Start,
    Stop,
    Delete,
    /// `--prune` spares the object.
    Keep,
    Unchanged,
}

impl Action {
    pub fn is_change(self) -> bool {
        !matches!(self, Self::Keep | Self::Unchanged)
    }

    /// Returns the words for the planned and for the completed action.
    pub fn words(self) -> [&'static str; 2] {
        match self {
            Self::Create => ["to create", "created"],
            Self::Change => ["to change", "changed"],
            Self::Start => ["to start", "started"],
            Self::Stop => ["to stop", "stopped"],
            Self::Delete => ["to delete", "deleted"],
            Self::Keep => ["kept"; 2],
            Self::Unchanged => ["unchanged"; 2],
        }
    }
}

/// The phases of a run, in order. A step depends only on steps of earlier phases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    Stop,
    Networks,
    /// These may have another network as their exit.
    PrivateNetworks,
    Firewalls,
    Secrets,
    Volumes,
    /// VMs give up the devices that other VMs get.
    Release,
    Vms,
    /// The disks that were created with a VM get their settings.
    OwnDisks,
    Groups,
    BackupPlans,
    /// One round for each level of dependencies between containers.
    Start(usize),
    Prune(Reverse<Kind>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    Planned,
    Done,
    Failed,
    Skipped,
}

/// The way in which a changed setting reaches a guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Effect {
    Now,
    HotPlug,
    Reboot,
    /// The step restarts a container.
    Restart,
}

#[derive(Debug, Clone, Serialize)]
pub struct Difference {
    pub field: &'static str,
    pub from: Value,
    pub to: Value,
    pub effect: Effect,
}

/// The sets that an object joins and leaves with a step.
#[derive(Debug, Clone, Default)]
pub struct OwnerChange {
    pub joins: Option<String>,
    pub leaves: Vec<String>,
}

#[derive(Debug, Clone, Serialize)]
pub struct Step {
    pub kind: Kind,
    pub name: String,
    pub action: Action,
    pub outcome: Outcome,
    #[serde(flatten)]
    pub place: Option<Place>,
    pub fields: Vec<Difference>,
    /// The settings of a VM that wait for a reboot after this step, named as in `Vm.pending`.
    pub pending: Vec<String>,
    /// The reason why the step failed or the object is kept.
    pub cause: String,
    /// Whether the step deletes a volume into the trash.
    #[serde(skip)]
    pub is_recoverable: bool,
    /// Whether the disks that the step removes stay in the guest until its next boot.
    #[serde(skip)]
    pub keeps_disks: bool,
    #[serde(skip)]
    pub owners: OwnerChange,
    #[serde(skip)]
    pub phase: Phase,
    #[serde(skip)]
    pub current: Settings,
    /// The labels that the files give to a VM's disks. The pool passes a change of the VM's labels on to its disks.
    #[serde(skip)]
    pub disk_labels: Vec<(String, Value)>,
    /// Absent for an object that the files don't have.
    #[serde(skip)]
    pub manifest: Option<Manifest>,
}

impl Step {
    pub fn new(kind: Kind, name: &str, action: Action, phase: Phase) -> Self {
        Self {
            kind,
            name: name.to_owned(),
            action,
            outcome: Outcome::Planned,
            place: None,
            fields: Vec::new(),
            pending: Vec::new(),
            cause: String::new(),
            is_recoverable: false,
            keeps_disks: false,
            owners: OwnerChange::default(),
            phase,
            current: Settings::default(),
            disk_labels: Vec::new(),
            manifest: None,
        }
    }

    /// Returns the step that takes an object from `current` to its manifest.
    pub fn between(current: Option<Settings>, manifest: &Manifest, phase: Phase) -> Self {
        let (is_new, current, wanted) = (current.is_none(), current.unwrap_or_default(), &manifest.settings);
        let keys = manifest.kind.settings().iter().map(|(key, _)| *key).filter(|key| *key != "power");
        let difference = |field| {
            let to = match field {
                // These may hold secrets, and the output ends up in logs.
                "seed.user_data" | "seed.network_config" => {
                    format!("({} bytes)", wanted.text(field).len()).into()
                }
                _ => wanted.value(field).clone(),
            };
            Difference { field, from: current.value(field).clone(), to, effect: Effect::Now }
        };
        // These can be on by default, so turning them off in a new VM is a difference.
        let is_switch =
            |key: &str| matches!(key, "freeze" | "pc.tpm" | "pc.secure_boot") && wanted.0.contains_key(key);
        let fields: Vec<_> = keys
            .filter(|key| wanted.changes(&current, key) || is_new && is_switch(key))
            .map(difference)
            .collect();
        let action = match fields.as_slice() {
            _ if is_new => Action::Create,
            [] => Action::Unchanged,
            _ => Action::Change,
        };
        let step = Self::new(manifest.kind, &manifest.name, action, phase);
        Self {
            fields,
            current,
            place: Some(manifest.place.clone()),
            manifest: Some(manifest.clone()),
            ..step
        }
    }

    pub fn changed(&self) -> Vec<&'static str> {
        self.fields.iter().map(|difference| difference.field).collect()
    }

    pub fn changes_container(&self) -> bool {
        self.changed().iter().any(|key| key.starts_with("container."))
    }

    /// Returns whether the step starts or restarts a container.
    pub fn boots_container(&self) -> bool {
        let is_container = self.manifest.as_ref().is_some_and(|it| it.lines.contains_key(IMAGE));
        (self.action == Action::Start && is_container)
            || self.fields.iter().any(|it| it.effect == Effect::Restart)
    }

    /// Adds the step's place in the files to a failure.
    pub fn locate(&self, failure: Failure) -> Failure {
        match (&self.manifest, self.action) {
            (Some(manifest), Action::Start | Action::Stop) => manifest.locate(failure, &["power"]),
            (Some(manifest), _) => manifest.locate(failure, &self.changed()),
            (None, _) => Failure { object: format!("{} {}", self.kind.word(), self.name), ..failure },
        }
    }

    /// Describes the step in lines; empty if there is nothing to report.
    pub fn text(&self) -> String {
        let [planned, done] = self.action.words();
        let verdict = match (self.action, self.outcome) {
            (Action::Unchanged, _) if self.pending.is_empty() => return String::new(),
            (Action::Keep, _) => format!("{done}, since {}", self.cause),
            (Action::Unchanged, _) | (_, Outcome::Done) => done.to_owned(),
            (_, Outcome::Planned) => planned.to_owned(),
            (_, Outcome::Failed) => format!("failed {planned}"),
            (_, Outcome::Skipped) => format!("not {done}"),
        };
        let mut text = format!("{} {}: {verdict}", self.kind.word(), self.name);
        if matches!(
            (self.action, self.outcome),
            (_, Outcome::Failed | Outcome::Skipped) | (Action::Create, Outcome::Done)
        ) {
            return text + "\n";
        }
        if !self.pending.is_empty() {
            text += &format!("; needs a reboot for {}", self.pending.join(", "));
        }
        for Difference { field, from, to, effect } in &self.fields {
            let from = if from.is_null() { String::new() } else { show(field, from) + " -> " };
            let effect = match effect {
                Effect::Now => "",
                Effect::HotPlug => " (hot-plug)",
                Effect::Reboot => " (at the next boot)",
                Effect::Restart => " (with a restart)",
            };
            text += &format!("\n    {field}: {}{effect}", printable(&(from + &show(field, to))));
        }
        text + "\n"
    }
}

impl Object for Step {
    const KIND: &'static str = "Step";
    const COLUMNS: &'static [&'static str] = &["STEP"];
    const WIDE: &'static [&'static str] = &[];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn cells(&self) -> Vec<String> {
        vec![self.text()]
    }
}
