//! The `poolctl registry` commands. The password is never an argument, since other users can read a command line.

use crate::{
    batch,
    client::{call, new_meta},
    commands::admin::user::read_password,
    failure::Failure,
    input::{STANDARD, read_value},
    output::Object,
    reference,
    session::Session,
};
use clap::{Args, Subcommand};
use proto::v1::{
    AddRegistryRequest, DeleteRegistryRequest, ListRegistriesRequest, Registry, ShareRegistryRequest,
    registry_service_client::RegistryServiceClient,
};
use std::io::{self, IsTerminal as _};
use std::path::PathBuf;

/// `poolctl registry …`
#[derive(Debug, Subcommand)]
pub enum RegistryCommand {
    /// Allow a registry and store its password, or replace its settings
    ///
    /// Public images need no entry. Every operator of the pool can pull the images that the login may read.
    Add(AddArguments),
    /// List the registries
    List,
    /// Delete registries and their passwords; their images stay
    Delete {
        /// HOST or HOST:PORT of each registry
        #[arg(required = true, value_name = "REGISTRY", value_parser = host)]
        hosts: Vec<String>,
    },
    /// Set which limited roles may pull with a registry's login
    Share {
        /// Host of the registry
        #[arg(value_name = "REGISTRY", value_parser = host)]
        host: String,
        /// Selector of each role, such as team=shop; or `all` or `none`
        #[arg(required = true, value_name = "SELECTOR")]
        selectors: Vec<String>,
    },
}

#[derive(Debug, Args)]
pub struct AddArguments {
    /// Registry as in image references, such as docker.io or registry.example:5000
    #[arg(value_name = "HOST[:PORT]", value_parser = host)]
    host: String,
    /// Login at the registry
    #[arg(long, short, alias = "username", value_name = "LOGIN", value_parser = reference::name)]
    user: Option<String>,
    /// File with the password or access token [default: a prompt, or standard input]
    #[arg(long, value_name = "FILE", requires = "user")]
    password_file: Option<PathBuf>,
    /// Read the password from standard input
    #[arg(long, requires = "user", conflicts_with = "password_file")]
    password_stdin: bool,
    /// Connect without TLS
    #[arg(long)]
    plain_http: bool,
    /// File with the registry's CA in PEM format, if the hosts don't trust it
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// Selector of a limited role that may use the login, or `all`; may be repeated [default: none]
    #[arg(long, value_name = "SELECTOR")]
    share: Vec<String>,
}

/// Also accepts a registry's https URL, as `docker login` does.
fn host(text: &str) -> Result<String, String> {
    let host = text.trim().trim_start_matches("https://").trim_end_matches('/');
    if host.starts_with("http://") {
        return Err("omit http://, and add the registry with --plain-http".to_owned());
    }
    oci::registry_host(host.trim_end_matches("/v1").trim_end_matches("/v2"))
        .map_err(|error| error.to_string())
}

/// Runs a `poolctl registry` subcommand.
pub async fn run(command: RegistryCommand, session: &mut Session) -> Result<(), Failure> {
    match command {
        RegistryCommand::Add(arguments) => add(arguments, session).await,
        RegistryCommand::Share { host, selectors } => {
            let request = ShareRegistryRequest { meta: new_meta(), host, shared_with: selectors };
            let registry = call!(session.client, RegistryServiceClient, share, request).await?;
            session.output.changed(
                &registry,
                &format!("registry {} is shared with {}", registry.host, registry.shared_with.join(" ")),
            )
        }
        RegistryCommand::List => {
            let list =
                call!(session.client, RegistryServiceClient, list, ListRegistriesRequest::default()).await?;
            session.output.list(list.revision, &list.registries)
        }
        RegistryCommand::Delete { hosts } => {
            let delete = async |session: &mut Session, host| {
                let request = DeleteRegistryRequest { meta: new_meta(), host };
                let registry = call!(session.client, RegistryServiceClient, delete, request).await?;
                session.output.changed(&registry, &format!("registry {} deleted", registry.host))
            };
            batch::each(session, hosts, delete).await
        }
    }
}

async fn add(arguments: AddArguments, session: &mut Session) -> Result<(), Failure> {
    let AddArguments { host, user, password_file, password_stdin, plain_http, ca_file, share } = arguments;
    let ca_pem = read_value("--ca-file", ca_file).await?.unwrap_or_default();
    let is_piped = password_stdin || !io::stdin().is_terminal();
    let password = match password_file.or(is_piped.then(|| STANDARD.into())) {
        _ if user.is_none() => String::new(),
        None => read_password("omit --user for anonymous pulls").await?,
        file => read_value("--password-file", file).await?.unwrap_or_default(),
    };
    let user = user.unwrap_or_default();
    let request =
        AddRegistryRequest { meta: new_meta(), host, user, password, plain_http, ca_pem, shared_with: share };
    let registry = call!(session.client, RegistryServiceClient, add, request).await?;
    session.output.changed(&registry, &format!("registry {} added", registry.host))
}

impl Object for Registry {
    const KIND: &'static str = "Registry";
    const COLUMNS: &'static [&'static str] = &["NAME", "USER", "CONNECTION", "SHARED WITH"];
    const WIDE: &'static [&'static str] = &[];

    fn name(&self) -> String {
        self.host.clone()
    }

    fn cells(&self) -> Vec<String> {
        let connection = match (self.plain_http, self.has_ca) {
            (true, _) => "http",
            (false, true) => "https, private CA",
            (false, false) => "https",
        };
        vec![self.host.clone(), self.user.clone(), connection.to_owned(), self.shared_with.join(" ")]
    }
}
