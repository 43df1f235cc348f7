//! Tests of logins to the web console.

mod browser;
mod confirmation;
mod oidc;
