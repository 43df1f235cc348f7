//! Requests to the provider, and the verification of its answers.

use super::attempt::{Attempt, Purpose};
use super::claims::Claims;
use super::error::OidcError;
use super::settings::is_secure;
use futures::future::BoxFuture;
use openidconnect::core::{
    CoreAuthPrompt, CoreAuthenticationFlow, CoreClient, CoreClientAuthMethod, CoreGenderClaim, CoreIdToken,
    CoreJweContentEncryptionAlgorithm, CoreJwsSigningAlgorithm, CoreProviderMetadata,
};
use openidconnect::url::Url;
use openidconnect::{
    AdditionalClaims, AsyncHttpClient, AuthType, AuthorizationCode, ClientId, ClientSecret, EndpointMaybeSet,
    EndpointNotSet, EndpointSet, HttpRequest, HttpResponse, IssuerUrl, OAuth2TokenResponse as _,
    PkceCodeChallenge, Scope, SubjectIdentifier, TokenResponse as _,
};
use pool_http::{http_client, proxy::ProxySettings};
use pool_state::state::OidcSettings;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::{borrow::Cow, error::Error, io, time::Duration};

/// How far the provider's clock may be behind when it states the time of a login.
const CLOCK_SKEW_MS: u64 = 60_000;

/// Longest subject that OpenID Connect allows.
const SUBJECT_BYTES_MAX: usize = 255;

type Client = CoreClient<
    EndpointSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointMaybeSet,
    EndpointMaybeSet,
>;
type IdToken = openidconnect::IdToken<
    OtherClaims,
    CoreGenderClaim,
    CoreJweContentEncryptionAlgorithm,
    CoreJwsSigningAlgorithm,
>;

/// The claims that the standard doesn't define, such as groups.
#[derive(Debug, Serialize, Deserialize)]
struct OtherClaims {
    #[serde(flatten)]
    all: Map<String, Value>,
}

impl AdditionalClaims for OtherClaims {}

/// The host's HTTP client, limited to secure endpoints.
struct Http {
    proxy: ProxySettings,
    settings: OidcSettings,
}

impl Http {
    /// Only an issuer that is itself on loopback may name plain HTTP endpoints there.
    fn check_endpoint(&self, url: &str) -> Result<(), OidcError> {
        let is_local = self.settings.issuer.starts_with("http://");
        match Url::parse(url) {
            Ok(url) if is_secure(&url) && (is_local || url.scheme() == "https") => Ok(()),
            _ => Err(OidcError::InsecureEndpoint { url: url.to_owned() }),
        }
    }
}

impl<'c> AsyncHttpClient<'c> for Http {
    type Error = io::Error;
    type Future = BoxFuture<'c, io::Result<HttpResponse>>;

    fn call(&'c self, request: HttpRequest) -> Self::Future {
        Box::pin(async move {
            self.check_endpoint(&request.uri().to_string()).map_err(io::Error::other)?;
            // Plain HTTP must stay on this machine.
            let direct = ProxySettings { proxy: None, no_proxy: Some("*".to_owned()) };
            let proxy = if request.uri().scheme_str() == Some("https") { &self.proxy } else { &direct };
            http_client::send(proxy, &self.settings.ca_pem, request).await.map_err(io::Error::other)
        })
    }
}

/// A provider with its current endpoints and keys.
pub struct Provider {
    http: Http,
    client: Client,
}

fn bad_token(cause: impl Into<Box<dyn Error + Send + Sync>>) -> OidcError {
    OidcError::Token(cause.into())
}

impl Provider {
    pub async fn discover(proxy: &ProxySettings, settings: &OidcSettings) -> Result<Self, OidcError> {
        let http = Http { proxy: proxy.clone(), settings: settings.clone() };
        let issuer =
            IssuerUrl::new(settings.issuer.clone()).map_err(|error| OidcError::Discovery(error.into()))?;
        let metadata = CoreProviderMetadata::discover_async(issuer, &http).await;
        let metadata = metadata.map_err(|error| OidcError::Discovery(error.into()))?;
        http.check_endpoint(metadata.authorization_endpoint())?;
        let no_endpoint = || OidcError::Discovery("it names no token endpoint".into());
        http.check_endpoint(metadata.token_endpoint().ok_or_else(no_endpoint)?)?;
        let auth_type = match metadata.token_endpoint_auth_methods_supported() {
            Some(methods) if !methods.contains(&CoreClientAuthMethod::ClientSecretBasic) => {
                AuthType::RequestBody
            }
            _ => AuthType::BasicAuth,
        };
        let secret =
            Some(settings.client_secret.0.clone()).filter(|it| !it.is_empty()).map(ClientSecret::new);
        let client =
            Client::from_provider_metadata(metadata, ClientId::new(settings.client_id.clone()), secret);
        Ok(Self { http, client: client.set_auth_type(auth_type) })
    }

    /// Returns the URL at which the user logs in.
    pub fn login_url(&self, attempt: &Attempt) -> String {
        let (state, nonce) = (attempt.state(), attempt.nonce());
        let mut request = self
            .client
            .authorize_url(CoreAuthenticationFlow::AuthorizationCode, || state, || nonce)
            .set_redirect_uri(Cow::Borrowed(&attempt.page.redirect_url))
            .set_pkce_challenge(PkceCodeChallenge::from_code_verifier_sha256(&attempt.verifier()))
            .add_scope(Scope::new("profile".to_owned()))
            .add_scopes(self.http.settings.scopes.iter().cloned().map(Scope::new));
        if attempt.purpose == Purpose::Confirmation {
            request = request.add_prompt(CoreAuthPrompt::Login).set_max_age(Duration::ZERO);
        }
        request.url().0.into()
    }

    /// Exchanges an authorization code for the user's claims.
    pub async fn redeem(&self, attempt: &Attempt, code: String) -> Result<Claims, OidcError> {
        let tokens = self
            .client
            .exchange_code(AuthorizationCode::new(code))
            .map_err(|error| OidcError::Exchange(error.into()))?
            .set_redirect_uri(Cow::Borrowed(&attempt.page.redirect_url))
            .set_pkce_verifier(attempt.verifier())
            .request_async(&self.http)
            .await
            .map_err(|error| OidcError::Exchange(error.into()))?;
        let mut claims =
            self.verify(tokens.id_token().ok_or_else(|| bad_token("it is missing"))?, attempt)?;
        let has_groups = claims.get(&self.http.settings.groups_claim).is_some();
        if has_groups && claims.get(&self.http.settings.user_claim).is_some() {
            return Ok(claims);
        }
        let subject = SubjectIdentifier::new(claims.subject.clone());
        // The userinfo endpoint is optional.
        let Ok(request) = self.client.user_info(tokens.access_token().clone(), Some(subject)) else {
            return Ok(claims);
        };
        match request.request_async::<OtherClaims, _, CoreGenderClaim>(&self.http).await {
            Ok(info) => claims.user_info = serde_json::to_value(info).map_err(bad_token)?,
            // Only the name is missing, for which the subject can stand in.
            Err(_) if has_groups => {}
            Err(error) => return Err(OidcError::UserInfo(error.into())),
        }
        Ok(claims)
    }

    /// Validates an ID token (OpenID Connect Core 1.0, 3.1.3.7).
    fn verify(&self, token: &CoreIdToken, attempt: &Attempt) -> Result<Claims, OidcError> {
        // `CoreIdToken` drops the other claims.
        let token: IdToken = token.to_string().parse().map_err(bad_token)?;
        let verifier = self.client.id_token_verifier().set_other_audience_verifier_fn(|_| true);
        let claims = token.claims(&verifier, &attempt.nonce()).map_err(bad_token)?;
        let party = claims.authorized_party();
        if party.map_or(claims.audiences().len() > 1, |party| party != self.client.client_id()) {
            return Err(bad_token("it was issued to another client"));
        }
        let subject = claims.subject().to_string();
        if !(1..=SUBJECT_BYTES_MAX).contains(&subject.len()) {
            return Err(bad_token("its subject is empty or too long"));
        }
        // The browser could have removed `prompt` and `max_age` from the URL.
        let login_ms = claims.auth_time().and_then(|time| u64::try_from(time.timestamp_millis()).ok());
        if attempt.purpose == Purpose::Confirmation
            && login_ms.is_none_or(|ms| ms + CLOCK_SKEW_MS < attempt.begun_ms)
        {
            return Err(OidcError::NotReauthenticated);
        }
        Ok(Claims {
            subject,
            id_token: serde_json::to_value(claims).map_err(bad_token)?,
            user_info: Value::Null,
        })
    }
}
