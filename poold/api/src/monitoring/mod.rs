//! API for alerts, notifications, silences, events, tasks and time series.

pub mod alerts;
pub mod events;
pub mod notifications;
pub mod outages;
pub mod silences;
pub mod tasks;
pub mod time_series;
