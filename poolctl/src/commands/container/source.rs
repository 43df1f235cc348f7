//! Resolves an image argument to the template version that a container's root is cloned from.

use super::pull::{self, Policy};
use crate::{
    client::call,
    failure::{Exit, Failure},
    session::Session,
};
use proto::v1::{self, template_service_client::TemplateServiceClient};

pub struct Source {
    /// The template, as NAME@VERSION.
    pub template: String,
    pub image: v1::ContainerImage,
}

impl Source {
    /// Pulls the image if necessary.
    pub async fn resolve(image: &str, policy: Policy, session: &Session) -> Result<Self, Failure> {
        let template = pull::template_of(image, policy, session).await?;
        let (name, number) =
            template.split_once('@').map_or((&*template, None), |(name, it)| (name, Some(it)));
        let request = v1::TemplateRef { r#ref: name.to_owned() };
        let versions = call!(session.client, TemplateServiceClient, show, request).await?.versions;
        let version =
            versions.into_iter().find(|it| number.is_none_or(|number| number.parse() == Ok(it.number)));
        let source = |version: v1::TemplateVersion| {
            Some(Self {
                template: format!("{name}@{}", version.number),
                image: version.spec?.container?.image?,
            })
        };
        version.and_then(source).ok_or_else(|| {
            Failure::new(
                Exit::Blocked,
                "NOT_A_CONTAINER",
                "",
                format!("template {template} is not a container image"),
            )
            .with_remedy("`poolctl template list` shows the images")
        })
    }
}
