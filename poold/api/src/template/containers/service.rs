//! The gRPC service `ContainerImageService`.

use super::job::{Job, existing, parse_reference};
use super::lookup::Templates;
use crate::template::uploads::lock_upload;
use catalogue::confined::UnpackOrder;
use futures::future::BoxFuture;
use poold_core::{
    auth::{Principal, require_user},
    scope,
};
use poold_host::transfers::{ContainerImages, Uploads, VolumeTransfers};
use proto::v1::{
    ContainerImageProgress, ImportContainerImageRequest, NewTemplate, PullImageRequest, RequestMeta,
    container_image_service_server::ContainerImageService,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

/// Progress messages that are queued for a slow client. Further ones are dropped.
const QUEUED_PARTS: usize = 4;

type Part = Result<ContainerImageProgress, Status>;

/// gRPC service `ContainerImageService`.
pub struct ContainerImageApi(pub VolumeTransfers, pub Uploads);

impl ContainerImageApi {
    /// Runs a job until it ends or the client disconnects. The last message follows the cleanup.
    fn start(
        &self,
        (principal, meta): (Principal, Option<RequestMeta>),
        (template, replicas): (NewTemplate, u32),
        work: impl FnOnce(Job) -> BoxFuture<'static, Part>,
        afterwards: impl FnOnce() + Send + 'static,
    ) -> Response<ReceiverStream<Part>> {
        let (sender, parts) = mpsc::channel(QUEUED_PARTS);
        let (transfers, client) = (self.0.clone(), sender.clone());
        let progress = Box::new(move |part| drop(client.try_send(Ok(part))));
        let work = work(Job {
            transfers: self.0.clone(),
            principal,
            meta,
            template,
            automatic: false,
            replicas,
            progress,
        });
        scope::spawn(async move {
            let last = tokio::select! {
                last = work => last,
                () = sender.closed() => Err(Status::cancelled("the client disconnected")),
            };
            drop(tokio::task::spawn_blocking(afterwards).await);
            ContainerImages(&transfers).clean_up().await;
            drop(sender.send(last).await);
        });
        Response::new(ReceiverStream::new(parts))
    }
}

/// When the registry is asked.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Policy {
    Missing,
    Always,
}

/// Pulls `image`, which is a container template if one has this name, and otherwise a reference.
async fn pull(mut job: Job, image: String, policy: Policy) -> Part {
    let templates = Templates::read(&job.transfers.context).await?;
    let visible = scope::visible(templates.state.clone());
    job.automatic = job.template.name.is_empty();
    if job.automatic
        && let Ok((template, version)) = visible.resolve_version(&image)
        && version.spec.container.is_some()
    {
        templates.check_trusted(&image)?;
        let Some(source) =
            version.source.as_ref().filter(|_| policy == Policy::Always && !image.contains('@'))
        else {
            return Ok(ContainerImageProgress { template: image, ..Default::default() });
        };
        job.template.name.clone_from(&template.name);
        return job.pull(&parse_reference(&source.system)?).await;
    }
    let reference = parse_reference(&image)?;
    match templates.find(&reference.to_string(), &job.template.name) {
        Some(version) if policy == Policy::Missing => Ok(existing(&templates, &version)),
        _ => job.pull(&reference).await,
    }
}

#[tonic::async_trait]
impl ContainerImageService for ContainerImageApi {
    type PullStream = ReceiverStream<Part>;
    type ImportStream = ReceiverStream<Part>;

    async fn pull(&self, request: Request<PullImageRequest>) -> Result<Response<Self::PullStream>, Status> {
        let principal = require_user(&request)?;
        let PullImageRequest { meta, reference, policy, template: name, replicas } = request.into_inner();
        let policy = match policy.as_str() {
            "" | "missing" => Policy::Missing,
            "always" => Policy::Always,
            _ => return Err(Status::invalid_argument("the policy is `missing` or `always`")),
        };
        // A host without a quorum fails here, where clients still try another host.
        if self.0.context.read().await?.resolve_version(&reference).is_err() {
            parse_reference(&reference)?;
        }
        let template = NewTemplate { name, ..NewTemplate::default() };
        Ok(self.start(
            (principal, meta),
            (template, replicas),
            |job| Box::pin(pull(job, reference, policy)),
            || {},
        ))
    }

    async fn import(
        &self,
        request: Request<ImportContainerImageRequest>,
    ) -> Result<Response<Self::ImportStream>, Status> {
        let principal = require_user(&request)?;
        let ImportContainerImageRequest { meta, upload, kind, template, reference, replicas } =
            request.into_inner();
        let (template, upload) = (template.unwrap_or_default(), lock_upload(&self.1, &upload).await?);
        let (folder, file) = (upload.folder().to_owned(), upload.file().to_owned());
        let order = match kind.as_str() {
            "" | "application" => UnpackOrder::Archive { file, image: reference },
            "system" if !template.name.is_empty() => UnpackOrder::Root { file },
            _ => {
                return Err(Status::invalid_argument(
                    "the kind is `application`, or `system` with a template's name",
                ));
            }
        };
        Ok(self.start(
            (principal, meta),
            (template, replicas),
            |job| Box::pin(async move { job.archive(&folder, order).await }),
            || upload.remove(),
        ))
    }
}
