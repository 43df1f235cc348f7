//! Records which objects a named set of files owns.

use super::{
    current::Current,
    schema::Kind,
    step::{Action, Outcome, Step},
};
use crate::{
    client::{Client, call, new_meta},
    failure::Failure,
};
use proto::v1::{UpdateSetRequest, metadata_service_client::MetadataServiceClient};

/// Number of objects in one request, which becomes one log entry.
const OBJECTS_MAX: usize = 1000;

/// Adds the objects of the files to the set, and releases those that pruning has left to other sets.
pub async fn record(set: &str, steps: &[Step], current: &Current, client: &Client) -> Result<(), Failure> {
    for steps in steps.chunks(OBJECTS_MAX) {
        let (mut add, mut remove) = (Vec::new(), Vec::new());
        for step in steps.iter().filter(|step| step.kind != Kind::Secret) {
            let (object, owners) =
                (format!("{} {}", step.kind.word(), step.name), current.sets_of(step.kind, &step.name));
            match owners.iter().any(|owner| owner == set) {
                false if step.manifest.is_some() => add.push(object),
                true if step.action == Action::Delete || step.action == Action::Keep && owners.len() > 1 => {
                    remove.extend((step.outcome == Outcome::Done).then_some(object));
                }
                _ => {}
            }
        }
        if !add.is_empty() || !remove.is_empty() {
            let request = UpdateSetRequest { meta: new_meta(), name: set.to_owned(), add, remove };
            call!(client, MetadataServiceClient, update_set, request).await?;
        }
    }
    Ok(())
}
