//! The seeded random number generator and the event queue that all simulations share.

pub mod agenda;
pub mod random;
