//! Notification channels: their API (`service`, `settings`), the tasks that empty their outboxes (`sender`), and the
//! wording and transport of a message (`message`, `webhook`, `mail`).
//!
//! Invariant: no response, error or log line has a webhook's path, a token or a password.

mod mail;
mod message;
mod sender;
mod service;
mod settings;
mod webhook;

pub use sender::run;
pub use service::NotificationApi;
