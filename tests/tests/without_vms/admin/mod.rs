//! End-to-end tests of pool administration and the API.

mod access;
mod alerts;
mod api;
mod dry_runs;
mod governance;
mod json_api;
mod login;
mod notifications;
mod ssh_keys;
mod web_console;
