//! The `poolctl user` commands. A user's key pair is generated on the operator's machine, and only the public key is
//! sent to the pool.

mod password;
mod scope;
mod sessions;
mod token;

use crate::{
    batch,
    cells::timestamp,
    client::{call, new_meta},
    config::{Config, NewFile},
    failure::{Exit, Failure},
    output::Object,
    reference,
    session::Session,
};
use clap::{Subcommand, ValueHint};
use password::PasswordArguments;
pub use password::{read as read_password, read_file as read_password_file};
use proto::v1::{
    self, CreateUserRequest, DeleteUserRequest, ListUsersRequest, RenewRequest, RotateUserRequest,
    SetUserRoleRequest, UserCertificate, WhoAmIRequest, user_service_client::UserServiceClient,
};
use rcgen::{KeyPair, PublicKeyData as _};
use scope::Scope;
use std::path::{Path, PathBuf};
use token::{Role, UserTokenCommand};

/// `poolctl user …`
#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Create a user with a configuration file, a password, or both
    ///
    /// The private key is generated on this machine and never sent to the pool.
    Create {
        /// Name of the user
        #[arg(value_parser = reference::name)]
        name: String,
        /// Role of the user
        #[arg(long, value_enum)]
        role: Role,
        #[command(flatten)]
        scope: Scope,
        /// Configuration file to create; it must not exist
        #[arg(long, value_name = "FILE", required_unless_present = "password_file", value_hint = ValueHint::FilePath)]
        out: Option<PathBuf>,
        /// File with a password for the web console; `-` for a prompt or standard input
        #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
        password_file: Option<PathBuf>,
    },
    /// List users
    List,
    /// Change the role of a user
    Role {
        /// Name of the user
        #[arg(value_name = "USER", value_parser = reference::name)]
        name: String,
        /// New role of the user
        #[arg(value_enum)]
        role: Role,
        #[command(flatten)]
        scope: Scope,
        /// Apply the role to the whole pool [default: keep the user's selector]
        #[arg(long, conflicts_with = "selector")]
        no_selector: bool,
    },
    /// Replace the key of a user; the old key stops working immediately
    ///
    /// The user's password, tokens, sessions and saved SSH keys are revoked too, since the old key could have created them.
    Rotate {
        /// Name of the user
        #[arg(value_name = "USER", value_parser = reference::name)]
        name: String,
        /// Configuration file to create; it must not exist
        #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
        out: PathBuf,
        /// Replace only the key, because it has expired and was not stolen
        #[arg(long)]
        keep_access: bool,
    },
    /// Delete a user; its key stops working immediately
    Delete {
        /// Name of each user
        #[arg(required = true, value_name = "USER", value_parser = reference::name)]
        names: Vec<String>,
    },
    /// Set the password with which a user logs in to the web console
    ///
    /// The password is read from the terminal, or from standard input if that is a file or a pipe.
    Password(PasswordArguments),
    /// Show the user of this configuration
    Whoami,
    /// Renew the certificate in this configuration file
    Renew,
    /// Manage access tokens for programs without a certificate
    #[command(subcommand)]
    Token(UserTokenCommand),
    /// List and end logins to the web console
    #[command(subcommand)]
    Session(sessions::SessionCommand),
}

/// Runs a `poolctl user` subcommand.
///
/// # Errors
/// Fails if the pool rejects the request or a file can't be written.
pub async fn run(command: UserCommand, session: &mut Session) -> Result<(), Failure> {
    match command {
        UserCommand::Create { name, role, scope, out, password_file } => {
            let selector = scope.selector.unwrap_or_default();
            let mut request =
                CreateUserRequest { name, role: reference::word(role), selector, ..Default::default() };
            if let Some(path) = password_file {
                request.password = read_password_file(&path).await?;
            }
            create(request, out.as_deref(), session).await
        }
        UserCommand::Rotate { name, out, keep_access } => {
            let (key, file) = new_key(&out)?;
            let request = RotateUserRequest {
                meta: new_meta(),
                name,
                public_key: key.subject_public_key_info(),
                keep_access,
            };
            let made = call!(session.client, UserServiceClient, rotate, request).await?;
            if !made.revoked.is_empty() {
                crate::output::warning(&format!("also revoked: {}", made.revoked.join(", ")));
            }
            finish(made, &key, (file, &out), session)
        }
        UserCommand::List => {
            let list = call!(session.client, UserServiceClient, list, ListUsersRequest::default()).await?;
            session.output.list(list.revision, &list.users)
        }
        UserCommand::Role { name, role, scope, no_selector } => {
            let selector = scope.selector.or(no_selector.then(String::new));
            let request =
                SetUserRoleRequest { meta: new_meta(), name, role: reference::word(role), selector };
            let user = call!(session.client, UserServiceClient, set_role, request).await?;
            let sentence = format!("user {} now has the role {}", user.name, role_of(&user));
            session.output.changed(&user, &sentence)
        }
        UserCommand::Delete { names } => {
            let delete = async |session: &mut Session, name: String| {
                let request = DeleteUserRequest { meta: new_meta(), name };
                let user = call!(session.client, UserServiceClient, delete, request).await?;
                for volume in &user.served_volumes {
                    crate::output::warning(&format!(
                        "volume {volume} is still served over NBD; `poolctl volume nbd {volume} --stop` ends that"
                    ));
                }
                let sentence = format!("user {} deleted; its certificate no longer works", user.name);
                session.output.changed(&user, &sentence)
            };
            batch::each(session, names, delete).await
        }
        UserCommand::Token(command) => token::run(command, session).await,
        UserCommand::Session(command) => sessions::run(command, session).await,
        UserCommand::Renew => renew(session).await,
        UserCommand::Password(arguments) => password::run(arguments, session).await,
        UserCommand::Whoami => {
            let user = call!(session.client, UserServiceClient, who_am_i, WhoAmIRequest {}).await?;
            session.output.show(&user)
        }
    }
}

/// Creates a user, with a key if there is a configuration file to write.
async fn create(
    request: CreateUserRequest,
    out: Option<&Path>,
    session: &mut Session,
) -> Result<(), Failure> {
    let key = out.map(new_key).transpose()?;
    let public_key = key.as_ref().map(|(key, _)| key.subject_public_key_info()).unwrap_or_default();
    let request = CreateUserRequest { meta: new_meta(), public_key, ..request };
    let made = call!(session.client, UserServiceClient, create, request).await?;
    if let Some(((key, file), out)) = key.zip(out) {
        return finish(made, &key, (file, out), session);
    }
    let user = made.user.unwrap_or_default();
    let sentence =
        format!("user {} has the role {} and can log in to the web console", user.name, role_of(&user));
    session.output.changed(&user, &sentence)
}

/// Formats a user's role with its selector, such as `operator for team=web`.
fn role_of(user: &v1::User) -> String {
    if user.selector.is_empty() { user.role.clone() } else { format!("{} for {}", user.role, user.selector) }
}

/// Renews the certificate in the configuration file that is in use.
async fn renew(session: &mut Session) -> Result<(), Failure> {
    let path = session.config_path.clone();
    let object = path.display().to_string();
    let config = Config::read(&path)?;
    let key = KeyPair::from_pem(&config.key_pem).map_err(|error| Failure::local(&object, error))?;
    let file = NewFile::replace(&path)?.reserve_space()?;
    let request = RenewRequest { public_key: key.subject_public_key_info() };
    let made = call!(session.client, UserServiceClient, renew, request).await?;
    let renewed = Config { ca_pem: made.ca_pem, cert_pem: made.certificate_pem, ..config };
    renewed.save(file, &object, |text| session.output.raw(text))?;
    let user = made.user.unwrap_or_default();
    let sentence = format!("certificate of user {} in {object} renewed", user.name);
    session.output.changed(&user, &sentence)
}

/// Generates a key pair and creates its configuration file, so that a file error occurs before the pool revokes the old
/// key.
fn new_key(out: &Path) -> Result<(KeyPair, NewFile), Failure> {
    if out.symlink_metadata().is_ok() {
        let object = out.display().to_string();
        return Err(Failure::new(Exit::Failed, "FILE_EXISTS", object, "the file already exists")
            .with_remedy("choose another file"));
    }
    let file = NewFile::create(out)?.reserve_space()?;
    let key = KeyPair::generate().map_err(|error| Failure::local("a new key", error))?;
    Ok((key, file))
}

fn finish(
    made: UserCertificate,
    key: &KeyPair,
    (file, out): (NewFile, &Path),
    session: &mut Session,
) -> Result<(), Failure> {
    let object = out.display().to_string();
    let config = Config {
        addresses: made.addresses.iter().filter_map(|address| address.parse().ok()).collect(),
        ca_pem: made.ca_pem,
        cert_pem: made.certificate_pem,
        key_pem: key.serialize_pem(),
        token: String::new(),
    };
    config.save(file, &object, |text| session.output.raw(text))?;
    let user = made.user.unwrap_or_default();
    let sentence =
        format!("user {} has the role {}; its configuration is in {object}", user.name, role_of(&user));
    session.output.changed(&user, &sentence)
}

impl Object for v1::User {
    const KIND: &'static str = "User";
    const COLUMNS: &'static [&'static str] = &["NAME", "ROLE", "CREATED", "CERTIFICATE ENDS"];
    const WIDE: &'static [&'static str] = &["TOKENS", "SELECTOR"];
    const WHEN_SET: &'static [&'static str] = &["SELECTOR"];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn cells(&self) -> Vec<String> {
        let ends = match self.certificate_ends_ms {
            0 => "unknown".to_owned(),
            ends_ms => timestamp(ends_ms),
        };
        vec![
            self.name.clone(),
            self.role.clone(),
            timestamp(self.created_ms),
            ends,
            self.tokens.to_string(),
            self.selector.clone(),
        ]
    }
}
