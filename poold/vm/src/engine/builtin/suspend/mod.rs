//! Saves the built-in engine's memory and state to a volume ([`save`]), and restores them from one ([`load`]).

pub mod load;
pub mod save;
