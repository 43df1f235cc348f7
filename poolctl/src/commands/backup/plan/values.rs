//! Parsers for a plan's time of day, weekdays and retention.

use proto::{units::number, v1::BackupRetention};

const WEEK: [&str; 7] = ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];

/// Weekdays as the API names them; empty for every day.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Days(pub Vec<String>);

/// Parses a time on the 24-hour clock, and returns it as HH:MM.
pub fn time_of_day(text: &str) -> Result<String, &'static str> {
    let parts = text.trim().split_once(':').filter(|(_, minute)| minute.len() == 2);
    match parts.map(|(hour, minute)| (hour.parse::<u8>(), minute.parse::<u8>())) {
        Some((Ok(hour @ ..24), Ok(minute @ ..60))) => Ok(format!("{hour:02}:{minute:02}")),
        _ => Err("write a time from 00:00 to 23:59"),
    }
}

/// Parses a list of days and ranges. A range may span the weekend, as in `fri-mon`.
pub fn days(text: &str) -> Result<Days, &'static str> {
    let text = text.trim().to_lowercase();
    if text == "all" {
        return Ok(Days(Vec::new()));
    }
    let index = |name: &str| {
        let found = WEEK.iter().position(|day| name.len() >= 3 && day.starts_with(name));
        found.ok_or("write days from mon to sun, such as mon-fri or sat,sun")
    };
    let mut is_chosen = [false; 7];
    for range in text.split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let (first, last) = (index(first.trim())?, index(last.trim())?);
        (0..=(last + 7 - first) % 7).for_each(|step| is_chosen[(first + step) % 7] = true);
    }
    Ok(Days((0..7).filter(|day| is_chosen[*day]).map(|day| WEEK[day][..3].to_owned()).collect()))
}

fn rules(keep: &mut BackupRetention) -> [(&'static str, &mut u32); 6] {
    let BackupRetention { last, hourly, daily, weekly, monthly, yearly } = keep;
    [
        ("last", last),
        ("hourly", hourly),
        ("daily", daily),
        ("weekly", weekly),
        ("monthly", monthly),
        ("yearly", yearly),
    ]
}

/// Parses retention rules such as `daily=14,weekly=8`, or `all`.
pub fn retention(text: &str) -> Result<BackupRetention, String> {
    let (text, mut keep) = (text.trim().to_lowercase(), BackupRetention::default());
    if text == "all" {
        return Ok(keep);
    }
    let form = "write RULE=NUMBER with the rules last, hourly, daily, weekly, monthly and yearly, such as daily=14,weekly=8";
    for rule in text.split(',') {
        let (name, count) = rule.split_once('=').ok_or(form)?;
        let (name, field) = rules(&mut keep).into_iter().find(|rule| rule.0 == name.trim()).ok_or(form)?;
        if *field != 0 {
            return Err(format!("{name} is given twice"));
        }
        *field = number::parse(count, 0..=u32::MAX.into()).map_err(|error| error.to_string())? as u32;
    }
    if keep == BackupRetention::default() {
        return Err("these rules keep nothing; write a number of at least 1, or `all`".to_owned());
    }
    Ok(keep)
}

/// Formats a retention in the form that [`retention`] parses.
pub fn show_retention(keep: Option<BackupRetention>) -> String {
    let mut keep = keep.unwrap_or_default();
    let used = rules(&mut keep).into_iter().filter(|(_, count)| **count != 0);
    let used: Vec<String> = used.map(|(name, count)| format!("{name}={count}")).collect();
    if used.is_empty() { "all".to_owned() } else { used.join(",") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schedules_are_normalised_or_refused() {
        assert_eq!(time_of_day("2:05\r").unwrap(), "02:05");
        for bad in ["24:00", "2", "2:5", "02:60", "2:00pm", ""] {
            assert!(time_of_day(bad).is_err(), "{bad}");
        }
        assert_eq!(days("Sat-mon, Wednesday").unwrap().0, ["mon", "wed", "sat", "sun"]);
        for bad in ["", "s", "mon-", "1-5"] {
            assert!(days(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn retention_is_printed_as_it_is_parsed() {
        for text in ["all", "daily=14", "last=1,hourly=2,daily=3,weekly=4,monthly=5,yearly=6"] {
            assert_eq!(show_retention(Some(retention(text).unwrap())), text);
        }
        assert_eq!(retention("Weekly = 8, daily=0"), Ok(BackupRetention { weekly: 8, ..Default::default() }));
        for bad in ["", "7", "daily=0", "daily=-1", "days=7", "daily=1,daily=2"] {
            assert!(retention(bad).is_err(), "{bad}");
        }
    }
}
