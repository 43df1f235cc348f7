//! End-to-end tests that run no VMs and need no KVM. They share one test binary, because each binary links all its
//! dependencies.

mod admin;
mod appliances;
mod automation;
mod container_images;
mod descriptors;
mod host;
mod names;
mod q35_imports;
mod volume;
