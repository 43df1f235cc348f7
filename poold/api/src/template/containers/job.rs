//! Makes a template version from a pulled or uploaded image.

use super::lookup::{Templates, Version, identity};
use crate::views;
use catalogue::confined::{PullOrder, UnpackOrder};
use oci::{Reference, ReferenceError};
use pool_state::spec::VmSpec;
use pool_state::state::{NewTemplate, TemplateSource};
use poold_core::auth::Principal;
use poold_core::status::{detailed, found};
use poold_host::transfers::{ContainerImages, Unpacked, VolumeTransfers, new_template};
use proto::backup::SecretText;
use proto::container::ContainerImage;
use proto::v1::{self, ContainerImageProgress, ImportVolumeHeader, RequestMeta};
use std::path::Path;
use tonic::{Code, Status};

pub fn parse_reference(text: &str) -> Result<Reference, Status> {
    text.parse().map_err(|error: ReferenceError| {
        let object = format!("image {:.300}", text.escape_debug().to_string());
        let remedy = "write an image as in nginx:1.27 or registry.example:5000/team/app:2";
        detailed(Code::InvalidArgument, "BAD_IMAGE_REFERENCE", &object, remedy, &error.to_string())
    })
}

/// Returns the last message for an image that the pool has, or is provisioning.
pub(super) fn existing(templates: &Templates, version: &Version) -> ContainerImageProgress {
    let task = version.task.and_then(|id| templates.state.tasks.get(&id));
    let task = task.map(|task| views::task(&templates.state, task));
    ContainerImageProgress { template: version.name.to_owned(), task, ..Default::default() }
}

/// One pull or import. Its caller runs [`ContainerImages::clean_up`] afterwards.
pub struct Job {
    pub transfers: VolumeTransfers,
    pub principal: Principal,
    pub meta: Option<RequestMeta>,
    /// The template's settings. An empty name is derived from the image.
    pub template: v1::NewTemplate,
    /// Whether a new template is deleted a week after its last container.
    pub automatic: bool,
    pub replicas: u32,
    pub progress: Box<dyn Fn(ContainerImageProgress) + Send + Sync>,
}

impl Job {
    fn phase(&self, phase: &'static str) -> impl Fn(u64, u64) + Sync {
        move |done_bytes, total_bytes| {
            (self.progress)(ContainerImageProgress {
                phase: phase.into(),
                done_bytes,
                total_bytes,
                ..Default::default()
            });
        }
    }

    /// Asks the registry for an image, and imports it unless the pool has its digest.
    pub async fn pull(&self, reference: &Reference) -> Result<ContainerImageProgress, Status> {
        let (images, text) = (ContainerImages(&self.transfers), reference.to_string());
        let folder = images.pull_folder(&text).await?;
        let templates = Templates::read(&self.transfers.context).await?;
        self.checked_template(&templates, ContainerImage { reference: text.clone(), ..Default::default() })?;
        let known = templates.find(&text, &self.template.name);
        let registry = templates.state.registries.get(&reference.registry);
        let login = registry.filter(|it| templates.may_log_in(it));
        let order = PullOrder {
            reference: text.clone(),
            known_digest: known
                .as_ref()
                .and_then(Version::image)
                .map(|it| it.digest.clone())
                .unwrap_or_default(),
            user: login.map(|it| it.user.clone()).unwrap_or_default(),
            password: login.map_or(SecretText(String::new()), |it| it.password.clone()),
            plain_http: registry.is_some_and(|it| it.plain_http),
            ca_pem: registry.map(|it| it.ca_pem.clone()).unwrap_or_default(),
        };
        let added = registry.map(|_| reference.server());
        let Some(digest) = images.pull(&folder, order, added, &self.phase("downloading")).await? else {
            return known
                .map(|it| existing(&templates, &it))
                .ok_or_else(|| Status::internal("the pull returned no image"));
        };
        let object = format!("image {text}");
        let unpacked =
            images.unpack(&object, &folder.path, UnpackOrder::Pulled, &self.phase("unpacking")).await;
        folder.clear().await;
        let mut unpacked = unpacked?;
        (unpacked.image.reference, unpacked.image.digest) = (text.clone(), digest.clone());
        self.import(unpacked, Some(TemplateSource { system: text, entry: String::new(), checksum: digest }))
            .await
    }

    /// Imports the archive in the folder of an upload.
    pub(super) async fn archive(
        &self,
        folder: &Path,
        order: UnpackOrder,
    ) -> Result<ContainerImageProgress, Status> {
        self.checked_template(&Templates::read(&self.transfers.context).await?, ContainerImage::default())?;
        let images = ContainerImages(&self.transfers);
        self.import(images.unpack("the archive", folder, order, &self.phase("unpacking")).await?, None).await
    }

    /// Returns the template for an image. A new version of an image keeps the VM settings of the previous one.
    fn checked_template(&self, templates: &Templates, image: ContainerImage) -> Result<NewTemplate, Status> {
        let mut named = self.template.clone();
        if named.name.is_empty() {
            named.name = templates.derive_name(identity(&image));
        }
        let previous = templates.find(identity(&image), &named.name);
        let mut spec = previous.map_or_else(|| VmSpec::of_container(image.clone()), |it| it.spec.clone());
        if let Some(container) = &mut spec.container {
            container.image = image;
        }
        let visible = self.transfers.context.consensus.local();
        let template = NewTemplate { automatic: self.automatic, ..new_template(&visible, spec, named)? };
        found(visible.check_new_template(&template))?;
        Ok(template)
    }

    async fn import(
        &self,
        unpacked: Unpacked,
        source: Option<TemplateSource>,
    ) -> Result<ContainerImageProgress, Status> {
        let (context, image) = (&self.transfers.context, &unpacked.image);
        let templates = Templates::read(context).await?;
        let known = templates.find(identity(image), &self.template.name);
        if let Some(known) = known.filter(|it| it.image() == Some(image) && self.template.spec.is_none()) {
            return Ok(existing(&templates, &known));
        }
        let template =
            NewTemplate { source: source.map(Box::new), ..self.checked_template(&templates, image.clone())? };
        let (name, meta, replicas) = (template.name.clone(), self.meta.clone(), self.replicas);
        self.phase("importing")(0, 0);
        let header = ImportVolumeHeader { meta, size_bytes: unpacked.bytes, replicas, ..Default::default() };
        let made =
            self.transfers.import_fetched(&self.principal, (header, Some(template)), unpacked.disk).await?;
        if self.template.name.is_empty() {
            // A limited role may have taken the derived name during the import.
            Templates::read(context).await?.check_trusted(&name)?;
        }
        let task = Some(views::task_begun(&made.state, made.outcome)?);
        Ok(ContainerImageProgress { template: name, task, ..Default::default() })
    }
}
