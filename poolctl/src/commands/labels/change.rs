//! The `label` commands, and the metadata options of `create` and `set`.

use super::Labeled;
use crate::{
    batch,
    client::{call, new_meta},
    failure::{Exit, Failure},
    reference,
    session::Session,
};
use clap::Args;
use proto::{
    labels::{LabelError, Selector, check_description, check_key, format_pairs, parse_pairs},
    v1::{
        self, SetMetadataRequest, metadata_service_client::MetadataServiceClient,
        set_metadata_request::Object, template_service_client::TemplateServiceClient,
        vm_service_client::VmServiceClient, volume_service_client::VolumeServiceClient,
    },
};

/// Metadata options of a `create` command.
#[derive(Debug, Default, Args)]
pub struct NewMetadata {
    /// Label to set; may be repeated or a comma-separated list
    #[arg(long = "label", value_name = "KEY=VALUE")]
    labels: Vec<String>,
    /// Description, as free text
    #[arg(long, value_name = "TEXT", value_parser = description)]
    description: Option<String>,
    /// Protect against deletion and revert
    #[arg(long)]
    protect: bool,
}

/// Metadata options of a `set` command.
#[derive(Debug, Default, Args)]
pub struct SetMetadata {
    /// KEY=VALUE to set a label, KEY- to remove it; may be repeated or a comma-separated list
    #[arg(long = "label", value_name = "LABEL")]
    labels: Vec<String>,
    /// Description, as free text; "" removes it
    #[arg(long, value_name = "TEXT", value_parser = description)]
    description: Option<String>,
    /// Protect against deletion and revert
    #[arg(long)]
    protect: bool,
    /// Allow deletion and revert again
    #[arg(long, conflicts_with = "protect")]
    unprotect: bool,
}

/// Arguments of a `label` command that follow the object's name.
#[derive(Debug, Args)]
pub struct LabelArguments {
    /// KEY=VALUE to set a label, KEY- to remove it
    #[arg(required_unless_present = "selector")]
    labels: Vec<String>,
    /// Change all objects with matching labels, such as env=prod; then omit the name
    #[arg(short = 'l', long, value_parser = reference::selector)]
    selector: Option<Selector>,
}

/// Parses a description, which may come from a file with Windows line endings.
fn description(text: &str) -> Result<String, LabelError> {
    let text = text.trim_end_matches('\r').replace("\r\n", "\n");
    check_description(&text).map(|()| text)
}

fn invalid(error: LabelError) -> Failure {
    Failure::new(Exit::Usage, "BAD_LABEL", "", error.to_string())
}

/// Parses words of the forms `KEY=VALUE` and `KEY-`.
fn parse_changes(words: &[String]) -> Result<SetMetadataRequest, LabelError> {
    let (mut pairs, mut remove_labels) = (Vec::new(), Vec::new());
    for word in words.iter().flat_map(|word| word.split(',')).map(str::trim) {
        match word.strip_suffix('-').filter(|key| !key.contains('=')) {
            Some(key) => check_key(key).map(|()| remove_labels.push(key.to_owned()))?,
            None if word.is_empty() => return Err(LabelError::Pair(String::new())),
            None => pairs.push(word),
        }
    }
    let labels = parse_pairs(&pairs.join(","))?;
    match remove_labels.iter().find(|key| labels.contains_key(*key)) {
        Some(key) => Err(LabelError::Repeated(key.clone())),
        None => Ok(SetMetadataRequest { labels, remove_labels, ..Default::default() }),
    }
}

impl NewMetadata {
    /// Validates the options. Returns `None` if none was given.
    pub fn check(&self) -> Result<Option<Change>, Failure> {
        let request = parse_changes(&self.labels).map_err(invalid)?;
        if let Some(key) = request.remove_labels.first() {
            return Err(invalid(LabelError::Pair(format!("{key}-"))));
        }
        let (description, protected) = (self.description.clone(), self.protect.then_some(true));
        Ok(Change::new(SetMetadataRequest { description, protected, ..request }))
    }
}

impl SetMetadata {
    /// Validates the options. Returns `None` if none was given.
    pub fn check(&self) -> Result<Option<Change>, Failure> {
        let request = SetMetadataRequest {
            description: self.description.clone(),
            protected: (self.protect || self.unprotect).then_some(self.protect),
            ..parse_changes(&self.labels).map_err(invalid)?
        };
        Ok(Change::new(request))
    }
}

/// A valid change of metadata.
pub struct Change(SetMetadataRequest);

impl From<Change> for v1::Metadata {
    fn from(Change(request): Change) -> Self {
        Self {
            protected: request.protected(),
            description: request.description.unwrap_or_default(),
            labels: request.labels,
        }
    }
}

impl Change {
    fn new(request: SetMetadataRequest) -> Option<Self> {
        (request != SetMetadataRequest::default()).then_some(Self(request))
    }

    async fn send(&self, kind: Labeled, name: &str, session: &Session) -> Result<v1::Metadata, Failure> {
        let object = match kind {
            Labeled::Vm => Object::Vm,
            Labeled::Volume => Object::Volume,
            Labeled::Template => Object::Template,
        };
        let request =
            SetMetadataRequest { meta: new_meta(), object: Some(object(name.to_owned())), ..self.0.clone() };
        call!(session.client, MetadataServiceClient, set, request).await
    }

    /// Applies the change after the command's main request has succeeded, which a failure then points out.
    pub async fn follow_up(
        &self,
        kind: Labeled,
        name: &str,
        session: &Session,
    ) -> Result<v1::Metadata, Failure> {
        self.send(kind, name, session).await.map_err(|failure| Failure {
            cause: format!(
                "{}; everything but labels, description and protection was applied",
                failure.cause
            ),
            ..failure
        })
    }

    /// Applies the change and prints the result.
    pub async fn run(&self, kind: Labeled, name: String, session: &mut Session) -> Result<(), Failure> {
        let now = self.send(kind, &name, session).await?;
        let labels = if now.labels.is_empty() { "none".to_owned() } else { format_pairs(&now.labels) };
        let protected = if now.protected { "; protected" } else { "" };
        let sentence = format!("{} {name} changed (labels: {labels}{protected})\n", kind.noun());
        let Session { client, output, .. } = session;
        match kind {
            _ if output.is_human_readable() => output.raw(sentence.as_bytes()),
            Labeled::Vm => {
                output.show(&call!(client, VmServiceClient, show, v1::VmRef { r#ref: name }).await?)
            }
            Labeled::Volume => {
                output.show(&call!(client, VolumeServiceClient, show, v1::VolumeRef { r#ref: name }).await?)
            }
            Labeled::Template => output
                .show(&call!(client, TemplateServiceClient, show, v1::TemplateRef { r#ref: name }).await?),
        }
    }
}

/// Runs a `label` command. `first` is the object's name, or with a selector the first label.
pub async fn label(
    kind: Labeled,
    first: String,
    arguments: LabelArguments,
    session: &mut Session,
) -> Result<(), Failure> {
    let LabelArguments { mut labels, selector } = arguments;
    labels.extend(selector.is_some().then(|| first.clone()));
    let change = Change(parse_changes(&labels).map_err(invalid)?);
    let names = match selector {
        Some(selector) => kind.select(&selector, session).await?,
        None => vec![first],
    };
    batch::each(session, names, async |session, name| change.run(kind, name, session).await).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_key_is_set_or_removed_once() {
        let parse = |line: &str| parse_changes(&line.split(' ').map(str::to_owned).collect::<Vec<_>>());
        let request = parse("b=2,a=1 old- mark=").unwrap();
        assert_eq!(format_pairs(&request.labels), "a=1,b=2,mark=");
        assert_eq!(request.remove_labels, ["old"]);
        for line in ["", "a", "-", "=1", "a=1,", "a=1-", "a!=1", "a=1 a=2", "a=1 a-", "ä-"] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
