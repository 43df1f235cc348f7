//! Answers to operators' questions. Nothing here decides or changes anything.

pub mod capacity;
pub mod explain;
pub mod quorum;
mod rehearsal;
pub mod shutdown;
