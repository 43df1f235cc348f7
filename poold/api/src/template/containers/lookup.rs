//! Finds the template of an image, and names new ones.
//!
//! A limited role chooses the names and references of its own templates freely. So a caller only gets templates that
//! are shared, which no limited role can change, or that belong to exactly its own scope.

use oci::Reference;
use pool_state::{PoolState, spec::VmSpec, state::Product};
use poold_core::{context::NodeContext, scope, status::detailed};
use proto::container::ContainerImage;
use proto::labels::{Labels, format_pairs};
use proto::{TaskId, TemplateId, limits::is_valid_name};
use std::sync::Arc;
use tonic::{Code, Status};

/// Length of a derived name before its hash.
const STEM_BYTES_MAX: usize = 50;

/// All templates of the pool, since names are unique across scopes.
pub struct Templates {
    pub state: Arc<PoolState>,
    scope: Labels,
}

/// A template's newest version, or one that is being provisioned.
pub struct Version<'a> {
    pub name: &'a str,
    pub spec: &'a VmSpec,
    pub task: Option<TaskId>,
    created_ms: u64,
    owner: Labels,
}

impl Version<'_> {
    pub fn image(&self) -> Option<&ContainerImage> {
        self.spec.container.as_ref().map(|container| &container.image)
    }

    /// Returns whether this is a version of the image with this [`identity`].
    pub fn is_of(&self, wanted: &str) -> bool {
        self.image().is_some_and(|image| identity(image) == wanted)
    }
}

/// Returns an image's reference, or its digest if it has none.
pub fn identity(image: &ContainerImage) -> &str {
    if image.reference.is_empty() { &image.digest } else { &image.reference }
}

impl Templates {
    pub async fn read(context: &NodeContext) -> Result<Self, Status> {
        let scope = scope::current();
        Ok(Self { state: scope::within(Labels::new(), context.read()).await?, scope })
    }

    fn versions(&self) -> impl Iterator<Item = Version<'_>> {
        let state = &self.state;
        let ready = state.templates.values().map(|it| Version {
            name: &it.name,
            spec: &it.newest().spec,
            task: None,
            created_ms: it.newest().created_ms,
            owner: state.access_labels(&it.metadata.labels),
        });
        ready.chain(state.provisionings.values().filter_map(|it| {
            let Product::Template(new) = &it.product else { return None };
            let template = state.templates.values().find(|template| template.name == new.name);
            let metadata = template.map_or(&state.tasks.get(&it.task)?.metadata, |it| &it.metadata);
            let owner = state.access_labels(&metadata.labels);
            Some(Version {
                name: &new.name,
                spec: &new.spec,
                task: Some(it.task),
                created_ms: u64::MAX,
                owner,
            })
        }))
    }

    /// Returns the latest trusted version of an image, in the template `name` unless that is empty.
    pub fn find(&self, identity: &str, name: &str) -> Option<Version<'_>> {
        // A limited role can't watch the task of a shared template.
        let trusted =
            self.versions().filter(|it| it.owner == self.scope || (it.owner.is_empty() && it.task.is_none()));
        let named = |it: &Version| it.name == name;
        let found = match name {
            "" => trusted.filter(|it| it.is_of(identity)).max_by_key(|it| it.created_ms),
            // A caller without a scope may name any template.
            _ if self.scope.is_empty() => self.versions().filter(named).last(),
            _ => trusted.filter(named).last(),
        };
        found.filter(|it| it.is_of(identity))
    }

    /// Fails if the template `name` belongs to another scope than the caller's.
    pub fn check_trusted(&self, name: &str) -> Result<(), Status> {
        if self.versions().all(|it| it.name != name || it.owner.is_empty() || it.owner == self.scope) {
            return Ok(());
        }
        let remedy = "to use that template, give its ID or NAME@VERSION; to pull an image, give its tag";
        let cause = "a role with another selector can change this template";
        Err(detailed(
            Code::FailedPrecondition,
            "TEMPLATE_UNTRUSTED",
            &format!("template {name}"),
            remedy,
            cause,
        ))
    }

    /// Returns the name of the caller's own template for an image: `nginx-1.27` for a shared official image, and with
    /// a hash for any other.
    pub fn derive_name(&self, identity: &str) -> String {
        let reference = identity.parse::<Reference>().ok().filter(|_| identity.contains('/'));
        let mut stem = reference.map_or("image".to_owned(), |it| {
            let tag = it.version.split(':').next().unwrap_or_default();
            format!("{}-{tag}", it.repository.rsplit('/').next().unwrap_or_default())
        });
        let is_official = identity.starts_with("docker.io/library/") && !identity.contains('@');
        let plain = (is_official && self.scope.is_empty()).then(|| stem.clone());
        stem.truncate(STEM_BYTES_MAX);
        let hashed = (0_u32..).map(|attempt| {
            let hash = blake3::hash(format!("{identity} {} {attempt}", format_pairs(&self.scope)).as_bytes());
            format!("{stem}-{:.8}", hash.to_hex())
        });
        let is_usable = |name: &String| {
            self.versions().all(|it| it.name != name || (it.owner == self.scope && it.is_of(identity)))
        };
        let plain = plain.filter(|name| is_valid_name(name) && name.parse::<TemplateId>().is_err());
        plain.into_iter().chain(hashed).find(is_usable).unwrap_or_default()
    }
}

impl Templates {
    /// Returns whether the caller may pull with a registry's login.
    pub fn may_log_in(&self, registry: &pool_state::state::Registry) -> bool {
        self.scope.is_empty()
            || registry
                .shared_with
                .as_ref()
                .is_none_or(|all| all.iter().any(|it| pool_state::scope::covers(it, &self.scope)))
    }
}
