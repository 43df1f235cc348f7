//! The `poolctl ssh-key` commands: the user's saved public keys, for `vm create --saved-key`.

use super::from::all_ssh_keys;
use crate::{
    batch,
    cells::printable,
    client::{call, new_meta},
    failure::{Exit, Failure},
    output::Object,
    reference,
    session::Session,
};
use clap::{Subcommand, ValueHint};
use proto::v1::{
    AddSshKeyRequest, DeleteSshKeyRequest, ListSshKeysRequest, SshKey,
    ssh_key_service_client::SshKeyServiceClient,
};

/// `poolctl ssh-key …`
#[derive(Debug, Subcommand)]
pub enum SshKeyCommand {
    /// Save a public key, for `vm create --saved-key` and the web console
    Add {
        /// Name of the key, such as laptop
        #[arg(value_parser = reference::name)]
        name: String,
        /// SSH public key, as a file or as text
        #[arg(value_name = "FILE|KEY", value_hint = ValueHint::FilePath)]
        key: String,
    },
    /// List your saved keys
    List,
    /// Delete saved keys; guests that have them keep them
    Delete {
        /// Name of each key
        #[arg(required = true, value_name = "NAME", value_parser = reference::name)]
        names: Vec<String>,
    },
}

/// Runs a `poolctl ssh-key` subcommand.
pub async fn run(command: SshKeyCommand, session: &mut Session) -> Result<(), Failure> {
    match command {
        SshKeyCommand::Add { name, key } => {
            let [key] = <[String; 1]>::try_from(all_ssh_keys(&[key])?).map_err(|keys| {
                let cause = format!("{} keys were given", keys.len());
                Failure::new(Exit::Usage, "BAD_SSH_KEY", format!("SSH key {name}"), cause)
                    .with_remedy("save each key under its own name")
            })?;
            let request = AddSshKeyRequest { meta: new_meta(), name, key };
            let key = call!(session.client, SshKeyServiceClient, add, request).await?;
            session.output.changed(&key, &format!("SSH key {} saved ({})", key.name, key.fingerprint))
        }
        SshKeyCommand::List => {
            let list =
                call!(session.client, SshKeyServiceClient, list, ListSshKeysRequest::default()).await?;
            session.output.list(list.revision, &list.keys)
        }
        SshKeyCommand::Delete { names } => {
            let delete = async |session: &mut Session, name| {
                let request = DeleteSshKeyRequest { meta: new_meta(), name };
                let key = call!(session.client, SshKeyServiceClient, delete, request).await?;
                session
                    .output
                    .changed(&key, &format!("SSH key {} deleted; guests that have it keep it", key.name))
            };
            batch::each(session, names, delete).await
        }
    }
}

impl Object for SshKey {
    const KIND: &'static str = "SshKey";
    const COLUMNS: &'static [&'static str] = &["NAME", "FINGERPRINT"];
    const WIDE: &'static [&'static str] = &["KEY"];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn cells(&self) -> Vec<String> {
        vec![self.name(), self.fingerprint.clone(), printable(&self.key)]
    }
}
