//! How long a member may take for a read or a question before another one is asked.
//!
//! An answer that comes later is of no use. Where all members are slow, as behind a narrow link, the same wait each time would never
//! hear one, and each request that is repeated makes them slower.

use std::time::Duration;

/// The longest wait. A member that has died is noticed by its connection long before.
const LONGEST: Duration = Duration::from_secs(32);

/// The wait after so many requests that got no answer, where so many members can give one: it doubles each time that all were asked.
pub fn patience(first: Duration, unanswered: u32, members: usize) -> Duration {
    match u32::try_from(members) {
        Ok(members @ 2..) => first.saturating_mul(2_u32.saturating_pow(unanswered / members)).min(LONGEST),
        // Nobody else could be asked.
        _ => LONGEST,
    }
}
