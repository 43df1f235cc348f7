//! Adds the sets of `poolctl apply` that own an object to the output of `show`.

use crate::{client::call, failure::Failure, output::Object, session::Session};
use proto::v1::{ShowSetsRequest, metadata_service_client::MetadataServiceClient};
use serde::Serialize;

/// An object with the sets that own it.
#[derive(Serialize)]
struct Owned<'a, T> {
    #[serde(flatten)]
    object: &'a T,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    sets: Vec<String>,
}

impl<T: Object> Object for Owned<'_, T> {
    const KIND: &'static str = T::KIND;
    const COLUMNS: &'static [&'static str] = T::COLUMNS;
    const WIDE: &'static [&'static str] = T::WIDE;
    const WHEN_SET: &'static [&'static str] = T::WHEN_SET;
    const TECHNICAL: &'static [&'static str] = T::TECHNICAL;
    const LONG: &'static [&'static str] = T::LONG;

    fn name(&self) -> String {
        self.object.name()
    }

    fn cells(&self) -> Vec<String> {
        self.object.cells()
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        let owners = (!self.sets.is_empty()).then(|| ("OWNED BY SET", self.sets.join(", ")));
        self.object.details().into_iter().chain(owners).collect()
    }
}

/// Shows an object with the sets that own it. `kind` is the word for it in the API, such as `backup plan`.
///
/// # Errors
/// Fails if the pool does not answer, or the output can't be written.
pub async fn show_owned<T: Object>(session: &mut Session, kind: &str, object: &T) -> Result<(), Failure> {
    let name = format!("{kind} {}", object.name());
    let request = ShowSetsRequest { object: name.clone() };
    let all = call!(session.client, MetadataServiceClient, show_sets, request).await?.sets;
    let sets = all.into_iter().filter(|set| set.objects.contains(&name)).map(|set| set.name).collect();
    session.output.show(&Owned { object, sets })
}
