//! The gRPC service `MetadataService`: labels, descriptions and protection.

use pool_state::{
    PoolState,
    command::{MetadataChange, MetadataCommand},
    scope::HIDDEN,
    state::{Labelled, Metadata, SetMember},
};
use poold_core::{
    auth::require_user,
    context::NodeContext,
    status::{detailed, found},
};
use proto::{
    labels::{LabelError, check_description, check_key, check_labels},
    v1::{self, SetMetadataRequest, metadata_service_server::MetadataService, set_metadata_request::Object},
};
use std::collections::BTreeMap;
use tonic::{Code, Request, Response, Status};

/// gRPC service `MetadataService`.
pub struct MetadataApi(pub NodeContext);

fn change_of(request: SetMetadataRequest) -> Result<MetadataChange, LabelError> {
    let SetMetadataRequest { labels, remove_labels, description, protected, .. } = request;
    check_labels(&labels)?;
    description.as_deref().map_or(Ok(()), check_description)?;
    remove_labels.iter().try_for_each(|key| check_key(key))?;
    if let Some(key) = remove_labels.iter().find(|key| labels.contains_key(*key)) {
        return Err(LabelError::Repeated(key.clone()));
    }
    let set = labels.into_iter().map(|(key, value)| (key, Some(value)));
    let labels = set.chain(remove_labels.into_iter().map(|key| (key, None))).collect();
    Ok(MetadataChange { labels, description, protected })
}

/// Returns the objects that the caller's sets can own, with their names in the API.
fn ownable(state: &PoolState) -> impl Iterator<Item = (SetMember, String)> {
    let is_limited = !poold_core::scope::current().is_empty();
    let own = state.set_candidates().filter(move |(member, _, name)| {
        *name != HIDDEN && (!is_limited || matches!(member, SetMember::Vm(_) | SetMember::Volume(_)))
    });
    own.map(|(member, kind, name)| (member, format!("{kind} {name}")))
}

fn sets(state: &PoolState) -> Vec<v1::ApplySet> {
    let names = std::cell::LazyCell::new(|| ownable(state).collect::<BTreeMap<_, _>>());
    let sets = state.apply_sets.iter().map(|(name, members)| v1::ApplySet {
        name: name.clone(),
        objects: members.iter().filter_map(|it| names.get(it).cloned()).collect(),
    });
    sets.filter(|set| !set.objects.is_empty()).collect()
}

/// Returns the sets that own an object, each with only that object.
fn owners(state: &PoolState, object: &str) -> Vec<v1::ApplySet> {
    let Some((word, name)) = object.rsplit_once(' ').filter(|(_, name)| *name != HIDDEN) else {
        return Vec::new();
    };
    let member = state.set_candidates().find(|(_, kind, candidate)| *kind == word && *candidate == name);
    let owning =
        state.apply_sets.iter().filter(|(_, set)| member.is_some_and(|(member, ..)| set.contains(&member)));
    owning.map(|(name, _)| v1::ApplySet { name: name.clone(), objects: vec![object.to_owned()] }).collect()
}

#[tonic::async_trait]
impl MetadataService for MetadataApi {
    async fn set(&self, request: Request<SetMetadataRequest>) -> Result<Response<v1::Metadata>, Status> {
        let (principal, mut request) = (require_user(&request)?, request.into_inner());
        let state = self.0.read().await?;
        let object = match &request.object {
            Some(Object::Vm(name)) => Labelled::Vm(found(state.resolve_vm(name))?.id),
            Some(Object::Volume(name)) => Labelled::Volume(found(state.resolve_volume(name))?.id),
            Some(Object::Template(name)) => Labelled::Template(found(state.resolve_template(name))?.id),
            None => return Err(Status::invalid_argument("name a vm, a volume or a template")),
        };
        let (meta, (_, name)) = (request.meta.take(), found(state.metadata_of(object))?);
        let change = change_of(request).map_err(|error| {
            detailed(
                Code::InvalidArgument,
                "BAD_METADATA",
                &name,
                "correct it and try again",
                &error.to_string(),
            )
        })?;
        let (_, state) =
            self.0.change(&principal, meta, MetadataCommand::SetMetadata { object, change }.into()).await?;
        let Metadata { labels, description, protected } = found(state.metadata_of(object))?.0.clone();
        Ok(Response::new(v1::Metadata { labels, description, protected }))
    }

    async fn show_sets(
        &self,
        request: Request<v1::ShowSetsRequest>,
    ) -> Result<Response<v1::ApplySets>, Status> {
        require_user(&request)?;
        let sets = match request.into_inner().object {
            object if object.is_empty() => sets(&*self.0.read().await?),
            // Like the object's own `Show`, this needs no quorum.
            object => owners(&*self.0.fresh().await, &object),
        };
        Ok(Response::new(v1::ApplySets { sets }))
    }

    async fn update_set(
        &self,
        request: Request<v1::UpdateSetRequest>,
    ) -> Result<Response<v1::ApplySet>, Status> {
        let (principal, v1::UpdateSetRequest { meta, name, add, remove }) =
            (require_user(&request)?, request.into_inner());
        let members: BTreeMap<_, _> =
            ownable(&*self.0.read().await?).map(|(member, object)| (object, member)).collect();
        let [add, remove] =
            [add, remove].map(|objects| objects.iter().filter_map(|it| members.get(it).copied()).collect());
        let command = MetadataCommand::UpdateSet { name: name.clone(), add, remove };
        let (_, state) = self.0.change(&principal, meta, command.into()).await?;
        Ok(Response::new(sets(&state).into_iter().find(|set| set.name == name).unwrap_or_default()))
    }
}
