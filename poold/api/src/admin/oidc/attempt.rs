//! One browser's attempt to log in, which is stored only in its `state` parameter.
//!
//! ```text
//!  state   BEGUN.PURPOSE.RANDOM.MAC
//! ```
//! The MAC, the nonce and the PKCE verifier derive from the first three parts and a key. That key depends on the pool's
//! secret, the provider, the page's origin and the browser's binding, so a callback URL is useless in another browser.

use super::error::OidcError;
use super::settings::is_secure;
use crate::web::CALLBACK_PATH;
use blake3::{Hash, Hasher};
use openidconnect::url::Url;
use openidconnect::{CsrfToken, Nonce, PkceCodeVerifier, RedirectUrl};
use pool_state::PoolState;
use poold_core::sessions::BINDING_HEADER;
use tonic::codegen::http::HeaderMap;

/// Time that a user has at the provider: enough for a password and a second factor.
const ATTEMPT_MS: u64 = 10 * 60_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    Login,
    Confirmation,
}

/// The console's page in one browser.
pub struct Page {
    pub redirect_url: RedirectUrl,
    key: [u8; 32],
}

impl Page {
    pub fn new(state: &PoolState, origin: &str, headers: &HeaderMap) -> Result<Self, OidcError> {
        let settings = state.settings.oidc.as_ref().ok_or(OidcError::Disabled)?;
        let binding = headers.get(BINDING_HEADER).filter(|binding| !binding.is_empty());
        let binding =
            binding.ok_or_else(|| OidcError::invalid(BINDING_HEADER, "is missing in the headers"))?;
        let url = Url::parse(&format!("{origin}{CALLBACK_PATH}")).ok();
        let url = url.filter(|url| is_secure(url) && url.origin().ascii_serialization() == origin);
        let url =
            url.ok_or_else(|| OidcError::invalid("the origin", "must have the form https://HOST:PORT"))?;
        let mut key = Hasher::new_derive_key("pool 2026 oidc attempt");
        let secret = state.settings.ca_key_pem.as_bytes();
        for part in [secret, &settings.fingerprint(), origin.as_bytes(), binding.as_bytes()] {
            key.update(blake3::hash(part).as_bytes());
        }
        Ok(Self { redirect_url: RedirectUrl::from_url(url), key: key.finalize().into() })
    }
}

pub struct Attempt {
    pub page: Page,
    pub purpose: Purpose,
    pub begun_ms: u64,
    random: u128,
}

impl Attempt {
    pub fn begin(page: Page, purpose: Purpose, now_ms: u64) -> Self {
        Self { page, purpose, begun_ms: now_ms, random: uuid::Uuid::new_v4().as_u128() }
    }

    /// Returns the attempt of a `state` parameter, unless it has expired or another page has begun it.
    pub fn resume(page: Page, state: &str, now_ms: u64) -> Option<Self> {
        let mut parts = state.splitn(4, '.');
        let begun_ms = parts.next()?.parse().ok()?;
        let purpose = if parts.next()? == "0" { Purpose::Login } else { Purpose::Confirmation };
        let attempt = Self { page, purpose, begun_ms, random: parts.next()?.parse().ok()? };
        let is_authentic = Hash::from_hex(parts.next()?).ok()? == attempt.derive("state");
        (is_authentic && now_ms.saturating_sub(begun_ms) < ATTEMPT_MS).then_some(attempt)
    }

    pub fn state(&self) -> CsrfToken {
        CsrfToken::new(format!("{}.{}", self.id(), self.derive("state")))
    }

    pub fn nonce(&self) -> Nonce {
        Nonce::new(self.derive("nonce").to_string())
    }

    pub fn verifier(&self) -> PkceCodeVerifier {
        PkceCodeVerifier::new(self.derive("verifier").to_string())
    }

    fn id(&self) -> String {
        format!("{}.{}.{}", self.begun_ms, self.purpose as u8, self.random)
    }

    fn derive(&self, label: &str) -> Hash {
        blake3::keyed_hash(&self.page.key, format!("{label} {}", self.id()).as_bytes())
    }
}
