//! Network commands: lifecycle, settings, address allocation and the reports of hosts.

mod addresses;
pub(super) mod commands;
pub(super) mod host_reports;
mod lifecycle;
mod names;
mod nic_options;
mod policy;
mod private;
#[cfg(test)]
pub(crate) mod private_tests;
mod restored_rule_sets;
mod routers;
mod rule_sets;
mod settings;
#[cfg(test)]
mod tests;
