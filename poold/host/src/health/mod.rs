//! Detects hosts that renew their lease but can't do their work.

pub mod links;
pub mod log_lag;
pub mod storage_link;
