//! Tests of the channels' outboxes, and of silences.

use crate::{
    Command, Outcome,
    alerts::{Condition, next},
    command::{AlertCommand, NotificationCommand},
    fixture::Pool,
    limits::{CHANNEL_QUEUE_MAX, SILENCES_MAX},
    state::{AlertKind, ChannelSettings, ChannelTransport, Delivery, Webhook, WebhookFormat},
};
use types::backup::SecretText;

fn create(name: &str) -> Command {
    let secret = SecretText("hush".into());
    let transport = ChannelTransport::Webhook(Webhook {
        url: secret.clone(),
        token: secret,
        format: WebhookFormat::Json,
    });
    let settings =
        Box::new(ChannelSettings { transport, is_critical_only: name == "pager", ca_pem: String::new() });
    NotificationCommand::CreateChannel { name: name.into(), settings }.into()
}

fn pool() -> Pool {
    let mut pool = Pool::new(1);
    pool.accept(create("ops"));
    pool
}

/// Makes these alerts the only raised ones.
fn raise(pool: &mut Pool, kind: AlertKind, objects: &[impl AsRef<str>]) {
    let present: Vec<_> =
        objects.iter().map(|it| (Condition::new(kind, it.as_ref(), it.as_ref(), "down"), 0)).collect();
    pool.accept(
        AlertCommand::SetAlerts { alerts: next(&pool.state.alerts, &present, pool.now_ms, false) }.into(),
    );
}

fn begin(pool: &mut Pool, name: &str) -> Option<Delivery> {
    let is_due = pool.state.is_notification_due(pool.state.channel(name).unwrap(), pool.now_ms);
    pool.accept(NotificationCommand::BeginDelivery { name: name.into() }.into());
    let delivery = pool.state.channel(name).unwrap().delivery.clone();
    assert_eq!(is_due, delivery.is_some());
    delivery
}

fn end(name: &str, delivery: &Delivery, problem: Option<String>) -> Command {
    NotificationCommand::EndDelivery { name: name.into(), id: delivery.id.clone(), problem }.into()
}

/// Delivers one message, and returns its alerts as `+OBJECT` or `-OBJECT`.
fn deliver(pool: &mut Pool, name: &str) -> Vec<String> {
    let Some(delivery) = begin(pool, name) else { return Vec::new() };
    pool.accept(end(name, &delivery, None));
    delivery
        .alerts
        .iter()
        .map(|it| format!("{}{}", if it.is_raised() { '+' } else { '-' }, it.object))
        .collect()
}

fn silence(kind: Option<AlertKind>, object: &str) -> Command {
    NotificationCommand::CreateSilence {
        kind,
        object: object.into(),
        comment: String::new(),
        duration_ms: 5_000,
    }
    .into()
}

#[test]
fn a_failed_delivery_is_repeated_unchanged_and_later_alerts_follow_it() {
    let mut pool = pool();
    raise(&mut pool, AlertKind::VmDown, &["a"]);
    let first = begin(&mut pool, "ops").unwrap();
    pool.accept(end("ops", &first, Some("refused".into())));
    raise(&mut pool, AlertKind::VmDown, &["b"]);
    raise(&mut pool, AlertKind::VmDown, &["a"]);
    assert_eq!(begin(&mut pool, "ops").unwrap(), first);
    assert_eq!(deliver(&mut pool, "ops"), ["+a"]);
    begin(&mut pool, "ops");
    // A former leader's late report must not complete the next delivery.
    pool.accept(end("ops", &first, None));
    assert_eq!(deliver(&mut pool, "ops"), ["+b", "-a", "+a", "-b"]);
    assert_eq!(begin(&mut pool, "ops"), None);
    assert!(!format!("{:?}", pool.state).contains("hush"));
}

#[test]
fn a_storm_is_batched_and_a_full_queue_drops_no_raised_alert() {
    let mut pool = pool();
    let vms: Vec<String> = (0..CHANNEL_QUEUE_MAX + 100).map(|number| format!("vm {number}")).collect();
    raise(&mut pool, AlertKind::VmDown, &vms);
    assert_eq!([(); 3].map(|()| deliver(&mut pool, "ops").len()), [CHANNEL_QUEUE_MAX, 100, 0]);
}

#[test]
fn a_channel_gets_neither_its_own_failure_nor_a_lower_severity() {
    let mut pool = pool();
    raise(&mut pool, AlertKind::NotificationFailed, &["channel ops"]);
    pool.accept(create("pager"));
    pool.accept(create("late"));
    assert_eq!(["ops", "pager", "late"].map(|name| deliver(&mut pool, name).len()), [0, 0, 1]);
}

#[test]
fn only_an_alert_that_outlasts_its_silence_is_sent() {
    let mut pool = pool();
    pool.accept(silence(Some(AlertKind::VmDown), "vm a"));
    pool.accept(silence(None, "b"));
    pool.accept(silence(Some(AlertKind::HostLost), ""));
    raise(&mut pool, AlertKind::VmDown, &["vm a", "vm b", "vm ab"]);
    assert_eq!(deliver(&mut pool, "ops"), ["+vm ab"]);
    pool.accept(silence(None, ""));
    raise(&mut pool, AlertKind::VmDown, &["vm a"]);
    assert_eq!(deliver(&mut pool, "ops"), ["-vm ab"]);
    while pool.apply(silence(None, "")).is_ok() {}
    assert_eq!(pool.state.alert_silences.len(), SILENCES_MAX);
    pool.now_ms += 5_000;
    assert_eq!(deliver(&mut pool, "ops"), ["+vm a"]);
    let Outcome::Silence(id) = pool.accept(silence(None, "")) else { panic!("a silence has an ID") };
    pool.accept(NotificationCommand::DeleteSilence { id }.into());
    assert!(pool.state.alert_silences.is_empty());
}
