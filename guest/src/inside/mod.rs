//! Code that child processes run in the container's namespaces. Paths resolve as they do for the container, and a full or
//! frozen disk blocks only the child.

pub mod accounts;
pub mod command;
pub mod copy;
mod files;
mod identity;
pub mod names;
pub mod start;
