//! Answers to operators' questions. Nothing here decides or changes anything.

pub mod capacity;
pub mod consequences;
pub mod explain;
pub mod quorum;
mod rehearsal;
pub mod shutdown;
