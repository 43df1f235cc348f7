//! The `poolctl user token` commands: access tokens for programs without a certificate.

use super::scope::Scope;
use crate::{
    batch,
    cells::timestamp,
    client::{call, new_meta},
    config::{Config, NewFile},
    failure::{Exit, Failure},
    output::{Object, hint},
    reference,
    session::Session,
};
use clap::{Subcommand, ValueEnum, ValueHint};
use proto::{
    TokenId,
    v1::{
        self, AccessToken, CreateAccessTokenRequest, Grant, ListAccessTokensRequest,
        RevokeAccessTokenRequest, user_service_client::UserServiceClient,
    },
};
use serde::Serialize;
use std::{path::PathBuf, time::Duration};

/// Role of a user or access token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Role {
    /// View everything
    Viewer,
    /// Also manage VMs and volumes, and put hosts in and out of service
    Operator,
    /// Also manage pool members, users and backups
    Admin,
}

/// `poolctl user token …`
#[derive(Debug, Subcommand)]
pub enum UserTokenCommand {
    /// Create an access token that acts on behalf of a user
    Create {
        /// Name of the user
        #[arg(value_parser = reference::name)]
        user: String,
        /// Role of the token, at most the user's own
        #[arg(long, value_enum)]
        role: Role,
        #[command(flatten)]
        scope: Scope,
        /// Time until the token expires
        #[arg(long, value_name = "DURATION", default_value = "30d", value_parser = reference::duration_s)]
        ttl: Duration,
        /// Deny the calls that grant persistent access, such as creating users, tokens and backups
        #[arg(long)]
        restricted: bool,
        /// Write the token to a new poolctl configuration file instead of printing it
        #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
        out: Option<PathBuf>,
    },
    /// List access tokens, without their secrets
    List,
    /// Revoke an access token immediately
    ///
    /// Lists the users, tokens and other persistent access that were created with the token. This also works after the
    /// token has expired or been revoked.
    Revoke {
        /// ID of each token, such as token-9
        #[arg(required = true, value_name = "ID", value_parser = reference::token)]
        ids: Vec<TokenId>,
        /// Also revoke the access that was created with the token, directly or through other users and tokens
        #[arg(long)]
        cascade: bool,
    },
}

/// Runs a `poolctl user token` subcommand.
///
/// # Errors
/// Fails if the pool rejects the request or a file can't be written.
pub async fn run(command: UserTokenCommand, session: &mut Session) -> Result<(), Failure> {
    match command {
        UserTokenCommand::Create { user, role, scope, ttl, restricted, out } => {
            let selector = scope.selector.unwrap_or_default();
            let role = reference::word(role);
            // Create the output file before the token, so that a bad path fails before a token is issued.
            let file = out.as_deref().map(|out| NewFile::create(out)?.reserve_space()).transpose()?;
            let request = CreateAccessTokenRequest {
                meta: new_meta(),
                user,
                role,
                ttl_seconds: ttl.as_secs(),
                restricted,
                selector,
            };
            let made = call!(session.client, UserServiceClient, create_token, request).await?;
            match out.zip(file) {
                Some((out, file)) => {
                    let object = out.display().to_string();
                    config_of(&made).save(file, &object, |text| session.output.raw(text))?;
                    let shown = AccessToken { token: String::new(), ..made };
                    session
                        .output
                        .changed(&shown, &format!("{object} written; keep it secret: it contains the token"))
                }
                None => {
                    let expires = timestamp(made.expires_ms);
                    hint(&format!(
                        "displayed only once, valid until {expires}; send it in the header `authorization: Bearer TOKEN`"
                    ));
                    session.output.changed(&made, &made.token)
                }
            }
        }
        UserTokenCommand::List => {
            let list =
                call!(session.client, UserServiceClient, list_tokens, ListAccessTokensRequest::default())
                    .await?;
            session.output.list(list.revision, &list.tokens)
        }
        UserTokenCommand::Revoke { ids, cascade } => {
            let each = async |session: &mut Session, id: TokenId| {
                revoke(RevokeAccessTokenRequest { meta: new_meta(), id: id.0, cascade }, session).await
            };
            batch::each(session, ids, each).await
        }
    }
}

/// Output of revoking an access token: the token, and the grants created with it, split into revoked and still valid.
#[derive(Serialize)]
struct Revocation {
    #[serde(flatten)]
    token: AccessToken,
    revoked: Vec<Grant>,
    remaining: Vec<Grant>,
}

async fn revoke(request: RevokeAccessTokenRequest, session: &mut Session) -> Result<(), Failure> {
    let (id, cascade) = (TokenId(request.id), request.cascade);
    let answer = call!(session.client, UserServiceClient, revoke_token, request).await?;
    let mut lines = vec![format!("{id} revoked")];
    lines.extend(answer.revoked.iter().map(|grant| format!("  also revoked: {}", grant.object)));
    lines.extend(answer.remaining.iter().map(|grant| match grant.remedy.as_str() {
        "" => format!("  still valid: {}", grant.object),
        remedy => format!("  still valid: {}; {remedy}", grant.object),
    }));
    let can_cascade = answer.remaining.iter().any(|grant| grant.remedy.is_empty());
    let left = answer.remaining.len();
    let token = AccessToken { id: id.0, state: "revoked".to_owned(), ..AccessToken::default() };
    let revocation = Revocation { token, revoked: answer.revoked, remaining: answer.remaining };
    session.output.changed(&revocation, &lines.join("\n"))?;
    if can_cascade {
        hint(&format!("to revoke what was created with it, too: poolctl user token revoke {id} --cascade"));
    }
    if cascade && left > 0 {
        let message = format!("the pool can't revoke {left} of its grants by itself");
        return Err(Failure::new(Exit::Blocked, "GRANTS_REMAIN", id.to_string(), message)
            .with_remedy("follow the remedy listed for each grant"));
    }
    Ok(())
}

impl Object for Revocation {
    const KIND: &'static str = AccessToken::KIND;
    const COLUMNS: &'static [&'static str] = AccessToken::COLUMNS;
    const WIDE: &'static [&'static str] = AccessToken::WIDE;

    fn name(&self) -> String {
        self.token.name()
    }

    fn cells(&self) -> Vec<String> {
        self.token.cells()
    }
}

fn config_of(made: &AccessToken) -> Config {
    Config {
        addresses: made.addresses.iter().filter_map(|address| address.parse().ok()).collect(),
        ca_pem: made.ca_pem.clone(),
        cert_pem: String::new(),
        key_pem: String::new(),
        token: made.token.clone(),
    }
}

impl Object for v1::AccessToken {
    const KIND: &'static str = "AccessToken";
    const COLUMNS: &'static [&'static str] = &["ID", "USER", "ROLE", "STATE", "EXPIRES"];
    const WIDE: &'static [&'static str] = &["CREATED", "RESTRICTED", "SELECTOR"];
    const WHEN_SET: &'static [&'static str] = &["SELECTOR"];

    /// Returns the token's secret if it was just created, and otherwise its id. The secret is available only at
    /// creation, whereas scripts can get the id from the token list at any time.
    fn name(&self) -> String {
        if self.token.is_empty() { TokenId(self.id).to_string() } else { self.token.clone() }
    }

    fn cells(&self) -> Vec<String> {
        vec![
            TokenId(self.id).to_string(),
            self.user.clone(),
            self.role.clone(),
            self.state.clone(),
            timestamp(self.expires_ms),
            timestamp(self.created_ms),
            if self.restricted { "yes" } else { "no" }.to_owned(),
            self.selector.clone(),
        ]
    }
}
