//! Commands for alerts, notification channels, events and tasks.

pub(crate) mod alert;
pub(crate) mod event;
pub(crate) mod notification;
pub(crate) mod task;
pub(crate) mod top;
