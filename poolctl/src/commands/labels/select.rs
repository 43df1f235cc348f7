//! `--selector` in lists and bulk actions.

use super::Labeled;
use crate::{
    client::call,
    confirm::confirm,
    failure::{Exit, Failure},
    freshness, reference,
    session::Session,
};
use clap::Args;
use proto::{
    labels::{Labels, Selector},
    v1::{
        self, template_service_client::TemplateServiceClient, vm_service_client::VmServiceClient,
        volume_service_client::VolumeServiceClient,
    },
};

/// The `--selector` option of a list.
#[derive(Debug, Default, Args)]
pub struct LabelFilter {
    /// List only objects with matching labels, such as env=prod,tier!=db
    #[arg(short = 'l', long, value_parser = reference::selector)]
    selector: Option<Selector>,
}

impl LabelFilter {
    pub fn matches(&self, labels: &Labels) -> bool {
        self.selector.as_ref().is_none_or(|selector| selector.matches(labels))
    }

    fn text(&self) -> String {
        self.selector.as_ref().map(ToString::to_string).unwrap_or_default()
    }

    /// Fetches the matching VMs.
    pub async fn vms(&self, session: &Session) -> Result<v1::ListVmsResponse, Failure> {
        let request = v1::ListVmsRequest { selector: self.text(), ..Default::default() };
        call!(session.client, VmServiceClient, list, request).await
    }

    /// Fetches the matching volumes.
    pub async fn volumes(&self, session: &Session) -> Result<v1::ListVolumesResponse, Failure> {
        let request = v1::ListVolumesRequest { selector: self.text(), ..Default::default() };
        call!(session.client, VolumeServiceClient, list, request).await
    }

    /// Fetches the matching templates.
    pub async fn templates(&self, session: &Session) -> Result<v1::ListTemplatesResponse, Failure> {
        let request = v1::ListTemplatesRequest { selector: self.text(), ..Default::default() };
        call!(session.client, TemplateServiceClient, list, request).await
    }
}

impl Labeled {
    /// Returns the names of the objects that a bulk action applies to.
    ///
    /// # Errors
    /// Fails if no object matches, or if the labels may be stale.
    pub async fn select(self, selector: &Selector, session: &Session) -> Result<Vec<String>, Failure> {
        let filter = LabelFilter { selector: Some(selector.clone()) };
        let names: Vec<String> = match self {
            Self::Vm => filter.vms(session).await?.vms.into_iter().map(|it| it.name).collect(),
            Self::Template => {
                filter.templates(session).await?.templates.into_iter().map(|it| it.name).collect()
            }
            Self::Volume => {
                // A negated term such as `!keep` also matches the volumes that the pool manages itself.
                let volumes = filter.volumes(session).await?.volumes.into_iter();
                volumes
                    .filter(|it| !matches!(it.content.as_str(), "template" | "memory"))
                    .map(|it| it.name)
                    .collect()
            }
        };
        freshness::check_result(Ok(()), false)?;
        if names.is_empty() {
            let (object, noun) = (format!("selector {selector}"), self.noun());
            return Err(Failure::new(Exit::NotFound, "NO_MATCH", object, format!("no {noun} matches"))
                .with_remedy(format!("`poolctl {noun} list` shows the labels")));
        }
        Ok(names)
    }
}

/// The VMs that a command acts on.
#[derive(Debug, Args)]
pub struct VmSelection {
    /// Name or ID of each VM
    #[arg(required_unless_present = "selector", value_name = "VM", value_parser = reference::name)]
    pub vms: Vec<String>,
    /// Act on all VMs with matching labels, such as env=prod,tier!=db
    #[arg(short = 'l', long, conflicts_with = "vms", value_parser = reference::selector)]
    pub selector: Option<Selector>,
}

impl VmSelection {
    /// Returns the given names, or those of the matching VMs.
    pub async fn names(&self, session: &Session) -> Result<Vec<String>, Failure> {
        match &self.selector {
            Some(selector) => Labeled::Vm.select(selector, session).await,
            None => Ok(self.vms.clone()),
        }
    }
}

/// Prompts before the objects that a selector has matched are deleted. `extent` continues the question.
pub async fn confirm_deletion(kind: Labeled, names: &[String], extent: &str) -> Result<(), Failure> {
    let plural = if names.len() == 1 { "" } else { "s" };
    let noun = if kind == Labeled::Vm { "VM" } else { kind.noun() };
    let objects = format!("{} {noun}{plural} ({})", names.len(), names.join(", "));
    confirm(&objects, &format!("Delete {objects}{extent}?")).await
}
