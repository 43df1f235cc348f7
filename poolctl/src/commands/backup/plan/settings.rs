//! The options that `backup plan create` and `backup plan set` share.

use super::values::{self, Days};
use crate::{
    failure::{Exit, Failure},
    reference,
};
use clap::Args;
use proto::{
    labels::Selector,
    v1::{BackupPlanSpec, BackupRetention},
};
use std::time::Duration;

/// Settings of a plan.
#[derive(Debug, Default, PartialEq, Args)]
pub struct Settings {
    /// Target that stores the backups
    #[arg(long, value_parser = reference::name)]
    target: Option<String>,
    /// Take VM snapshots within the pool instead of backups; needs --keep
    #[arg(long, conflicts_with_all = ["target", "test"])]
    snapshots: bool,
    /// Select all VMs, including those that are created later
    #[arg(long, conflicts_with_all = ["vms", "groups", "selector"])]
    all: bool,
    /// Select all VMs, templates and volumes without a VM, and back up the pool state after each run
    #[arg(long, conflicts_with_all = ["all", "vms", "groups", "selector", "snapshots"])]
    everything: bool,
    /// Select a VM; may be repeated or a comma-separated list
    #[arg(long = "vm", value_name = "VM", value_parser = reference::name, value_delimiter = ',')]
    vms: Option<Vec<String>>,
    /// Select the VMs of a group; may be repeated or a comma-separated list
    #[arg(long = "group", value_name = "GROUP", value_parser = reference::name, value_delimiter = ',')]
    groups: Option<Vec<String>>,
    /// Select a volume; may be repeated or a comma-separated list
    #[arg(long = "volume", value_name = "VOLUME", value_parser = reference::name, value_delimiter = ',')]
    volumes: Option<Vec<String>>,
    /// Select the VMs, and the volumes without a VM, whose labels match at each run, such as env=prod
    #[arg(short = 'l', long, value_parser = reference::selector)]
    selector: Option<Selector>,
    /// Leave a VM out of --all, --group and --selector; may be repeated or a comma-separated list
    #[arg(long, value_name = "VM", value_parser = reference::name, value_delimiter = ',')]
    except: Option<Vec<String>>,
    /// Run at this time of day, such as 02:00
    #[arg(long, value_name = "HH:MM", value_parser = values::time_of_day)]
    at: Option<String>,
    /// Days for --at, such as mon-fri, sat,sun or all
    #[arg(long, value_parser = values::days)]
    days: Option<Days>,
    /// Run at this interval, such as 6h
    #[arg(long, value_name = "DURATION", value_parser = reference::duration_s, conflicts_with_all = ["at", "days"])]
    every: Option<Duration>,
    /// Time zone of the schedule and the retention, such as Europe/Berlin
    #[arg(long, value_name = "ZONE", value_parser = reference::name)]
    timezone: Option<String>,
    /// Retention, such as daily=14,weekly=8, or all. The rules are last, hourly, daily, weekly, monthly and yearly
    #[arg(long, value_name = "RULES", value_parser = values::retention)]
    keep: Option<BackupRetention>,
    /// Second target, to which each backup is copied; an empty name ends the copies
    #[arg(long, value_name = "TARGET", value_parser = reference::name, conflicts_with = "snapshots")]
    copy_to: Option<String>,
    /// Retention of the copies, as for --keep
    #[arg(long, value_name = "RULES", value_parser = values::retention)]
    copy_keep: Option<BackupRetention>,
    /// Interval of test restores
    #[arg(long, value_name = "INTERVAL", value_parser = ["never", "daily", "weekly", "monthly"])]
    test: Option<String>,
}

impl Settings {
    /// Returns `spec` with the given settings. A setting also clears those that it supersedes.
    pub fn apply(self, mut spec: BackupPlanSpec) -> Result<BackupPlanSpec, Failure> {
        let refuse = |option, cause, remedy| {
            Err(Failure::new(Exit::Usage, "USAGE", option, cause).with_remedy(remedy))
        };
        if spec.all && (self.vms.is_some() || self.groups.is_some() || self.selector.is_some()) {
            return refuse(
                "--vm, --group and --selector",
                "the plan selects all VMs",
                "add --no-all to select fewer",
            );
        }
        if spec.every_ms != 0 && self.days.is_some() && self.at.is_none() {
            return refuse("--days", "the plan runs at an interval", "add --at to run it at a time of day");
        }
        match self.target {
            // The API reads an empty target as snapshots, which an unset shell variable must not select.
            Some(target) if target.is_empty() => {
                return refuse("--target", "the name is empty", "poolctl backup target list");
            }
            Some(target) => spec.target = target,
            None if self.snapshots => (spec.target, spec.test) = Default::default(),
            None => {}
        }
        spec.copy_target = self.copy_to.or(spec.copy_target);
        spec.copy_keep = self.copy_keep.or(spec.copy_keep);
        if self.copy_keep.is_some() && spec.copy_target().is_empty() {
            return refuse("--copy-keep", "the plan makes no copies", "add --copy-to");
        }
        if self.all || self.everything {
            spec.everything = spec.everything.map(|_| self.everything).or(self.everything.then_some(true));
            (spec.all, spec.vms, spec.groups) = (true, Vec::new(), Vec::new());
        }
        replace(&mut spec.vms, self.vms);
        replace(&mut spec.groups, self.groups);
        replace(&mut spec.volumes, self.volumes);
        spec.selector = self.selector.map_or(spec.selector, |selector| selector.to_string());
        if !spec.all && spec.groups.is_empty() && spec.selector.is_empty() {
            spec.except.clear();
        }
        replace(&mut spec.except, self.except);
        if let Some(at) = self.at {
            (spec.at, spec.every_ms) = (at, 0);
        }
        if let Some(every) = self.every {
            (spec.at, spec.days) = Default::default();
            spec.every_ms = every.as_millis().try_into().unwrap_or(u64::MAX);
        }
        replace(&mut spec.days, self.days.map(|days| days.0));
        spec.timezone = self.timezone.unwrap_or(spec.timezone);
        spec.keep = self.keep.or(spec.keep);
        spec.test = self.test.unwrap_or(spec.test);
        Ok(spec)
    }
}

fn replace(list: &mut Vec<String>, given: Option<Vec<String>>) {
    if let Some(names) = given {
        *list = names.into_iter().filter(|name| !name.is_empty()).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Command, FromArgMatches as _};

    fn apply(line: &str, spec: &BackupPlanSpec) -> Result<BackupPlanSpec, Failure> {
        let command = Settings::augment_args(Command::new("set").no_binary_name(true));
        let matches = command.try_get_matches_from(line.split(' ')).unwrap();
        Settings::from_arg_matches(&matches).unwrap().apply(spec.clone())
    }

    #[test]
    fn a_change_keeps_the_other_settings() {
        let line = "--target nas --all --except a,b --at 2:00 --days sat --keep daily=7 --test weekly";
        let plan = apply(line, &BackupPlanSpec::default()).unwrap();
        assert_eq!((plan.at.as_str(), plan.except.len(), plan.all), ("02:00", 2, true));
        let old = || plan.clone();
        for (line, expected) in [
            ("--except=", BackupPlanSpec { except: vec![], ..old() }),
            ("--volume data", BackupPlanSpec { volumes: vec!["data".into()], ..old() }),
            ("--snapshots", BackupPlanSpec { target: String::new(), test: String::new(), ..old() }),
            ("--every 1h", BackupPlanSpec { every_ms: 3_600_000, at: String::new(), days: vec![], ..old() }),
        ] {
            assert_eq!(apply(line, &plan), Ok(expected), "{line}");
        }
        assert_eq!(apply("--vm web", &plan).unwrap_err().cause, "the plan selects all VMs");
        assert_eq!(apply("--target=", &plan).unwrap_err().cause, "the name is empty");
    }
}
