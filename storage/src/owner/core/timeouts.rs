//! Timeouts for reads and block queries, after which another in-sync member is tried.
//!
//! Responses after the timeout are discarded. If all members are slow, as behind a low-bandwidth link, a fixed timeout
//! would never succeed and each retry would add load, so the timeout backs off exponentially.

use std::time::Duration;

/// Maximum request timeout. A dead member is detected much earlier through its connection.
const TIMEOUT_MAX: Duration = Duration::from_secs(32);

/// Returns the timeout for a request to a replica after `unanswered` attempts got no response. It starts at `first` and
/// doubles each time all `members` of the in-sync set have been tried.
pub fn request_timeout(first: Duration, unanswered: u32, members: usize) -> Duration {
    match u32::try_from(members) {
        Ok(members @ 2..) => {
            first.saturating_mul(2_u32.saturating_pow(unanswered / members)).min(TIMEOUT_MAX)
        }
        // With a single replica, a request can't be retried elsewhere, so use the longest timeout.
        _ => TIMEOUT_MAX,
    }
}
