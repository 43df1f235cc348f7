//! The `poolctl host token` and `poolctl host rekey` commands: tokens with which a host joins the pool or replaces its
//! key.

use crate::{
    batch,
    cells::timestamp,
    client::{call, new_meta},
    failure::Failure,
    output::{Object, hint},
    reference,
    session::Session,
};
use clap::{Args, Subcommand};
use proto::{
    TokenId,
    v1::{
        self, CreateJoinTokenRequest, ListJoinTokensRequest, RekeyHostRequest, RevokeJoinTokenRequest,
        host_service_client::HostServiceClient,
    },
};
use std::time::Duration;

/// `poolctl host token …`
#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a token for `poold join`; it is displayed only once
    Create(Lifetime),
    /// List join tokens, without their secrets
    List,
    /// Revoke a join token
    Revoke {
        /// ID of each token, such as token-9
        #[arg(required = true, value_name = "ID", value_parser = reference::token)]
        ids: Vec<TokenId>,
    },
}

/// The options of a new join token.
#[derive(Debug, Args)]
pub struct Lifetime {
    /// Time until the token expires
    #[arg(long, value_name = "DURATION", default_value = "3h", value_parser = reference::duration_s)]
    ttl: Duration,
}

/// Runs a `poolctl host token` subcommand.
///
/// # Errors
/// Fails if the pool is unreachable or rejects the request.
pub async fn run(command: TokenCommand, session: &mut Session) -> Result<(), Failure> {
    match command {
        TokenCommand::Create(Lifetime { ttl }) => {
            let request = CreateJoinTokenRequest { meta: new_meta(), ttl_seconds: ttl.as_secs() };
            let token = call!(session.client, HostServiceClient, create_join_token, request).await?;
            // Print only the token on standard output, so that scripts can capture it.
            if session.output.is_human_readable() {
                hint(&format!("valid for one host until {}; run on that host:", timestamp(token.expires_ms)));
                hint("  poold join --data DIR --host-name NAME --listen IP:PORT TOKEN");
            }
            session.output.changed(&token, &token.token)
        }
        TokenCommand::List => {
            let tokens =
                call!(session.client, HostServiceClient, list_join_tokens, ListJoinTokensRequest::default())
                    .await?;
            session.output.list(0, &tokens.tokens)
        }
        TokenCommand::Revoke { ids } => batch::each(session, ids, revoke).await,
    }
}

async fn revoke(session: &mut Session, TokenId(id): TokenId) -> Result<(), Failure> {
    let request = RevokeJoinTokenRequest { meta: new_meta(), id };
    call!(session.client, HostServiceClient, revoke_join_token, request).await?;
    let request = ListJoinTokensRequest::default();
    let tokens = call!(session.client, HostServiceClient, list_join_tokens, request).await?;
    let sentence = format!("{} revoked", TokenId(id));
    match tokens.tokens.into_iter().find(|token| token.id == id) {
        Some(token) => session.output.changed(&token, &sentence),
        None => {
            hint(&sentence);
            Ok(())
        }
    }
}

/// Creates a token with which a host replaces its key.
///
/// # Errors
/// Fails if the pool is unreachable or rejects the request.
pub async fn rekey(host: String, ttl: Duration, session: &mut Session) -> Result<(), Failure> {
    let request = RekeyHostRequest { meta: new_meta(), host: host.clone(), ttl_seconds: ttl.as_secs() };
    let token = call!(session.client, HostServiceClient, rekey, request).await?;
    if session.output.is_human_readable() {
        hint(&format!(
            "valid for host {host} until {}; the current key stops working when the token is used. Run on that host:",
            timestamp(token.expires_ms)
        ));
        hint("  poold rekey --data DIR TOKEN");
    }
    session.output.changed(&token, &token.token)
}

impl Object for v1::JoinToken {
    const KIND: &'static str = "JoinToken";
    const COLUMNS: &'static [&'static str] = &["ID", "STATE", "EXPIRES"];
    const WIDE: &'static [&'static str] = &["CREATED"];

    /// Returns the secret token if it is known, which is only right after creation, and otherwise the token's id.
    /// Scripts need the secret; they can get the id from the token list.
    fn name(&self) -> String {
        if self.token.is_empty() { TokenId(self.id).to_string() } else { self.token.clone() }
    }

    fn cells(&self) -> Vec<String> {
        let times = [self.expires_ms, self.created_ms].map(timestamp);
        [TokenId(self.id).to_string(), self.state.clone()].into_iter().chain(times).collect()
    }
}
