//! Alerts: the gRPC service `AlertService`, and the leader's periodic check for alert conditions.
//!
//! ```text
//!  every few seconds, at the leader: state, clocks, certificates ─▶ conditions ─▶ log: alerts begin, are raised, end
//!                                                                                   └─▶ the operator's program, one call at a time
//!  at a host without quorum: that host notifies its own program
//! ```
//! The pool state records which notifications were delivered, so a new leader neither drops nor repeats an alert. Only
//! a notification in flight during a leader change may be delivered twice.

mod program;

use crate::{agent::Agents, certificates, rpc::pagination, views::progress};
use pool_state::alerts::{AlertView, Condition, conditions, next};
use pool_state::command::AlertCommand;
use pool_state::explain::OwnerReports;
use pool_state::state::{Alert, AlertKind};
use pool_state::{Command, PoolState};
use poold_core::auth::require_user;
use poold_core::clock::{milliseconds, pool_ms, unix_ms};
use poold_core::context::NodeContext;
use poold_core::polling;
use poold_host::lease::LeaderHandle;
use program::Program;
use proto::v1::{self, ListAlertsRequest, ListAlertsResponse, alert_service_server::AlertService};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Sleep, sleep};
use tonic::{Request, Response, Status};

/// Interval between checks for alert conditions.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Time in milliseconds that an alert condition must last before it is written to the Raft log. This filters out brief
/// conditions, such as a starting VM being down for a few seconds.
const SETTLE_MS: u64 = 10_000;

/// Time in milliseconds that a new leader waits, to hear from every host, before it evaluates alert conditions.
const LEADER_GRACE_MS: u64 = 5_000;

/// Minimum interval in milliseconds between updates of an alert message in which only numbers changed; a clock offset
/// can jitter for weeks.
const NUMBER_UPDATE_MS: u64 = 60_000;

/// Maximum number of alerts in one Raft log entry.
const ENTRY_MAX: usize = 64;

/// Delay before a failed call of the alert program is retried.
const RETRY: Duration = Duration::from_secs(60);

/// gRPC service `AlertService`.
pub struct AlertApi {
    context: NodeContext,
}

impl AlertApi {
    #[must_use]
    pub fn new(context: NodeContext) -> Self {
        Self { context }
    }
}

pub(super) fn view(alert: &Alert) -> v1::Alert {
    let rule = alert.kind.rule();
    let state = match (alert.raised_ms, alert.ended_ms) {
        (_, Some(_)) => "ended",
        (Some(_), None) => "raised",
        (None, None) => "pending",
    };
    v1::Alert {
        alert: rule.word.to_owned(),
        severity: rule.severity.as_str().to_owned(),
        object: alert.object.clone(),
        message: alert.message.clone(),
        remedy: alert.remedy(),
        state: state.to_owned(),
        since_ms: alert.since_ms,
        raised_ms: alert.raised_ms.unwrap_or_default(),
        silenced_until_ms: 0,
    }
}

/// Returns the local no-quorum alert if this host has lost quorum. That alert can't be committed to the pool state.
fn no_quorum_alert(context: &NodeContext) -> Option<Alert> {
    let silence = context.consensus.silence();
    let now_ms = pool_ms();
    let since_ms = now_ms.saturating_sub(milliseconds(silence));
    let is_due = silence >= Duration::from_secs(AlertKind::NoQuorum.rule().after_s);
    (!context.consensus.is_in_contact()).then(|| Alert {
        kind: AlertKind::NoQuorum,
        object: format!("host {}", context.consensus.local().host_name(context.host)),
        message: "it has no quorum: it can't reach a majority of the voting hosts".to_owned(),
        since_ms,
        raised_ms: is_due.then_some(now_ms),
        ended_ms: None,
        is_notified: false,
    })
}

/// Returns the start or end of this host's no-quorum alert if a receiver has yet to get it. `notified` is the start that
/// the receiver has got.
pub(super) fn no_quorum_notification(context: &NodeContext, notified: Option<&Alert>) -> Option<Alert> {
    match (no_quorum_alert(context).filter(Alert::is_raised), notified) {
        (Some(alert), None) => {
            context.consensus.local().silenced_until_ms(&alert, pool_ms()).is_none().then_some(alert)
        }
        (None, Some(alert)) => Some(Alert { ended_ms: Some(pool_ms()), ..alert.clone() }),
        _ => None,
    }
}

/// Returns all active alerts known to this host.
#[must_use]
pub fn active_alerts(context: &NodeContext, state: &PoolState) -> Vec<v1::Alert> {
    let own: Vec<Alert> = no_quorum_alert(context).into_iter().collect();
    let present = state.alerts.values().filter(|alert| alert.ended_ms.is_none());
    let with_silence = |alert| v1::Alert {
        silenced_until_ms: state.silenced_until_ms(alert, pool_ms()).unwrap_or_default(),
        ..view(alert)
    };
    own.iter().chain(present).map(with_silence).collect()
}

#[tonic::async_trait]
impl AlertService for AlertApi {
    async fn list(
        &self,
        request: Request<ListAlertsRequest>,
    ) -> Result<Response<ListAlertsResponse>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        let alerts = active_alerts(&self.context, &state);
        let list = ListAlertsResponse { revision: state.revision, alerts, ..Default::default() };
        pagination::answer(request.get_ref(), list)
    }
}

/// Detects alert conditions and notifies the operator's alert program until the daemon shuts down.
pub async fn watch(context: NodeContext, leader: LeaderHandle, agents: Agents) {
    let program = Program::new(context.event_command.clone());
    tokio::join!(detect(&context, &leader, &agents, program.as_ref()), notify(&context, program.as_ref()));
}

/// Sleeps until `time` expires. Returns `false` if the daemon shuts down first.
async fn pause(context: &NodeContext, time: Sleep) -> bool {
    tokio::select! {
        () = time => true,
        () = context.shutdown.cancelled() => false,
    }
}

/// Returns the words of a text, skipping numbers. Names such as `h2` and `h3` count as words.
fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split_whitespace().filter(|word| {
        let word = word.trim_start_matches(|letter: char| !letter.is_alphanumeric());
        !word.starts_with(|letter: char| letter.is_ascii_digit())
    })
}

/// Returns whether two alert messages differ in anything other than the numbers that they contain.
fn differs_in_words(one: &str, other: &str) -> bool {
    !words(one).eq(words(other))
}

/// The alert conditions that the leader has observed, and when each began.
#[derive(Default)]
struct ConditionTracker {
    /// The Raft term in which this host is leader, and the time at which it first observed its leadership.
    leads: Option<(u64, u64)>,
    since_ms: BTreeMap<String, u64>,
    /// The current message of each alert condition, and the time of its last update.
    texts: BTreeMap<String, (String, u64)>,
}

impl ConditionTracker {
    /// Returns whether this host has been leader long enough to evaluate alert conditions.
    fn may_evaluate(&mut self, term: Option<u64>, now_ms: u64) -> bool {
        match (term, self.leads) {
            // A new leader evaluates alerts only after a grace period. Restart that period if the Raft term changed or
            // the clock was stepped back.
            (Some(term), Some((other, since_ms))) if term == other && since_ms <= now_ms => {
                now_ms >= since_ms + LEADER_GRACE_MS
            }
            (term, _) => {
                *self = Self { leads: term.map(|term| (term, now_ms)), ..Self::default() };
                false
            }
        }
    }

    /// Returns those conditions in `found` that have lasted long enough to raise an alert or already have one, each
    /// with its start time.
    fn settled(&mut self, found: Vec<Condition>, state: &PoolState, now_ms: u64) -> Vec<(Condition, u64)> {
        let keys: BTreeSet<String> = found.iter().map(Condition::key).collect();
        self.since_ms.retain(|key, _| keys.contains(key));
        self.texts.retain(|key, _| keys.contains(key));
        let with_time = found.into_iter().map(|mut condition| {
            let text =
                self.texts.entry(condition.key()).or_insert_with(|| (condition.message.clone(), now_ms));
            if differs_in_words(&text.0, &condition.message) || now_ms >= text.1 + NUMBER_UPDATE_MS {
                *text = (condition.message.clone(), now_ms);
            }
            condition.message.clone_from(&text.0);
            let since_ms = *self.since_ms.entry(condition.key()).or_insert(now_ms);
            (condition, since_ms)
        });
        let lasts = |(condition, since_ms): &(Condition, u64)| {
            condition.kind.rule().after_s == 0
                || state.alerts.contains(&condition.key())
                || now_ms >= since_ms + SETTLE_MS
        };
        with_time.filter(lasts).collect()
    }
}

/// Returns an alert condition if the leader's wall clock differs from the pool's clock. If only the leader's clock was
/// stepped, the pool's clock takes ten times the size of the step to catch up.
fn stepped_clock(state: &PoolState, host: proto::HostId, difference_ms: u64) -> Option<Condition> {
    (difference_ms > pool_state::alerts::CLOCK_MS_MAX).then(|| {
        let message = format!(
            "its clock differs by {} s from the pool's time; if its clock is right, restart poold there",
            difference_ms / 1000
        );
        Condition::new(AlertKind::ClockOff, host, format!("host {}", state.host_name(host)), message)
    })
}

/// Fetches fault reports from the owners of volumes that have a running task or an out-of-sync replica. An idle pool
/// sends no queries.
async fn owner_reports(state: &PoolState, agents: &Agents) -> OwnerReports {
    let behind =
        state.volumes.values().filter(|it| it.replicas.iter().any(|store| state.is_behind(it, *store)));
    let of_tasks = state.tasks.values().flat_map(|task| progress::volumes_of(state, task));
    let volumes: Vec<_> = behind.chain(of_tasks).collect();
    let facts = agents.facts_of(progress::owner_hosts(state, volumes.iter().copied())).await;
    progress::reports(volumes, &facts)
}

async fn detect(context: &NodeContext, leader: &LeaderHandle, agents: &Agents, program: Option<&Program>) {
    let mut seen = ConditionTracker::default();
    while pause(context, polling::next(POLL_INTERVAL)).await {
        let consensus = &context.consensus;
        // Query the volume owners before reading the pool state, so that the state is at least as recent as the slowest
        // host's answer.
        let owners = match consensus.may_accept() {
            true => owner_reports(&consensus.local(), agents).await,
            false => OwnerReports::new(),
        };
        let (state, now_ms) = (consensus.local(), pool_ms());
        let leads = consensus.may_accept();
        let term = leads.then(|| consensus.term());
        if !seen.may_evaluate(term, now_ms) {
            continue;
        }
        let mut clocks_ms = leader.clocks_ms();
        clocks_ms.insert(context.host, 0);
        let view = AlertView { now_ms, voters: consensus.voters(), clocks_ms, owners };
        let mut found = conditions(&state, &view);
        found.extend(certificates::conditions(&state));
        let own_clock = stepped_clock(&state, context.host, now_ms.abs_diff(unix_ms()));
        // Drop the alert about this host's stepped clock if a clock skew alert for the same host already exists.
        let own_clock = own_clock.filter(|own| found.iter().all(|other| other.key() != own.key()));
        found.extend(own_clock);
        found.extend(program.and_then(Program::problem).map(|problem| {
            let object = format!("host {}", state.host_name(context.host));
            Condition::new(AlertKind::ProgramFailed, context.host, object, problem)
        }));
        let present = seen.settled(found, &state, now_ms);
        let mut changes = next(&state.alerts, &present, now_ms, program.is_some());
        while let Some(term) = term.filter(|_| !changes.is_empty()) {
            let rest = changes.keys().nth(ENTRY_MAX).cloned().map(|key| changes.split_off(&key));
            let alerts = std::mem::replace(&mut changes, rest.unwrap_or_default());
            context.report_as_leader(term, Command::Alert(AlertCommand::SetAlerts { alerts })).await;
        }
    }
}

/// Returns the oldest notification that the alert program has yet to receive: either a newly raised alert, or the end
/// of an alert that the program was notified of.
fn next_notification(state: &PoolState) -> Option<(String, Alert)> {
    let is_due = |alert: &Alert| match alert.ended_ms {
        Some(_) => alert.is_notified,
        None if state.silenced_until_ms(alert, pool_ms()).is_some() => false,
        // Exclude `ProgramFailed`: the operator's alert program is not notified of its own failure.
        None => alert.raised_ms.is_some() && !alert.is_notified && alert.kind != AlertKind::ProgramFailed,
    };
    let due = state.alerts.iter().filter(|(_, alert)| is_due(alert));
    let oldest = due.min_by_key(|(_, alert)| alert.ended_ms.or(alert.raised_ms));
    oldest.map(|(key, alert)| (key.clone(), alert.clone()))
}

/// Returns the record to store for an alert after the alert program was notified of its start or end, or `None` to
/// remove it. `now` is the current record, since the alert may have ended or recurred while the program ran.
fn after_notification(notified: &Alert, now: Option<&Alert>, now_ms: u64) -> Option<Alert> {
    match (notified.ended_ms, now) {
        (None, Some(now)) => Some(Alert { is_notified: true, ..now.clone() }),
        (None, None) => Some(Alert { is_notified: true, ended_ms: Some(now_ms), ..notified.clone() }),
        (Some(_), Some(now)) if now.ended_ms.is_none() => Some(Alert { is_notified: false, ..now.clone() }),
        (Some(_), _) => None,
    }
}

async fn notify(context: &NodeContext, program: Option<&Program>) {
    let Some(program) = program else { return };
    let mut notified_cut_off: Option<Alert> = None;
    let mut wait = POLL_INTERVAL;
    while pause(context, sleep(wait)).await {
        wait = POLL_INTERVAL;
        let consensus = &context.consensus;
        let state = consensus.local();
        if let Some(alert) = no_quorum_notification(context, notified_cut_off.as_ref()) {
            match program.run(&state.settings.name, &view(&alert)).await {
                true => notified_cut_off = Some(alert).filter(Alert::is_raised),
                false => wait = RETRY,
            }
            continue;
        }
        let term = consensus.term();
        let leads = consensus.may_accept();
        let Some((key, alert)) = next_notification(&state).filter(|_| leads) else { continue };
        if !program.run(&state.settings.name, &view(&alert)).await {
            wait = RETRY;
            continue;
        }
        let now = after_notification(&alert, consensus.local().alerts.get(&key), pool_ms());
        let alerts = BTreeMap::from([(key, now)]);
        context.report_as_leader(term, Command::Alert(AlertCommand::SetAlerts { alerts })).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn alert(raised_ms: Option<u64>, ended_ms: Option<u64>, is_notified: bool) -> Alert {
        let (object, message) = ("host h2".to_owned(), "lost".to_owned());
        Alert { kind: AlertKind::HostLost, object, message, since_ms: 1, raised_ms, ended_ms, is_notified }
    }

    #[test]
    fn the_program_hears_of_each_alert_and_of_its_end_once() {
        let mut state = PoolState::default();
        let set = |state: &mut PoolState, alert| state.alerts.insert("host-lost/2".to_owned(), alert);
        set(&mut state, alert(None, None, false));
        assert_eq!(next_notification(&state), None, "it has not lasted yet");
        let raised = alert(Some(5), None, false);
        set(&mut state, raised.clone());
        assert_eq!(next_notification(&state).map(|(_, alert)| alert), Some(raised.clone()));
        let notified = after_notification(&raised, Some(&raised), 9).unwrap();
        set(&mut state, notified.clone());
        assert!(notified.is_notified && next_notification(&state).is_none());
        let ended = Alert { ended_ms: Some(9), ..notified };
        set(&mut state, ended.clone());
        assert_eq!(next_notification(&state).map(|(_, alert)| alert), Some(ended.clone()));
        assert_eq!(after_notification(&ended, Some(&ended), 10), None);
        // Check an alert that ends while the notification of its start is being sent, and one that recurs while the
        // notification of its end is being sent.
        assert_eq!(after_notification(&raised, None, 11).and_then(|alert| alert.ended_ms), Some(11));
        let back = alert(Some(12), None, true);
        assert!(!after_notification(&ended, Some(&back), 13).unwrap().is_notified);
    }

    #[test]
    fn another_problem_is_noted_at_once_and_numbers_that_go_up_and_down_once_a_minute() {
        let (mut seen, state) = (ConditionTracker::default(), PoolState::default());
        let mut notified = |message: &str, now_ms| {
            let found = vec![Condition::new(AlertKind::HostLost, 7, "host h7", message)];
            seen.settled(found, &state, now_ms).remove(0).0.message
        };
        assert_eq!(notified("the clock is 61 s ahead", 1_000), "the clock is 61 s ahead");
        assert_eq!(notified("the clock is 9 s ahead", 2_000), "the clock is 61 s ahead");
        assert_eq!(notified("the clock is 9 s ahead", 1_000 + NUMBER_UPDATE_MS), "the clock is 9 s ahead");
        assert_eq!(notified("the clock is 9 s behind", 2_000 + NUMBER_UPDATE_MS), "the clock is 9 s behind");
        assert_eq!(notified("host h2 is away", 3_000 + NUMBER_UPDATE_MS), "host h2 is away");
        assert_eq!(notified("host h3 is away", 4_000 + NUMBER_UPDATE_MS), "host h3 is away");
    }

    #[test]
    fn a_new_leader_judges_when_it_has_heard_everybody_and_what_passes_at_once_is_never_noted() {
        let mut seen = ConditionTracker::default();
        assert!(
            !seen.may_evaluate(Some(3), 1_000) && !seen.may_evaluate(Some(3), 1_000 + LEADER_GRACE_MS - 1)
        );
        assert!(seen.may_evaluate(Some(3), 1_000 + LEADER_GRACE_MS));
        let down = || vec![Condition::new(AlertKind::VmDown, 7, "vm web", "it starts")];
        let state = PoolState::default();
        assert_eq!(seen.settled(down(), &state, 10_000), []);
        assert_eq!(seen.settled(Vec::new(), &state, 12_000), []);
        assert_eq!(seen.settled(down(), &state, 10_000 + SETTLE_MS), [], "it counts anew");
        assert_eq!(seen.settled(down(), &state, 10_000 + 2 * SETTLE_MS).len(), 1);
        assert!(!seen.may_evaluate(Some(4), 90_000), "another term is another leadership");
    }
}
