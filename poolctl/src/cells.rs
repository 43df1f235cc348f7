//! Helpers that format and filter values for human-readable output.

use crate::failure::Failure;
use jiff::{Timestamp, tz::TimeZone};
use proto::ByteCount;
use std::sync::OnceLock;

/// The time zone of `--local-time`.
static LOCAL_ZONE: OnceLock<TimeZone> = OnceLock::new();

/// Selects this machine's time zone for all times that are formatted from now on.
pub fn use_local_time() -> Result<(), Failure> {
    let zone = TimeZone::try_system().map_err(|error| {
        Failure::local("--local-time", error).with_remedy("set TZ to a time zone, such as Europe/Berlin")
    })?;
    LOCAL_ZONE.get_or_init(|| zone);
    Ok(())
}

/// Formats a byte count with a unit.
pub fn bytes(count: u64) -> String {
    ByteCount(count).to_string()
}

/// Formats a list as comma-separated text.
pub fn words(items: &[String]) -> String {
    items.join(",")
}

/// Escapes control characters and invisible characters, so that untrusted text can't command the terminal.
pub fn printable(text: &str) -> String {
    text.escape_debug().to_string().replace("\\'", "'").replace("\\\"", "\"")
}

/// Returns whether an operation or event name, such as `vm.start`, equals `wanted` or belongs to that category, such as
/// `vm`.
pub fn is_kind(kind: &str, wanted: &str) -> bool {
    kind.strip_prefix(wanted).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// Returns whether `wanted` matches `object` (such as `vm web`), either in full or by its name alone (`web`).
pub fn is_object(object: &str, wanted: &str) -> bool {
    object == wanted || object.split_once(' ').is_some_and(|(_, name)| name == wanted)
}

/// Drops all but the last `last` items; `None` keeps them all.
pub fn keep_last<T>(items: &mut Vec<T>, last: Option<u32>) {
    let surplus = last.map_or(0, |last| items.len().saturating_sub(last as usize));
    items.drain(..surplus);
}

/// Formats a Unix time in milliseconds as `2026-11-24T09:30:00Z`, or with `--local-time` as
/// `2026-11-24T10:30:00+01:00`. Returns an empty string for 0, which means "never".
#[must_use]
pub fn timestamp(unix_ms: u64) -> String {
    // The cast can't overflow: any `u64` divided by 1000 fits into an `i64`.
    match Timestamp::from_second((unix_ms / 1000) as i64) {
        _ if unix_ms == 0 => String::new(),
        Ok(at) => match LOCAL_ZONE.get() {
            Some(zone) => at.display_with_offset(zone.to_offset(at)).to_string(),
            None => at.to_string(),
        },
        Err(_) => "after the year 9999".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn points_in_time_are_dates() {
        assert_eq!(timestamp(0), "");
        assert_eq!(timestamp(951_782_400_000), "2000-02-29T00:00:00Z");
        assert_eq!(timestamp(1_795_512_600_000), "2026-11-24T09:30:00Z");
        assert_eq!(timestamp(4_107_542_399_000), "2100-02-28T23:59:59Z");
        assert_eq!(timestamp(u64::MAX), "after the year 9999");
    }
}
