//! Rate limits for login attempts, against brute-force guessing of passwords and codes.
//!
//! ```text
//!  any attempt ───── per address: enough for a whole office; each attempt costs this host 30 ms
//!  wrong password ── per address and user: an attacker elsewhere can't lock the user out
//!  wrong code ────── per user: an attacker who tries TOTP codes has the password, and may try for months
//!  used pass ─────── per session: a stolen copy of a one-time pass can't open a second browser
//! ```

use std::collections::HashMap;
use std::hash::Hash;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Default length of the rate limiter's sliding window.
const DEFAULT_WINDOW: Duration = Duration::from_secs(60);

/// Maximum number of tracked keys. Beyond it the least recently active key is evicted, so attackers can't exhaust
/// memory.
const KEYS_MAX: usize = 1_000;

/// Maximum wrong passwords or TOTP codes per minute: enough for typing errors, far too few for guessing.
pub const WRONG_MAX: usize = 5;

/// A sliding-window rate limiter that counts recent attempts per key.
#[derive(Debug)]
pub struct Attempts<K> {
    /// Maximum number of attempts per key within the sliding window of length `time`.
    max: usize,
    time: Duration,
    of: Mutex<HashMap<K, Vec<Instant>>>,
}

impl<K: Hash + Eq + Clone> Attempts<K> {
    /// Creates a limiter that allows `max` attempts per key and minute.
    #[must_use]
    pub fn new(max: usize) -> Self {
        Self::within(max, DEFAULT_WINDOW)
    }

    /// Creates a limiter that allows `max` attempts per key in any window of length `time`.
    #[must_use]
    pub fn within(max: usize, time: Duration) -> Self {
        Self { max, time, of: Mutex::default() }
    }

    /// Returns whether `who` is still within the rate limit, and if so counts this attempt.
    pub fn may_try(&self, who: &K, now: Instant) -> bool {
        let mut of = self.of.lock().unwrap_or_else(PoisonError::into_inner);
        of.retain(|_, times| {
            times.retain(|time| now.duration_since(*time) < self.time);
            !times.is_empty()
        });
        if of.len() >= KEYS_MAX && !of.contains_key(who) {
            let silent = of.iter().min_by_key(|(_, times)| times.last().copied()).map(|(who, _)| who.clone());
            if let Some(silent) = silent {
                of.remove(&silent);
            }
        }
        let times = of.entry(who.clone()).or_default();
        let may = times.len() < self.max;
        if may {
            times.push(now);
        }
        may
    }

    /// Returns how long a rate-limited key must wait before its next attempt.
    pub fn wait(&self, who: &K, now: Instant) -> Duration {
        let of = self.of.lock().unwrap_or_else(PoisonError::into_inner);
        let first = of.get(who).and_then(|times| times.first());
        first.map_or(Duration::ZERO, |first| self.time.saturating_sub(now.duration_since(*first)))
    }

    /// Stops counting the last attempt of `who` against the rate limit. Call it when that attempt succeeded.
    pub fn was_right(&self, who: &K) {
        if let Some(times) = self.of.lock().unwrap_or_else(PoisonError::into_inner).get_mut(who) {
            times.pop();
        }
    }
}

/// Returns the rate-limiting key for the sender of a request.
pub fn origin_of_request<T>(request: &tonic::Request<T>) -> IpAddr {
    origin_of(request.remote_addr().map_or(Ipv4Addr::UNSPECIFIED.into(), |from| from.ip()))
}

/// Returns the rate-limiting key for a client address. For IPv6 this is the /64 prefix, in which a client can use any
/// number of addresses.
fn origin_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & !u128::from(u64::MAX)).into(),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_are_counted_for_a_minute_and_strangers_fill_no_memory_and_lock_nobody_out() {
        let (attempts, start) = (Attempts::new(5), Instant::now());
        let may_try = |who: &str, now| attempts.may_try(&who.to_owned(), now);
        assert!((0..5).all(|_| may_try("ann", start)));
        assert!(!may_try("ann", start) && may_try("bob", start));
        attempts.was_right(&"ann".to_owned());
        assert!(may_try("ann", start) && !may_try("ann", start));
        assert!(may_try("ann", start + DEFAULT_WINDOW));
        for number in 0..2 * KEYS_MAX {
            assert!(may_try(&number.to_string(), start + DEFAULT_WINDOW));
        }
        assert!(attempts.of.lock().unwrap().len() <= KEYS_MAX);
        assert!(may_try("bob", start + DEFAULT_WINDOW));
    }

    #[test]
    fn a_network_of_ipv6_is_one_origin() {
        let origin = |text: &str| origin_of(text.parse().unwrap()).to_string();
        assert_eq!(
            (origin("2001:db8::7:1"), origin("2001:db8:0:1::7")),
            ("2001:db8::".into(), "2001:db8:0:1::".into())
        );
        assert_eq!(
            (origin("::ffff:192.0.2.7"), origin("192.0.2.7")),
            ("192.0.2.7".into(), "192.0.2.7".into())
        );
    }
}
