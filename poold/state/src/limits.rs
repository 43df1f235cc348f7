//! Limits of the pool state. `types` defines them, so that clients read the same values.

pub use types::limits::pool::*;
