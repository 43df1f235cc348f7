//! Limits and thresholds that clients check or show. They don't bound the pool state.

/// Upper limit of a VM's maximum memory, as a multiple of its boot memory.
pub const MEMORY_GROWTH_MAX: u64 = 4;

/// Minimum and maximum length of a user's password in characters.
pub const PASSWORD_CHARS_MIN: usize = 10;
pub const PASSWORD_CHARS_MAX: usize = 256;

/// Disk usage, in percent, at which the `disk-filling` and `disk-full` alerts apply.
pub const FILLING_PERCENT: u64 = 75;
pub const FULL_PERCENT: u64 = 90;

/// Maximum size of one upload chunk in bytes, which limits how much is resent after a broken connection.
pub const UPLOAD_CHUNK_BYTES_MAX: usize = 16 << 20;

/// Maximum console input per request in bytes, about a pasted page.
pub const TYPED_BYTES_MAX: usize = 4 << 10;

/// Shortest and longest time budget of a host check, in seconds.
pub const CHECK_S_MIN: u64 = 5;
pub const CHECK_S_MAX: u64 = 3_600;
