//! Turns an image argument into a template.

use crate::{
    client::{call, new_meta},
    failure::Failure,
    reference,
    session::Session,
    wait,
};
use clap::ValueEnum;
use proto::{
    TaskId,
    v1::{self, container_image_service_client::ContainerImageServiceClient},
};

/// When the registry is asked for an image.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum Policy {
    Missing,
    Always,
}

/// Pulls an image if necessary, and returns the name of its template.
pub async fn template_of(image: &str, policy: Policy, session: &Session) -> Result<String, Failure> {
    let (reference, policy) = (image.to_owned(), reference::word(policy));
    let request = v1::PullImageRequest { meta: new_meta(), reference, policy, ..Default::default() };
    let mut stream = call!(session.client, ContainerImageServiceClient, pull, request).await?;
    let mut last = v1::ContainerImageProgress::default();
    while let Some(progress) = stream.message().await? {
        last = progress;
    }
    if let Some(task) = last.task {
        wait::task(&session.client, TaskId(task.id), image, "importing").await?;
    }
    Ok(last.template)
}
