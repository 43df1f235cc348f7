//! Scopes: the labels to which a user's or token's role is limited.
//!
//! A scope *covers* the objects that have all its labels, so the empty scope covers the whole pool. A label whose key
//! any scope has ever used is an *access label*. Tasks and events carry the access labels that their object had at the
//! time, so a reused name or a new owner reveals no earlier history.

mod owners;
mod redaction;
mod view;

pub use owners::covers;
pub(crate) use owners::{USER_PREFIX, parse_principal};
pub use redaction::{HIDDEN, Redaction};
