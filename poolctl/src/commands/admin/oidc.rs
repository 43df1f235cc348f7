//! The `poolctl oidc` commands.

use crate::{
    client::{call, new_meta},
    failure::Failure,
    input::read_value,
    names::Kind,
    output::{Object, warning},
    reference,
    session::Session,
};
use clap::{Args, Subcommand, ValueHint};
use proto::labels::parse_pairs;
use proto::v1::{
    DisableOidcRequest, Oidc, OidcMapping, SetOidcRequest, ShowOidcRequest,
    oidc_service_client::OidcServiceClient,
};
use std::{path::PathBuf, time::Duration};

/// Timeout of `Set`, which exceeds the host's timeout for the provider.
const SET_LIMIT: Duration = Duration::from_secs(30);

/// `poolctl oidc …`
#[derive(Debug, Subcommand)]
pub enum OidcCommand {
    /// Set up the provider, or change its settings
    ///
    /// The first call needs --issuer, --client-id and --map. Settings that are not given stay unchanged. Another issuer,
    /// client or groups claim deletes the provider's users, with their sessions and tokens.
    #[command(arg_required_else_help = true)]
    Set(Box<SetArguments>),
    /// Show the settings, and the redirect URLs to register with the provider
    Show,
    /// Remove the settings, and delete the provider's users with their sessions and tokens
    Disable,
}

/// Arguments of `poolctl oidc set`.
#[derive(Debug, Args)]
pub struct SetArguments {
    /// URL of the provider, exactly as its discovery document states it
    #[arg(long, value_name = "URL", value_parser = reference::name)]
    issuer: Option<String>,
    /// ID of the pool's client at the provider
    #[arg(long, value_name = "ID", value_parser = reference::name)]
    client_id: Option<String>,
    /// File with the client's secret, or `-` for standard input; needed again for another issuer or client
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    client_secret_file: Option<PathBuf>,
    /// Role of a group, such as web=operator:team=web; repeatable, the first match applies; replaces all mappings
    #[arg(long = "map", value_name = "GROUP=ROLE[:SELECTOR]", value_parser = mapping)]
    mappings: Option<Vec<OidcMapping>>,
    /// Like --map, but keeps the mappings of other groups, which come first
    #[arg(long, value_name = "GROUP=ROLE[:SELECTOR]", value_parser = mapping, conflicts_with = "mappings")]
    add_map: Vec<OidcMapping>,
    /// Name on the login button [default: the issuer's host name]
    #[arg(long, value_name = "TEXT")]
    display_name: Option<String>,
    /// Claim with the user's name [default: `preferred_username`]
    #[arg(long, value_name = "CLAIM")]
    user_claim: Option<String>,
    /// Claim with the user's groups, or a path such as `realm_access.roles` [default: groups]
    #[arg(long, value_name = "CLAIM")]
    groups_claim: Option<String>,
    /// Scope to request besides openid and profile; repeatable; replaces all scopes
    #[arg(long = "scope", value_name = "SCOPE", value_delimiter = ',')]
    scopes: Option<Vec<String>>,
    /// PEM file with the provider's CA, if the hosts don't trust it
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    ca_file: Option<PathBuf>,
    /// Trust only the hosts' CAs again
    #[arg(long, conflicts_with = "ca_file")]
    no_ca: bool,
}

/// Parses `GROUP=ROLE[:SELECTOR]`. A group's name may itself contain `=` and `:`, as in LDAP.
fn mapping(text: &str) -> Result<OidcMapping, String> {
    let mut splits = text.match_indices('=').map(|(at, _)| {
        let rest = text[at + 1..].trim();
        (&text[..at], rest.split_once(':').unwrap_or((rest, "")))
    });
    let found = splits.find(|(_, (role, _))| ["viewer", "operator", "admin"].contains(role));
    let (group, (role, selector)) = found.ok_or("write GROUP=viewer, GROUP=operator or GROUP=admin")?;
    if text.trim_end().ends_with(':') {
        return Err("the selector after the colon is empty".to_owned());
    }
    parse_pairs(selector).map_err(|error| error.to_string())?;
    Ok(OidcMapping { group: group.to_owned(), role: role.to_owned(), selector: selector.to_owned() })
}

/// Runs a `poolctl oidc` subcommand.
///
/// # Errors
/// Fails if a file can't be read or the pool rejects the request.
pub async fn run(command: OidcCommand, session: &mut Session) -> Result<(), Failure> {
    match command {
        OidcCommand::Set(arguments) => set(*arguments, session).await,
        OidcCommand::Show => {
            let oidc = call!(session.client, OidcServiceClient, show, ShowOidcRequest {}).await?;
            session.output.show(&oidc)
        }
        OidcCommand::Disable => {
            let request = DisableOidcRequest { meta: new_meta() };
            let oidc = call!(session.client, OidcServiceClient, disable, request).await?;
            session.output.changed(&oidc, "login by OpenID Connect is disabled; its sessions have ended")
        }
    }
}

async fn set(given: SetArguments, session: &mut Session) -> Result<(), Failure> {
    let secret = read_value("--client-secret-file", given.client_secret_file).await?;
    let ca = read_value("--ca-file", given.ca_file).await?;
    let present = call!(session.client, OidcServiceClient, show, ShowOidcRequest {}).await?;
    let present = present.spec.unwrap_or_default();
    let mut mappings = given.mappings.unwrap_or(present.mappings);
    for added in given.add_map {
        match mappings.iter_mut().find(|it| it.group == added.group) {
            Some(same) => *same = added,
            None => mappings.push(added),
        }
    }
    let before = Kind::User.names(&session.client).await?;
    let spec = proto::v1::OidcSpec {
        issuer: given.issuer.unwrap_or(present.issuer),
        client_id: given.client_id.unwrap_or(present.client_id),
        client_secret: secret.unwrap_or_default(),
        display_name: given.display_name.unwrap_or(present.display_name),
        user_claim: given.user_claim.unwrap_or(present.user_claim),
        groups_claim: given.groups_claim.unwrap_or(present.groups_claim),
        scopes: given.scopes.unwrap_or(present.scopes),
        mappings,
        ca_pem: if given.no_ca { String::new() } else { ca.unwrap_or(present.ca_pem) },
    };
    let request = SetOidcRequest { meta: new_meta(), spec: Some(spec) };
    let oidc = call!(session.client, OidcServiceClient, set, request, within SET_LIMIT).await?;
    let after = Kind::User.names(&session.client).await.unwrap_or_else(|_| before.clone());
    for user in before.iter().filter(|user| !after.contains(user)) {
        warning(&format!(
            "user {user} was deleted with its tokens, since no mapping covers it; --add-map keeps the present mappings"
        ));
    }
    let urls = oidc.redirect_urls.join("\n  ");
    let sentence =
        format!("login by OpenID Connect is enabled; the provider must allow these redirect URLs:\n  {urls}");
    session.output.changed(&oidc, &sentence)
}

impl Object for Oidc {
    const KIND: &'static str = "Oidc";
    const COLUMNS: &'static [&'static str] = &[
        "STATE",
        "ISSUER",
        "CLIENT",
        "DISPLAY NAME",
        "USER CLAIM",
        "GROUPS CLAIM",
        "SCOPES",
        "OWN CA",
        "MAPPINGS",
        "REDIRECT URLS",
    ];
    const WIDE: &'static [&'static str] = &[];

    fn name(&self) -> String {
        self.spec.as_ref().map(|spec| spec.issuer.clone()).unwrap_or_default()
    }

    fn cells(&self) -> Vec<String> {
        let spec = self.spec.clone().unwrap_or_default();
        let mappings = spec.mappings.iter().map(|OidcMapping { group, role, selector }| {
            format!("{group}={role}:{selector}").trim_end_matches(':').to_owned()
        });
        vec![
            if self.spec.is_some() { "enabled" } else { "disabled" }.to_owned(),
            spec.issuer,
            spec.client_id,
            spec.display_name,
            spec.user_claim,
            spec.groups_claim,
            spec.scopes.join(" "),
            if spec.ca_pem.is_empty() { "no" } else { "yes" }.to_owned(),
            mappings.collect::<Vec<_>>().join("; "),
            self.redirect_urls.join(" "),
        ]
    }
}
