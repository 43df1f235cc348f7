//! The `poolctl secret` commands.

use super::values::{self, CONTENT_BYTES_MAX};
use crate::{
    batch,
    cells::{timestamp, words},
    client::{call, new_meta},
    failure::Failure,
    output::Object,
    reference,
    session::Session,
};
use clap::{Subcommand, ValueHint};
use proto::{
    labels::{Labels, format_pairs, parse_pairs},
    v1::{self, secret_service_client::SecretServiceClient},
};
use std::path::PathBuf;

/// `poolctl secret …`
#[derive(Debug, Subcommand)]
pub enum SecretCommand {
    /// Store a secret, for `container run --secret`
    Create {
        /// Name of the secret, and of its file in /run/secrets
        #[arg(value_parser = reference::name)]
        name: String,
        /// File of at most 64 KiB, which is stored unchanged; `-` for standard input
        #[arg(value_hint = ValueHint::FilePath)]
        file: PathBuf,
        /// Replace an existing secret; containers get the new content at their next boot
        #[arg(long)]
        replace: bool,
        /// Label to set; may be repeated or a comma-separated list
        #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_pairs)]
        labels: Vec<Labels>,
    },
    /// List secrets and the containers that use them
    List,
    /// Delete secrets that no container uses
    Delete {
        /// Name of each secret
        #[arg(required = true, value_name = "SECRET", value_parser = reference::name)]
        names: Vec<String>,
    },
}

/// Runs a `poolctl secret` subcommand.
pub async fn run(command: SecretCommand, session: &mut Session) -> Result<(), Failure> {
    match command {
        SecretCommand::Create { name, file, replace, labels } => {
            let content = values::read(&file, CONTENT_BYTES_MAX).await?;
            let labels: Labels = labels.into_iter().flatten().collect();
            let metadata = (!labels.is_empty()).then(|| v1::Metadata { labels, ..Default::default() });
            let request = v1::CreateSecretRequest { meta: new_meta(), name, content, replace, metadata };
            let secret = call!(session.client, SecretServiceClient, create, request).await?;
            let next = match secret.vms.as_slice() {
                [] => String::new(),
                vms => format!("; it takes effect with `poolctl container restart {}`", vms.join(" ")),
            };
            session.output.changed(&secret, &format!("secret {} stored{next}", secret.name))
        }
        SecretCommand::List => {
            let list =
                call!(session.client, SecretServiceClient, list, v1::ListSecretsRequest::default()).await?;
            session.output.list(list.revision, &list.secrets)
        }
        SecretCommand::Delete { names } => {
            let delete = async |session: &mut Session, name| {
                let request = v1::DeleteSecretRequest { meta: new_meta(), name };
                let secret = call!(session.client, SecretServiceClient, delete, request).await?;
                session.output.changed(&secret, &format!("secret {} deleted", secret.name))
            };
            batch::each(session, names, delete).await
        }
    }
}

impl Object for v1::Secret {
    const KIND: &'static str = "Secret";
    const COLUMNS: &'static [&'static str] = &["NAME", "CHANGED", "CONTAINERS"];
    const WIDE: &'static [&'static str] = &["LABELS"];
    const WHEN_SET: &'static [&'static str] = &["LABELS"];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn cells(&self) -> Vec<String> {
        vec![self.name(), timestamp(self.changed_ms), words(&self.vms), format_pairs(&self.labels)]
    }
}
