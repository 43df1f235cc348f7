//! Converts the settings of backup plans between the API and the pool state.

use super::scheduler;
use crate::views::found;
use jiff::{civil::Time, tz::TimeZone};
use pool_state::{
    PoolState,
    command::PlanSettings,
    state::{BackupPlan, PlanCopy, Retention, Schedule, Selection},
};
use poold_core::convert::metadata;
use poold_core::status::detailed;
use poold_host::retention::time_zone;
use proto::{VmId, v1};
use std::collections::BTreeSet;
use tonic::{Code, Status};

const DAYS: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];
/// The intervals of test restores, in days.
const TESTS: [(&str, u32); 4] = [("never", 0), ("daily", 1), ("weekly", 7), ("monthly", 30)];

fn invalid(message: &str, remedy: &str) -> Status {
    detailed(Code::InvalidArgument, "BAD_BACKUP_SETTING", "backup plan", remedy, message)
}

fn unknown(text: &str, what: &str, remedy: &str) -> Status {
    invalid(&format!("`{text:.64}` is not {what}"), remedy)
}

fn schedule(spec: &v1::BackupPlanSpec) -> Result<Schedule, Status> {
    if spec.at.is_empty() == (spec.every_ms == 0) || (spec.at.is_empty() && !spec.days.is_empty()) {
        let remedy = "give `--at`, optionally with `--days`, or else `--every`";
        return Err(invalid("a plan runs either at a time of day or at an interval", remedy));
    }
    if spec.at.is_empty() {
        return Ok(Schedule::Every { ms: spec.every_ms });
    }
    let time = Time::strptime("%H:%M", &spec.at)
        .map_err(|_| unknown(&spec.at, "a time of day", "write HH:MM, such as 02:00"))?;
    let day = |text: &String| {
        let number =
            (0..).zip(DAYS).find(|(_, day)| day.eq_ignore_ascii_case(text)).map(|(number, _)| number);
        number.ok_or_else(|| unknown(text, "a day of the week", &format!("choose from {}", DAYS.join(", "))))
    };
    let days = spec.days.iter().map(day).collect::<Result<_, _>>()?;
    Ok(Schedule::At { hour: time.hour().cast_unsigned(), minute: time.minute().cast_unsigned(), days })
}

fn ids<T: Ord>(names: &[String], resolve: impl Fn(&str) -> Result<T, Status>) -> Result<BTreeSet<T>, Status> {
    names.iter().map(|name| resolve(name)).collect()
}

fn retention(rules: Option<v1::BackupRetention>) -> Retention {
    let v1::BackupRetention { last, hourly, daily, weekly, monthly, yearly } = rules.unwrap_or_default();
    Retention { last, hourly, daily, weekly, monthly, yearly }
}

/// Returns `present` with the named fields of `new`.
pub(super) fn with_fields(
    mut present: v1::BackupPlanSpec,
    new: v1::BackupPlanSpec,
    fields: &[String],
) -> Result<v1::BackupPlanSpec, Status> {
    macro_rules! copy {
        ($field:expr, $($name:ident)+) => {{
            // A new field of the message does not compile until it is listed here.
            let v1::BackupPlanSpec { $($name),+ } = &new;
            match $field {
                $(stringify!($name) => present.$name.clone_from($name),)+
                other => return Err(unknown(other, "a field of a plan", "use the names of `BackupPlanSpec`")),
            }
        }};
    }
    for field in fields {
        copy!(field.as_str(), target all vms groups volumes except at days every_ms timezone keep test paused selector everything copy_target copy_keep);
    }
    Ok(present)
}

/// Resolves and parses the settings of a request.
pub(super) fn settings(state: &PoolState, spec: &v1::BackupPlanSpec) -> Result<Box<PlanSettings>, Status> {
    let zone = if spec.timezone.is_empty() { Some(TimeZone::system()) } else { time_zone(&spec.timezone) };
    let zone = zone.ok_or_else(|| {
        unknown(
            &spec.timezone,
            "a known time zone",
            "write a name such as Europe/Berlin, and install tzdata on the hosts",
        )
    })?;
    let test = TESTS.iter().find(|(word, _)| spec.test.is_empty() || *word == spec.test);
    let test = test.ok_or_else(|| {
        unknown(&spec.test, "an interval of test restores", "choose never, daily, weekly or monthly")
    })?;
    let target =
        (!spec.target.is_empty()).then(|| found(state.resolve_backup_target(&spec.target))).transpose()?;
    let vm = |name: &str| Ok(found(state.resolve_vm(name))?.id);
    let copy = match spec.copy_target.as_deref() {
        None | Some("") => None,
        Some(name) => Some(PlanCopy {
            target: found(state.resolve_backup_target(name))?.id,
            keep: retention(spec.copy_keep),
        }),
    };
    Ok(Box::new(PlanSettings {
        target: target.map(|target| target.id),
        selection: Selection {
            all: spec.all,
            everything: spec.all && spec.everything(),
            selector: metadata::selector(&spec.selector)?,
            vms: ids(&spec.vms, vm)?,
            groups: ids(&spec.groups, |name| Ok(found(state.resolve_group(name))?.id))?,
            volumes: ids(&spec.volumes, |name| Ok(found(state.resolve_volume(name))?.id))?,
            except: ids(&spec.except, vm)?,
        },
        schedule: schedule(spec)?,
        timezone: zone.iana_name().unwrap_or("UTC").to_owned(),
        keep: retention(spec.keep),
        copy,
        test_days: test.1,
        paused: spec.paused,
    }))
}

/// Builds the API message for a plan.
pub(super) fn view(state: &PoolState, plan: &BackupPlan) -> v1::BackupPlan {
    let Selection { all, vms, groups, volumes, except, selector, everything } = &plan.selection;
    let rules = |Retention { last, hourly, daily, weekly, monthly, yearly }| {
        Some(v1::BackupRetention { last, hourly, daily, weekly, monthly, yearly })
    };
    let names =
        |vms: &BTreeSet<VmId>| vms.iter().filter_map(|id| Some(state.vms.get(id)?.name.clone())).collect();
    let (at, days, every_ms) = match &plan.schedule {
        Schedule::At { hour, minute, days } => (
            format!("{hour:02}:{minute:02}"),
            days.iter().map(|day| DAYS[usize::from(*day)].to_owned()).collect(),
            0,
        ),
        Schedule::Every { ms } => (String::new(), Vec::new(), *ms),
    };
    let spec = v1::BackupPlanSpec {
        target: plan.target.map(|target| state.backup_target_name(target)).unwrap_or_default(),
        all: *all,
        selector: selector.to_string(),
        vms: names(vms),
        groups: groups.iter().filter_map(|id| Some(state.groups.get(id)?.name.clone())).collect(),
        volumes: volumes.iter().filter_map(|id| Some(state.volumes.get(id)?.name.clone())).collect(),
        except: names(except),
        at,
        days,
        every_ms,
        timezone: plan.timezone.clone(),
        keep: rules(plan.keep),
        everything: Some(*everything),
        copy_target: Some(plan.copy.map(|copy| state.backup_target_name(copy.target)).unwrap_or_default()),
        copy_keep: rules(plan.copy.map(|copy| copy.keep).unwrap_or_default()),
        test: TESTS.iter().find(|(_, days)| *days == plan.test_days).map_or("", |(word, _)| word).to_owned(),
        paused: plan.paused,
    };
    v1::BackupPlan {
        id: plan.id.0,
        name: plan.name.clone(),
        spec: Some(spec),
        next_ms: scheduler::next_run_ms(plan),
        last_ms: plan.last_ms,
        selected: u32::try_from(state.plan_sources(plan).len()).unwrap_or(u32::MAX),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_is_a_time_with_days_or_an_interval() {
        let parse = |at: &str, days: &str, every_ms| {
            let days = days.split_whitespace().map(Into::into).collect();
            schedule(&v1::BackupPlanSpec { at: at.into(), days, every_ms, ..Default::default() }).ok()
        };
        assert_eq!(
            parse("2:05", "Sun mon", 0),
            Some(Schedule::At { hour: 2, minute: 5, days: [0, 6].into() })
        );
        assert_eq!(parse("", "", 9), Some(Schedule::Every { ms: 9 }));
        for (at, days, ms) in [
            ("", "", 0),
            ("02:00", "", 9),
            ("", "mon", 9),
            ("24:00", "", 0),
            ("02:00pm", "", 0),
            ("02:00", "x", 0),
        ] {
            assert_eq!(parse(at, days, ms), None, "{at} {days} {ms}");
        }
    }
}
