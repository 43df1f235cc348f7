//! Validates the provider's settings, and converts them from and to API messages.

use super::error::OidcError;
use crate::web::CALLBACK_PATH;
use openidconnect::url::{Host, Url};
use pool_http::tls::check_ca;
use pool_state::PoolState;
use pool_state::limits::{PEM_BYTES_MAX, TEXT_BYTES_MAX};
use pool_state::state::{OidcMapping, OidcSettings, Role};
use proto::backup::SecretText;
use proto::labels::{format_pairs, parse_pairs};
use proto::v1;

/// Limits of the lists, which an admin must be able to review.
const MAPPINGS_MAX: usize = 200;
const SCOPES_MAX: usize = 16;

/// Returns whether the traffic to a URL is encrypted or stays on this machine.
pub fn is_secure(url: &Url) -> bool {
    match (url.scheme(), url.host()) {
        ("https", Some(_)) | ("http", Some(Host::Domain("localhost"))) => true,
        ("http", Some(Host::Ipv4(address))) => address.is_loopback(),
        ("http", Some(Host::Ipv6(address))) => address.is_loopback(),
        _ => false,
    }
}

/// Validates a line of text. An empty one selects `default`, and is an error without it.
fn line(field: &'static str, text: &str, default: Option<&str>) -> Result<String, OidcError> {
    let text = text.trim();
    if text.len() > TEXT_BYTES_MAX || text.contains(char::is_control) {
        return Err(OidcError::invalid(field, format!("must be one line of at most {TEXT_BYTES_MAX} bytes")));
    }
    let text = if text.is_empty() { default } else { Some(text) };
    text.map(str::to_owned).ok_or_else(|| OidcError::invalid(field, "is missing"))
}

fn issuer(text: &str) -> Result<String, OidcError> {
    let text = line("the issuer", text, None)?;
    let problem = if !Url::parse(&text).is_ok_and(|url| is_secure(&url)) {
        "must be an https URL"
    } else if text.contains(['@', '?', '#']) {
        "must have no user, query or fragment"
    } else if text.contains("/.well-known/") {
        "must end before /.well-known/"
    } else {
        return Ok(text);
    };
    Err(OidcError::invalid("the issuer", problem))
}

fn mappings(given: &[v1::OidcMapping]) -> Result<Vec<OidcMapping>, OidcError> {
    if !(1..=MAPPINGS_MAX).contains(&given.len()) {
        return Err(OidcError::invalid(
            "the mappings",
            format!("must give 1 to {MAPPINGS_MAX} groups a role"),
        ));
    }
    let mut mappings = Vec::<OidcMapping>::new();
    for mapping in given {
        let group = line("the group of a mapping", &mapping.group, None)?;
        let invalid =
            |problem: &str| OidcError::invalid("the mapping", format!("of group {group} {problem}"));
        let role = Role::ALL.into_iter().find(|role| role.as_str() == mapping.role);
        let role = role.ok_or_else(|| invalid("needs the role viewer, operator or admin"))?;
        let scope = parse_pairs(&mapping.selector)
            .map_err(|error| invalid(&format!("has an invalid selector: {error}")))?;
        if role == Role::Admin && !scope.is_empty() {
            return Err(invalid("has a selector, which only viewers and operators can have"));
        }
        if mappings.iter().any(|earlier| earlier.group == group) {
            return Err(invalid("is given twice, and only the first would apply"));
        }
        mappings.push(OidcMapping { group, role, scope });
    }
    Ok(mappings)
}

/// Validates new settings. The `present` secret is kept only for the same issuer and client, so it can't be sent elsewhere.
pub fn parse(spec: v1::OidcSpec, present: Option<&OidcSettings>) -> Result<OidcSettings, OidcError> {
    let (issuer, client_id) = (issuer(&spec.issuer)?, line("the client ID", &spec.client_id, None)?);
    let present = present.filter(|it| it.issuer == issuer && it.client_id == client_id);
    let kept_secret = present.map_or("", |it| &it.client_secret.0);
    let scopes = spec.scopes.iter().flat_map(|scopes| scopes.split_whitespace());
    let scopes = scopes.filter(|scope| !["openid", "profile"].contains(scope));
    let scopes = scopes.map(|scope| line("a scope", scope, None)).collect::<Result<Vec<_>, _>>()?;
    if scopes.len() > SCOPES_MAX {
        return Err(OidcError::invalid("the scopes", format!("must be at most {SCOPES_MAX}")));
    }
    if spec.ca_pem.len() > PEM_BYTES_MAX || check_ca(&spec.ca_pem).is_err() {
        let problem =
            format!("must be at most {PEM_BYTES_MAX} bytes of PEM certificates, without a private key");
        return Err(OidcError::invalid("the CA", problem));
    }
    Ok(OidcSettings {
        issuer,
        client_id,
        client_secret: SecretText(line("the client secret", &spec.client_secret, Some(kept_secret))?),
        display_name: line("the display name", &spec.display_name, Some(""))?,
        user_claim: line("the user claim", &spec.user_claim, Some("preferred_username"))?,
        groups_claim: line("the groups claim", &spec.groups_claim, Some("groups"))?,
        scopes,
        mappings: mappings(&spec.mappings)?,
        ca_pem: spec.ca_pem,
    })
}

/// Returns the name on the login button.
pub fn display_name(settings: &OidcSettings) -> String {
    let issuer = Url::parse(&settings.issuer).ok().filter(|_| settings.display_name.is_empty());
    issuer.as_ref().and_then(Url::host_str).unwrap_or(&settings.display_name).to_owned()
}

/// Returns the settings without the secret.
pub fn view(state: &PoolState) -> v1::Oidc {
    let mapping = |it: OidcMapping| v1::OidcMapping {
        group: it.group,
        role: it.role.as_str().to_owned(),
        selector: format_pairs(&it.scope),
    };
    let spec = state.settings.oidc.as_deref().cloned().map(|it| v1::OidcSpec {
        issuer: it.issuer,
        client_id: it.client_id,
        client_secret: String::new(),
        display_name: it.display_name,
        user_claim: it.user_claim,
        groups_claim: it.groups_claim,
        scopes: it.scopes,
        mappings: it.mappings.into_iter().map(mapping).collect(),
        ca_pem: it.ca_pem,
    });
    // Parsing drops the port 443, as browsers do.
    let urls =
        state.members().flat_map(|host| Url::parse(&format!("https://{}{CALLBACK_PATH}", host.address)));
    v1::Oidc { spec, redirect_urls: urls.map(String::from).collect() }
}
