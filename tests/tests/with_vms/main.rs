//! End-to-end tests of pools with running VMs. They share one test binary, because each binary links all its
//! dependencies.

mod admin;
mod availability;
mod backup;
mod cli;
mod container;
mod host;
mod migration;
mod network;
mod placement;
mod private;
mod q35_systems;
mod template;
mod vm;
mod volume;
mod warm_import;
