//! The notice that follows a loss of quorum.

use crate::command::{AlertCommand, Command};
use crate::plural::listed;
use crate::state::{Alert, AlertKind, Desired, EventCause, EventKind, PoolState, StartCause, Vm};
use std::collections::BTreeMap;
use std::ops::Range;

/// Shortest outage that is reported: the default lease, which guests outlast.
pub const REPORTED_MS_MIN: u64 = 10_000;

/// Returns the command that reports an outage between these Unix times, unless it was short, met no guest, or has been
/// reported.
#[must_use]
pub fn notice(state: &PoolState, outage: &Range<u64>, now_ms: u64) -> Option<Command> {
    let ms = outage.end.checked_sub(outage.start).filter(|ms| *ms >= REPORTED_MS_MIN)?;
    let mut later = state.events.iter().filter(|it| it.kind == EventKind::Alert && it.time_ms >= outage.end);
    let mut guests = BTreeMap::<_, Vec<&str>>::new();
    for (effect, vm) in state.vms.values().filter_map(|vm| Some((effect(state, vm, outage)?, vm))) {
        guests.entry(effect).or_default().push(&vm.name);
    }
    if guests.is_empty() || later.any(|event| state.cause_of(event) == Some(EventCause::Outage)) {
        return None;
    }
    let effects: Vec<String> =
        guests.iter().map(|(effect, names)| format!("{effect}: {}", listed(names))).collect();
    let alert = Alert {
        kind: AlertKind::Outage,
        object: format!("pool {}", state.settings.name),
        message: format!("the pool had no quorum for about {} s; {}", ms / 1000, effects.join("; ")),
        since_ms: outage.start,
        raised_ms: Some(now_ms),
        ended_ms: None,
        is_notified: false,
    };
    Some(
        AlertCommand::SetAlerts { alerts: [(format!("outage/{}", outage.start), Some(alert))].into() }.into(),
    )
}

fn effect(state: &PoolState, vm: &Vm, outage: &Range<u64>) -> Option<&'static str> {
    let host = vm.placement.filter(|_| vm.desired == Desired::Running)?;
    if !state.is_responsive(host) && state.guest_lease(vm).is_none() {
        Some("on a host that has not returned")
    } else if !vm.is_reported_running() || vm.running_since_ms > outage.start {
        (vm.start_cause != StartCause::Operator).then_some("restarted")
    } else if vm.is_lease_exempt()
        || state.unfenced.contains(&host)
        || state.settings.timing.lease_ttl_ms > outage.end.saturating_sub(outage.start)
    {
        Some("kept running")
    } else {
        Some("paused")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{alerts::next, command::HostCommand, fixture::Pool, state::HaPolicy};

    #[test]
    fn an_outage_leaves_one_event_with_its_duration_and_guests() {
        let mut pool = Pool::new(3);
        let (hosts, outage) = (pool.hosts(), pool.now_ms..pool.now_ms + 42_000);
        assert_eq!(notice(&pool.state, &outage, outage.end), None);
        pool.running_vm("web", hosts[0], HaPolicy::Restart);
        pool.running_vm("logs", hosts[0], HaPolicy::None);
        pool.running_vm("db", hosts[2], HaPolicy::Restart);
        pool.now_ms = outage.end;
        pool.accept(HostCommand::HostLost { host: hosts[2] }.into());
        pool.plan();
        pool.accept(notice(&pool.state, &outage, pool.now_ms).unwrap());
        assert!(
            next(&pool.state.alerts, &[], pool.now_ms, true).is_empty(),
            "it waits for the event command"
        );
        pool.accept(
            AlertCommand::SetAlerts { alerts: next(&pool.state.alerts, &[], pool.now_ms, false) }.into(),
        );
        assert_eq!((pool.state.alerts.len(), notice(&pool.state, &outage, pool.now_ms)), (0, None));
        assert_eq!(
            pool.state.events.iter().next_back().unwrap().message,
            "alert outage: the pool had no quorum for about 42 s; kept running: logs; paused: web; restarted: db"
        );
    }
}
