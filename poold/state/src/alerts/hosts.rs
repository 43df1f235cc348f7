//! The alerts for a host that is impaired or down. A drained host is expected to be switched off, so it raises only a
//! delayed warning.

use super::Condition;
use crate::state::EventCause;
use crate::{
    features::Feature,
    plural::listed,
    state::{AlertKind, HaPolicy, Host, HostMaintenance, Impairment, PoolState},
};
use std::collections::BTreeMap;
use std::collections::BTreeSet;

/// Returns the alert condition for a host that was declared down.
pub(super) fn of_lost_host(state: &PoolState, host: &Host) -> Condition {
    let name = &host.name;
    let condition = |kind, message: String| Condition::new(kind, host.id, format!("host {name}"), message);
    if host.duty == HostMaintenance::Maintenance {
        let message = format!("host {name} is off for maintenance");
        return condition(AlertKind::HostMaintenance, message);
    }
    let mut message = format!("host {name} is down");
    let restarted = restarted_vms(state, host);
    if !restarted.is_empty() {
        message = format!("{message}; restarted elsewhere: {}", listed(&restarted));
    }
    let waiting = if state.unfenced.contains(&host.id) {
        "waiting for `poolctl host confirm-dead`"
    } else {
        "waiting for another host"
    };
    for (policy, label) in
        [(HaPolicy::None, "not restarted, since automatic restart is disabled"), (HaPolicy::Restart, waiting)]
    {
        let vms = state.vms_on(host.id).filter(|vm| vm.ha() == policy && state.guest_lease(vm).is_none());
        let names: Vec<&str> = vms.map(|vm| vm.name.as_str()).collect();
        if !names.is_empty() {
            message = format!("{message}; {label}: {}", listed(&names));
        }
    }
    condition(AlertKind::HostLost, message)
}

/// Returns the names of the VMs that failed with a host and now have another one, as far as the events still show.
fn restarted_vms<'a>(state: &'a PoolState, host: &Host) -> Vec<&'a str> {
    let failures = state
        .events
        .iter()
        .filter(|it| Some(it.time_ms) == host.lost_ms && state.cause_of(it) == Some(EventCause::HostDown));
    let names: BTreeSet<&str> = failures.filter_map(|event| event.object.strip_prefix("vm ")).collect();
    let elsewhere = state.vms.values().filter(|vm| vm.placement.is_some_and(|now| now != host.id));
    elsewhere.map(|vm| vm.name.as_str()).filter(|name| names.contains(name)).collect()
}

pub(super) fn of_impairments(state: &PoolState) -> impl Iterator<Item = Condition> {
    state.impairments.iter().map(|(host, impairment)| {
        let kind = match impairment {
            Impairment::LogLags => AlertKind::HostLagging,
            Impairment::StorageCutOff => AlertKind::StorageCutOff,
        };
        Condition::new(kind, host, format!("host {}", state.host_name(*host)), impairment.problem())
    })
}

pub(super) fn of_unmanaged(state: &PoolState, host: &Host) -> Option<Condition> {
    let names: Vec<&str> = state.unmanaged_vms(host.id).map(|vm| vm.name.as_str()).collect();
    let message = format!("its daemon does not respond; still running: {}", listed(&names));
    (!names.is_empty())
        .then(|| Condition::new(AlertKind::HostUnmanaged, host.id, format!("host {}", host.name), message))
}

/// Returns the condition of a host that is up, but is silent or not fenced.
pub(super) fn of_lease(state: &PoolState, host: &Host) -> Option<Condition> {
    let problem = state.lease_problem(host).filter(|_| state.has_feature(Feature::SilentHosts))?;
    let kind = if state.is_responsive(host.id) { AlertKind::HostUnfenced } else { AlertKind::HostSilent };
    // With a short recovery time, the host is declared down before its silence would be raised.
    let is_covered = kind == AlertKind::HostSilent
        && (state.settings.timing.host_lost_ms <= kind.rule().after_s * 1000
            || host.duty == HostMaintenance::Maintenance
            || state.unmanaged_vms(host.id).next().is_some());
    (!is_covered).then(|| Condition::new(kind, host.id, format!("host {}", host.name), problem))
}

pub(super) fn of_links(state: &PoolState) -> impl Iterator<Item = Condition> {
    let mut broken: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for (host, fault) in state.members().flat_map(|host| state.link_faults(host.id).map(|it| (host.id, it))) {
        let pair = [host.min(fault.peer), host.max(fault.peer)].map(|id| state.host_name(id));
        broken.entry(&fault.link).or_default().insert(pair.join(" and "));
    }
    broken.into_iter().map(|(link, pairs)| {
        let message = format!("it is down between {}", listed(&Vec::from_iter(pairs)));
        Condition::new(AlertKind::LinkDown, link, format!("link {link}"), message)
    })
}

#[cfg(test)]
mod tests {
    use crate::{
        alerts::{AlertView, Condition, Severity, conditions},
        command::HostCommand,
        fixture::Pool,
        state::{AlertKind, HaPolicy},
    };

    fn about_h2(pool: &Pool, now_ms: u64) -> Vec<Condition> {
        let found = conditions(&pool.state, &AlertView { now_ms, ..AlertView::default() });
        found.into_iter().filter(|condition| condition.object == "host h2").collect()
    }

    fn switch_h2_off(pool: &mut Pool) {
        let host = pool.hosts()[1];
        pool.accept(HostCommand::DrainHost { host }.into());
        pool.accept(HostCommand::HostLost { host }.into());
    }

    #[test]
    fn a_drained_host_that_is_off_is_a_late_warning_until_it_is_expected_back() {
        let mut pool = Pool::new(3);
        switch_h2_off(&mut pool);
        let [found] = &about_h2(&pool, pool.now_ms)[..] else { panic!("one condition is expected") };
        assert_eq!(found.message, "host h2 is off for maintenance");
        let rule = found.kind.rule();
        assert!(rule.severity == Severity::Warning && rule.after_s > 0 && !rule.remedy.contains("forget"));
        assert!(pool.state.events.iter().any(|event| event.message == "is off for maintenance"));
        pool.accept(HostCommand::RestoreHost { host: pool.hosts()[1] }.into());
        assert_eq!(about_h2(&pool, pool.now_ms)[0].kind, AlertKind::HostLost);
    }

    #[test]
    fn a_lost_host_names_the_vms_that_stay_down() {
        let mut pool = Pool::new(3);
        let host = pool.hosts()[1];
        pool.running_vm("logs", host, HaPolicy::None);
        pool.running_vm("web", host, HaPolicy::Restart);
        pool.accept(HostCommand::HostLost { host }.into());
        assert_eq!(
            about_h2(&pool, pool.now_ms)[0].message,
            "host h2 is down; not restarted, since automatic restart is disabled: logs; waiting for another host: web"
        );
        pool.plan();
        assert!(
            about_h2(&pool, pool.now_ms)[0].message.contains("down; restarted elsewhere: web; not restarted")
        );
        assert_eq!(super::listed(&["a", "b", "c", "d", "e", "f", "g"]), "a, b, c, d, e and 2 more");
    }
}
