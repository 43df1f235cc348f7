//! The settings of a container's agent, and its protocol with the VM process.
