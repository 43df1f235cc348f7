//! The guest's CPU. [`kvm_host::cpuid`] builds the CPUID of all machine versions, [`model`] adds the corrections of
//! version 3, and [`reset`] sets the registers at boot.

pub(crate) mod model;
#[cfg(test)]
mod recorded;
pub(crate) mod reset;
