//! Decides which backups or snapshots a retention keeps, by the rules of `restic forget`.

use jiff::{Timestamp, ZonedDateTime, tz::TimeZone};
use pool_state::state::Retention;

/// Returns the rules that keep each backup; none means that it has expired.
///
/// `times_ms` are Unix times, newest first. The first backup is always kept, and so is every backup if this host doesn't know
/// the time zone. Periods without a backup don't count.
#[must_use]
pub fn reasons(times_ms: &[u64], keep: &Retention, timezone: &str) -> Vec<Vec<&'static str>> {
    let Some(zone) = time_zone(timezone).filter(|_| keep.total() > 0) else {
        return vec![vec!["all"]; times_ms.len()];
    };
    let rules = [
        ("hourly", keep.hourly, "%F %H %z"),
        ("daily", keep.daily, "%F"),
        ("weekly", keep.weekly, "%G %V"),
        ("monthly", keep.monthly, "%Y %m"),
        ("yearly", keep.yearly, "%Y"),
    ];
    let mut reasons = vec![Vec::new(); times_ms.len()];
    reasons.iter_mut().take(keep.last as usize).for_each(|kept| kept.push("last"));
    for (rule, count, period) in rules {
        let mut seen = std::collections::BTreeSet::new();
        let newest = times_ms
            .iter()
            .zip(&mut reasons)
            .filter(|(ms, _)| seen.insert(local_time(**ms, &zone).strftime(period).to_string()));
        newest.take(count as usize).for_each(|(_, kept)| kept.push(rule));
    }
    reasons
}

/// Looks up an IANA time zone. UTC, or an empty name, needs no time zone database.
#[must_use]
pub fn time_zone(name: &str) -> Option<TimeZone> {
    if matches!(name, "" | "UTC" | "Etc/UTC") { Some(TimeZone::UTC) } else { TimeZone::get(name).ok() }
}

/// Converts a Unix time, saturating at the end of the calendar.
#[must_use]
pub fn local_time(ms: u64, zone: &TimeZone) -> ZonedDateTime {
    let time = i64::try_from(ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    time.unwrap_or(Timestamp::MAX).to_zoned_datetime(zone.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kept(times: &[&str], keep: Retention, zone: &str) -> Vec<String> {
        let ms = |time: &&str| {
            format!("{time}:00Z").parse::<Timestamp>().unwrap().as_millisecond().cast_unsigned()
        };
        reasons(&times.iter().map(ms).collect::<Vec<_>>(), &keep, zone)
            .iter()
            .map(|rules| rules.join(" "))
            .collect()
    }

    #[test]
    fn each_rule_keeps_the_newest_backup_of_periods_that_have_one() {
        let times = [
            "2027-01-01T09",
            "2027-01-01T02",
            "2026-12-29T02",
            "2026-12-28T02",
            "2026-12-27T02",
            "2026-03-01T02",
        ];
        let keep = Retention { last: 1, hourly: 2, daily: 2, weekly: 2, monthly: 3, yearly: 1 };
        let all = "last hourly daily weekly monthly yearly";
        assert_eq!(kept(&times, keep, "UTC"), [all, "hourly", "daily monthly", "", "weekly", "monthly"]);
    }

    #[test]
    fn nothing_expires_without_rules_or_in_an_unknown_time_zone() {
        let (times, daily) =
            (["2027-01-01T09", "2027-01-01T02"], Retention { daily: 2, ..Retention::default() });
        assert_eq!(kept(&times, daily, "UTC"), ["daily", ""]);
        assert_eq!(kept(&times, daily, "Nowhere/Else"), ["all", "all"]);
        assert_eq!(kept(&times, Retention::default(), "UTC"), ["all", "all"]);
        assert_eq!(reasons(&[u64::MAX, 0], &daily, "UTC"), [["daily"], ["daily"]]);
    }
}
