//! Outgoing HTTP, with TLS and proxies.
//!
//! - [`Http`] downloads from URLs that a user has given, through a [`Dial`] that filters addresses.
//! - [`Route`], [`tls`] and [`http_client`] connect to servers that an administrator has configured.
//!
//! Invariant: no download connects to an address that [`address`] refuses (this host, its neighbours on the link, or a
//! host of the pool), whichever DNS name or redirect leads to it. The administrator's [`proxy`] may itself have any
//! address, but is never asked for a refused one. A container registry that an administrator has added is exempt.

pub mod address;
mod dial;
mod http;
pub mod http_client;
pub mod proxy;
mod route;
pub mod tls;

pub use dial::{Connection, Dial, DialError, Dialing, Resolver, connect_via_proxy};
pub use http::{FileResponse, Http, HttpError, RedirectPolicy, Refusal};
pub use route::Route;
