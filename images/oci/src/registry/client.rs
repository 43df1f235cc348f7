//! Authenticated requests for one repository. The password goes only to the registry and to its token service.

use super::challenge;
use super::error::PullError;
use crate::limits::DOCUMENT_BYTES_MAX;
use crate::reference::{Reference, ReferenceError};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use catalogue::confined::PullOrder;
use hyper::header::{ACCEPT, AUTHORIZATION, HeaderMap, HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE};
use hyper::{Method, StatusCode};
use pool_http::{FileResponse, Http, Refusal};
use serde_json::Value;
use std::time::Duration;
use url::Url;

const MEDIA_TYPES: &str = "application/vnd.oci.image.index.v1+json, application/vnd.oci.image.manifest.v1+json, \
                           application/vnd.docker.distribution.manifest.list.v2+json, \
                           application/vnd.docker.distribution.manifest.v2+json, */*";
/// Time for a manifest or a configuration, including its token. It allows for one address that does not answer.
const DOCUMENT_TIMEOUT: Duration = Duration::from_secs(45);
/// Tokens with a certificate chain have a few KiB.
const TOKEN_BYTES_MAX: usize = 64 << 10;

pub struct Client<'a> {
    http: Http,
    order: &'a PullOrder,
    pub reference: Reference,
    headers: HeaderMap,
}

impl<'a> Client<'a> {
    pub fn new(http: &Http, order: &'a PullOrder) -> Result<Self, PullError> {
        let headers = HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(MEDIA_TYPES))]);
        Ok(Self { http: http.with_ca(&order.ca_pem)?, order, reference: order.reference.parse()?, headers })
    }

    /// Downloads a manifest or a configuration.
    pub async fn document(&mut self, path: &str) -> Result<Vec<u8>, PullError> {
        let what = "a manifest or configuration";
        let download = async { Ok(self.get(path, 0).await?.bytes(what, DOCUMENT_BYTES_MAX as usize).await?) };
        let late = PullError::Timeout { seconds: DOCUMENT_TIMEOUT.as_secs() };
        tokio::time::timeout(DOCUMENT_TIMEOUT, download).await.unwrap_or(Err(late))
    }

    /// Returns whether the registry confirms a manifest's digest. Docker Hub does not count this as a pull.
    pub async fn has_digest(&mut self, path: &str, digest: &str) -> Result<bool, PullError> {
        let response = tokio::time::timeout(DOCUMENT_TIMEOUT, self.request(&Method::HEAD, path, 0)).await;
        let response =
            response.map_err(|_late| PullError::Timeout { seconds: DOCUMENT_TIMEOUT.as_secs() })?;
        // Some registries don't serve HEAD. Any other failure recurs with GET, whose response explains it.
        Ok(response.is_ok_and(|it| it.headers.get("docker-content-digest").is_some_and(|it| it == digest)))
    }

    /// Requests a path of the repository from byte `from`.
    pub async fn get(&mut self, path: &str, from: u64) -> Result<FileResponse, PullError> {
        self.request(&Method::GET, path, from).await
    }

    /// Any request may need a new token, since tokens expire.
    async fn request(&mut self, method: &Method, path: &str, from: u64) -> Result<FileResponse, PullError> {
        let scheme = if self.order.plain_http { "http" } else { "https" };
        let url = format!("{scheme}://{}/v2/{}/{path}", self.reference.server(), self.reference.repository);
        let url = Url::parse(&url).map_err(|_| ReferenceError::Host)?;
        let mut response = self.http.request(method, &url, from, &self.headers).await?;
        if let Err(refusal) = &response
            && refusal.status == StatusCode::UNAUTHORIZED
            && refusal.url.origin() == url.origin()
            && let Some(authorization) = self.authorization(refusal).await?
        {
            self.headers.insert(AUTHORIZATION, authorization);
            response = self.http.request(method, &url, from, &self.headers).await?;
        }
        response.map_err(|refusal| self.refused(&refusal))
    }

    /// Answers a challenge with a token, or else with the password.
    async fn authorization(&self, refusal: &Refusal) -> Result<Option<HeaderValue>, PullError> {
        let PullOrder { user, password, plain_http, .. } = self.order;
        let basic = format!("Basic {}", STANDARD.encode(format!("{user}:{}", password.0)));
        let basic = HeaderValue::try_from(basic).ok().filter(|_| !user.is_empty());
        let headers = refusal.headers.get_all(WWW_AUTHENTICATE).iter().filter_map(|it| it.to_str().ok());
        let challenge = challenge::bearer(&headers.collect::<Vec<_>>().join(","));
        let Some(realm) = challenge.get("realm") else { return Ok(basic) };
        let url = refusal.url.join(realm).ok().filter(|url| url.scheme() == "https" || *plain_http);
        let mut url = url.ok_or_else(|| PullError::Realm { realm: realm.clone() })?;
        // A proxy registry may know the repository by another name. Only the right to pull is ever requested.
        let own = format!("repository:{}:pull", self.reference.repository);
        let scope = challenge.get("scope").filter(|it| it.ends_with(":pull") && !it.contains(' '));
        url.query_pairs_mut()
            .extend_pairs(challenge.get_key_value("service"))
            .append_pair("scope", scope.unwrap_or(&own));
        let headers = basic.into_iter().map(|basic| (AUTHORIZATION, basic)).collect();
        let response =
            self.http.request(&Method::GET, &url, 0, &headers).await?.map_err(|it| self.refused(&it))?;
        let json: Value =
            serde_json::from_slice(&response.bytes("a token", TOKEN_BYTES_MAX).await?).unwrap_or_default();
        let token =
            ["token", "access_token"].iter().find_map(|key| json[key].as_str().filter(|it| !it.is_empty()));
        token.and_then(|token| format!("Bearer {token}").try_into().ok()).map(Some).ok_or(PullError::Token)
    }

    fn refused(&self, refusal: &Refusal) -> PullError {
        let json: Value = serde_json::from_slice(&refusal.body).unwrap_or_default();
        let mut detail =
            json["errors"][0]["message"].as_str().map(|it| format!(": {it}")).unwrap_or_default();
        let PullOrder { user, password, .. } = self.order;
        // A server may quote the credentials that it refuses.
        if !user.is_empty() && (matches!(refusal.status.as_u16(), 401 | 403) || detail.contains(&password.0))
        {
            detail.clear();
        }
        let server = refusal.url.origin().ascii_serialization();
        let retry_after_s = refusal.headers.get(RETRY_AFTER).and_then(|it| it.to_str().ok()?.parse().ok());
        PullError::Status { server, status: refusal.status, user: user.clone(), detail, retry_after_s }
    }
}
