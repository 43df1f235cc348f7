//! The ownership of objects by named sets of files. `--prune` takes from a set only what it owns.

use super::{
    current::Current,
    manifest::Manifest,
    schema::Kind,
    step::{Action, Outcome, OwnerChange, Step},
};
use crate::{
    client::{Client, call, new_meta},
    failure::Failure,
};
use proto::v1::{UpdateSetRequest, metadata_service_client::MetadataServiceClient};
use std::collections::{BTreeMap, BTreeSet};

/// Number of objects in one request, which becomes one log entry.
const OBJECTS_MAX: usize = 1000;

/// The options of a run that decide who owns its objects.
#[derive(Debug, Default)]
pub struct Ownership {
    /// The set that `--set` names. Without it, each Compose project is the set of its own objects.
    pub set: Option<String>,
    pub adopts: bool,
}

impl Ownership {
    /// Gives the first step of each object in the files its change of owner. Returns the objects that another set owns, and
    /// that the run would change.
    pub fn plan(&self, steps: &mut [Step], current: &Current) -> Vec<Failure> {
        let changes = steps.iter().filter(|step| step.action.is_change());
        let changed: BTreeSet<_> = changes.map(|step| (step.kind, step.name.clone())).collect();
        let (mut seen, mut errors) = (BTreeSet::new(), Vec::new());
        for step in steps.iter_mut().filter(|step| step.kind != Kind::Secret) {
            let key = (step.kind, step.name.clone());
            if let Some(manifest) = &step.manifest
                && seen.insert(key.clone())
            {
                match self.owner_change(manifest, changed.contains(&key), current) {
                    Ok(change) => step.owners = change,
                    Err(failure) => errors.push(failure),
                }
            }
        }
        errors
    }

    fn owner_change(
        &self,
        manifest: &Manifest,
        is_changed: bool,
        current: &Current,
    ) -> Result<OwnerChange, Failure> {
        let Some(set) = self.set.as_ref().or(manifest.project.as_ref()) else {
            return Ok(OwnerChange::default());
        };
        let (own, others): (Vec<_>, Vec<_>) =
            current.sets_of(manifest.kind, &manifest.name).iter().cloned().partition(|owner| owner == set);
        let joins = own.is_empty().then(|| set.clone());
        let is_new = current.settings(manifest.kind, &manifest.name).is_none();
        match others.first() {
            Some(other) if self.adopts => {
                manifest.warn("name", format!("it passes from set {other} to set {set}"));
                return Ok(OwnerChange { joins, leaves: others });
            }
            _ if is_new || joins.is_none() => {}
            Some(other) if is_changed => {
                let refusal = manifest.blocked("name", "OWNED_BY_OTHER_SET", format!("set {other} owns it"));
                return Err(
                    refusal.with_remedy(format!("choose another name, or pass it to set {set} with --adopt"))
                );
            }
            // Neither set's pruning may take an object that both describe.
            Some(other) => manifest.warn("name", format!("set {set} shares it with set {other}")),
            None if self.adopts || self.set.is_some() => {
                manifest.warn("name", format!("set {set} adopts it"))
            }
            None => {
                manifest
                    .warn("name", format!("project {set} did not create it, and owns it only after --adopt"));
                return Ok(OwnerChange::default());
            }
        }
        Ok(OwnerChange { joins, leaves: Vec::new() })
    }
}

/// Records the changes of owner of these steps, if their objects exist.
pub async fn record(steps: &[Step], client: &Client) -> Result<(), Failure> {
    for steps in steps.chunks(OBJECTS_MAX) {
        let mut requests = BTreeMap::<_, UpdateSetRequest>::new();
        // A creation may fail after its object has come to exist.
        let was_tried = |step: &&Step| {
            step.outcome == Outcome::Done || (step.action, step.outcome) == (Action::Create, Outcome::Failed)
        };
        for step in steps.iter().filter(was_tried) {
            let object = format!("{} {}", step.kind.word(), step.name);
            if let Some(set) = &step.owners.joins {
                requests.entry(set).or_default().add.push(object.clone());
            }
            for set in &step.owners.leaves {
                requests.entry(set).or_default().remove.push(object.clone());
            }
        }
        for (set, request) in requests {
            let request = UpdateSetRequest { meta: new_meta(), name: set.clone(), ..request };
            call!(client, MetadataServiceClient, update_set, request).await?;
        }
    }
    Ok(())
}
