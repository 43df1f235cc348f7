//! Login to the web console by OpenID Connect: the authorization code flow with PKCE.
//!
//! ```text
//!  page ── Begin ──▶ host ── discovery ──▶ provider
//!  page ───────── the user logs in ──────▶ provider ──▶ /oidc/callback?code&state, which is the page again
//!  page ── Finish ─▶ host ── discovery, keys, code, userinfo ──▶ provider;  one Raft entry opens the session
//! ```
//! A host stores nothing between the two calls and caches no keys, so any host can finish a login, and a rotated key
//! works at once. The host sends no redirects, and the provider's tokens are dropped after the login.

mod attempt;
mod claims;
mod error;
mod provider;
mod service;
mod settings;

pub use service::{OidcApi, REQUEST_BYTES_MAX};
