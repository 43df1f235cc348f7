//! Checks an object's settings against each other and against the present ones, and adds those that they imply.
//!
//! The pool checks each request again. These rules find the usual mistakes before the first change.

use crate::{
    commands::apply::{
        current::Current,
        manifest::Manifest,
        schema::short,
        settings::{Settings, show},
    },
    failure::{Exit, Failure},
};
use proto::{ByteCount, labels::Labels, limits::VOLUME_BYTES_MIN};
use serde_json::json;
use std::collections::BTreeSet;

pub fn not_found(manifest: &Manifest, key: &str, kind: &str, name: &str) -> Failure {
    let reason = format!("{}_NOT_FOUND", kind.to_uppercase().replace(' ', "_"));
    let failure =
        manifest.blocked(key, &reason, format!("there is no {kind} `{name}` in the pool or in the files"));
    Failure { exit: Exit::NotFound, ..failure }.with_remedy(format!("poolctl {kind} list"))
}

/// Adds the labels to which the caller's role is limited.
pub fn scope(manifest: &mut Manifest, scope: &Labels) -> Result<(), Failure> {
    let Some(mut labels) = manifest.settings.given::<Labels>("labels") else { return Ok(()) };
    for (key, value) in scope {
        if labels.insert(key.clone(), value.clone()).is_some_and(|other| other != *value) {
            let failure = manifest.blocked(
                "labels",
                "PERMISSION_DENIED",
                format!("your role is limited to {key}={value}"),
            );
            return Err(Failure { exit: Exit::Denied, ..failure });
        }
    }
    manifest.settings.set("labels", labels);
    Ok(())
}

/// Takes over the present order of a list whose order has no meaning.
pub fn ignore_order(wanted: &mut Settings, before: &Settings, key: &'static str) {
    if wanted.has(key) && wanted.get::<BTreeSet<String>>(key) == before.get(key) {
        wanted.set(key, before.value(key));
    }
}

/// Checks the size of a volume that has `present` bytes.
pub fn size(manifest: &Manifest, key: &str, present: u64) -> Result<(), Failure> {
    let Some(size) = manifest.settings.given::<u64>(key) else { return Ok(()) };
    let rule = format!(
        "`{}` must be at least {}; write a unit, such as 10GiB",
        short(key),
        ByteCount(VOLUME_BYTES_MIN)
    );
    manifest.require(size >= VOLUME_BYTES_MIN, key, rule)?;
    if size >= present {
        return Ok(());
    }
    let [present, size] = [present, size].map(|bytes| show(key, &bytes.into()));
    let cause = format!("a volume can't shrink from {present} to {size}");
    Err(manifest.blocked(key, "VOLUME_WOULD_SHRINK", cause).with_remedy(format!("write at least {present}")))
}

pub fn volume(manifest: &Manifest, before: &Settings, current: &Current) -> Result<(), Failure> {
    let (wanted, key, hosts) = (&manifest.settings, "replicas_wanted", current.pool.hosts);
    manifest.require(before.with(wanted).has("size_bytes"), "size_bytes", "it needs a `size`")?;
    let replicas: u32 = wanted.get(key);
    if replicas > hosts.max(before.get(key)) {
        let cause = format!("{replicas} replicas need as many hosts, but the pool has {hosts}");
        return Err(manifest.blocked(key, "NOT_ENOUGH_HOSTS", cause));
    }
    size(manifest, "size_bytes", before.get("size_bytes"))
}

pub fn group(manifest: &mut Manifest, before: &Settings) -> Result<(), Failure> {
    let after = before.with(&manifest.settings);
    let rule = after.text("rule");
    manifest.require(!rule.is_empty(), "rule", "it needs a `rule`")?;
    if rule != "in-order" {
        manifest.require(
            !manifest.settings.has("delay_s"),
            "delay_s",
            "only the rule in-order has a delay",
        )?;
        manifest.settings.0.remove("delay_s");
        ignore_order(&mut manifest.settings, before, "vms");
    }
    ignore_order(&mut manifest.settings, before, "hosts");
    let fits = rule.ends_with("on-hosts") || !manifest.settings.has("hosts");
    manifest.require(fits, "hosts", format!("the rule {rule} has no hosts"))
}

pub fn backup_plan(manifest: &mut Manifest, before: &Settings) -> Result<(), Failure> {
    let wanted = &mut manifest.settings;
    if wanted.has("everything") {
        wanted.set("all", true);
    }
    if wanted.has("at") {
        wanted.set_if_absent("every_ms", json!(0));
    } else if wanted.has("every_ms") {
        wanted.set_if_absent("at", json!(""));
        wanted.set_if_absent("days", json!([]));
    }
    if wanted.text("timezone").eq_ignore_ascii_case(before.text("timezone")) {
        wanted.0.remove("timezone");
    }
    for key in ["vms", "groups", "volumes", "except"] {
        ignore_order(wanted, before, key);
    }
    let after = before.with(wanted);
    if !before.0.is_empty() && after.0 == before.0 {
        // A plan whose last VM was deleted selects nothing, and is printed so.
        return Ok(());
    }
    let selects = ["all", "selector", "vms", "groups", "volumes"].iter().any(|key| after.has(key));
    manifest.require(selects, "", "it needs `all: true`, a `selector`, `vms`, `groups` or `volumes`")?;
    manifest.require(after.has("at") != after.has("every_ms"), "at", "it needs either `at` or `every`")?;
    manifest.require(after.has("at") || !after.has("days"), "days", "`days` needs `at`")?;
    // A forgotten target must not turn backups into snapshots.
    manifest.require(
        after.0.contains_key("target"),
        "",
        "it needs a `target`; write \"\" for snapshots within the pool",
    )?;
    manifest.require(after.has("target") || after.has("keep"), "target", "a plan for snapshots needs `keep`")
}
