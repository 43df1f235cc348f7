//! Stored state of users, access grants, the audit log, alerts and policies.

pub mod alert;
pub mod audit;
pub mod grant;
pub mod nbd_policy;
pub mod notification;
pub mod oidc;
pub mod shutdown;
pub mod user;
