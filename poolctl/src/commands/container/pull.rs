//! `poolctl container pull` and `container import`, which turn images into templates.

use crate::{
    client::{call, new_meta},
    commands::template::archive::{self, follow},
    failure::Failure,
    input::STANDARD,
    reference,
    session::Session,
    wait,
};
use clap::{Args, ValueEnum, ValueHint};
use proto::TaskId;
use proto::v1::{
    ContainerImageProgress, ImportContainerImageRequest, NewTemplate, PullImageRequest, TemplateRef,
    container_image_service_client::ContainerImageServiceClient,
    template_service_client::TemplateServiceClient,
};
use std::path::{Path, PathBuf};

const ARCHIVE_ENDINGS: [&str; 6] = [".tar", ".tgz", ".tar.gz", ".tar.xz", ".tar.zst", ".tar.bz2"];

/// When the registry is asked for an image.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum Policy {
    /// Only if the pool does not have the image
    Missing,
    /// Also to check whether the tag has a new image
    Always,
}

#[derive(Debug, Default, Args)]
struct Destination {
    /// Name of the template [default: derived from the image]
    #[arg(long, value_parser = reference::name)]
    name: Option<String>,
    /// Number of replicas of the image and of its containers' root disks [default: the pool's replicas-default]
    #[arg(long, value_parser = reference::whole(1, u32::MAX))]
    replicas: Option<u32>,
}

#[derive(Debug, Args)]
pub struct PullArguments {
    /// Image, such as nginx:1.27 or registry.example:5000/team/app:2
    #[arg(value_name = "REFERENCE", value_parser = reference::name)]
    image: String,
    #[command(flatten)]
    destination: Destination,
}

#[derive(Debug, Args)]
pub struct ImportArguments {
    /// Archive, optionally compressed with gzip, xz, zstd or bzip2, or `-` for standard input
    #[arg(value_hint = ValueHint::FilePath)]
    file: PathBuf,
    /// Image to import if the archive has several, or the reference for an image without one
    #[arg(long, value_name = "REFERENCE", value_parser = reference::name)]
    image: Option<String>,
    #[command(flatten)]
    destination: Destination,
}

/// Returns the path if an image argument names an archive. Only the text decides, so that a file in the current
/// directory never replaces an image.
pub fn archive_path(image: &str) -> Option<&Path> {
    let is_path = image == STANDARD
        || image.starts_with(['/', '.'])
        || ARCHIVE_ENDINGS.iter().any(|it| image.ends_with(it));
    let prefixed = ["docker-archive:", "oci-archive:"].iter().find_map(|prefix| image.strip_prefix(prefix));
    prefixed.or(is_path.then_some(image)).map(Path::new)
}

/// Returns the name of the ready template for a reference, a template or an archive.
pub async fn template_of(image: &str, policy: Policy, session: &Session) -> Result<String, Failure> {
    let last = match archive_path(image) {
        Some(file) => archive::import(file, ImportContainerImageRequest::default(), session).await?,
        None => download(image, policy, Destination::default(), session).await?,
    };
    ready(last, session).await
}

pub async fn pull(arguments: PullArguments, session: &mut Session) -> Result<(), Failure> {
    let last = download(&arguments.image, Policy::Always, arguments.destination, session).await?;
    report(last, session).await
}

pub async fn import(arguments: ImportArguments, session: &mut Session) -> Result<(), Failure> {
    let ImportArguments { file, image, destination: Destination { name, replicas } } = arguments;
    let request = ImportContainerImageRequest {
        template: name.map(|name| NewTemplate { name, ..NewTemplate::default() }),
        reference: image.unwrap_or_default(),
        replicas: replicas.unwrap_or(0),
        ..Default::default()
    };
    report(archive::import(&file, request, session).await?, session).await
}

async fn download(
    image: &str,
    policy: Policy,
    destination: Destination,
    session: &Session,
) -> Result<ContainerImageProgress, Failure> {
    let request = PullImageRequest {
        meta: new_meta(),
        reference: image.to_owned(),
        policy: reference::word(policy),
        template: destination.name.unwrap_or_default(),
        replicas: destination.replicas.unwrap_or(0),
    };
    let parts = call!(session.client, ContainerImageServiceClient, pull, request).await?;
    follow(parts, &format!("image {image}"), session).await
}

async fn ready(last: ContainerImageProgress, session: &Session) -> Result<String, Failure> {
    if let Some(task) = last.task {
        let object = format!("template {}", last.template);
        wait::task(&session.client, TaskId(task.id), &object, "creating the template").await?;
    }
    Ok(last.template)
}

async fn report(last: ContainerImageProgress, session: &mut Session) -> Result<(), Failure> {
    let verb = if last.task.is_some() { "now has" } else { "already has" };
    let request = TemplateRef { r#ref: ready(last, session).await? };
    let template = call!(session.client, TemplateServiceClient, show, request).await?;
    let image = archive::image_of(&template);
    let name = if image.reference.is_empty() { "the image" } else { &image.reference };
    session.output.changed(&template, &format!("template {} {verb} {name} ({})", template.name, image.digest))
}
