//! Makes a container follow its Compose service where a manifest alone would leave it as it is.

use crate::commands::apply::{
    current::Current,
    manifest::Manifest,
    schema::{SECRETS, short},
    settings::Settings,
    step::{Action, Difference, Effect, Step},
};
use proto::{
    defaults::{CONTAINER_MEMORY_DEFAULT, CONTAINER_VCPUS_DEFAULT},
    labels::Labels,
};
use serde_json::{Value, json};

/// The label that lists which of the optional settings the service gave at the last run.
const GIVEN_LABEL: &str = "compose.poold/given";

/// Resets the settings that the file no longer gives. Those that it never gave stay, since an operator may have set them.
pub fn reset_removed(manifest: &mut Manifest, before: &Settings) {
    if manifest.service.is_none() {
        return;
    }
    let mut labels: Labels = before.get("labels");
    let recorded = labels.remove(GIVEN_LABEL).unwrap_or_default();
    let mut given = Vec::new();
    for (key, default) in [
        ("labels", json!({})),
        ("hostname", json!("")),
        ("cmdline", json!("")),
        ("vcpus", json!(CONTAINER_VCPUS_DEFAULT)),
        ("memory_bytes", json!(CONTAINER_MEMORY_DEFAULT.0)),
        ("container.memory_reservation_bytes", json!(0)),
        ("stop_timeout_s", json!(0)),
    ] {
        // A label's value has at most 63 bytes.
        let word = short(key).rsplit('_').next().unwrap_or(key);
        if manifest.settings.0.contains_key(key) {
            given.push(word);
        } else if recorded.split('.').any(|old| old == word) {
            manifest.settings.0.insert(key, default);
        }
    }
    if given.is_empty() && recorded.is_empty() {
        return;
    }
    let mut labels = manifest.settings.given("labels").unwrap_or(labels);
    labels.extend((!given.is_empty()).then(|| (GIVEN_LABEL.to_owned(), given.join("."))));
    manifest.settings.set("labels", labels);
}

/// Restarts a running container that has booted with an older content of one of its secrets.
pub fn renew_secrets(manifest: &Manifest, step: &mut Step, current: &Current) {
    let Some(vm) = current.vms.get(&step.name).filter(|vm| vm.since_ms > 0) else { return };
    if manifest.service.is_none() || manifest.settings.text("power") == "stopped" || step.boots_container() {
        return;
    }
    let secrets = current.secrets.values().filter(|secret| secret.vms.contains(&vm.name));
    let outdated =
        Vec::from_iter(secrets.filter(|secret| secret.changed_ms > vm.since_ms).map(|secret| &*secret.name));
    if !outdated.is_empty() {
        step.fields.push(Difference {
            field: SECRETS,
            from: Value::Null,
            to: json!(outdated),
            effect: Effect::Restart,
        });
        step.action = Action::Change;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::apply::{manifest::Service, place::Place, schema::Kind};

    /// Returns the settings after a run whose service gives these.
    fn after_run(before: &Settings, given: &[(&'static str, Value)]) -> Settings {
        let mut manifest = Manifest::new(Kind::Vm, "web", Place { file: String::new(), line: 1 });
        manifest.service = Some(Service::default());
        manifest.settings.0.extend(given.iter().cloned());
        reset_removed(&mut manifest, before);
        before.with(&manifest.settings)
    }

    #[test]
    fn a_setting_is_reset_only_if_the_file_has_given_it() {
        let mut first =
            after_run(&Settings::default(), &[("labels", json!({"tier": "db"})), ("vcpus", json!(4))]);
        first.set("hostname", "by-hand");
        let mut second = after_run(&first, &[("vcpus", json!(4))]);
        assert_eq!(*second.value("labels"), json!({GIVEN_LABEL: "vcpus"}));
        second.set("labels", json!({GIVEN_LABEL: "vcpus", "backup": "daily"}));
        let third = after_run(&second, &[]);
        assert_eq!(*third.value("labels"), json!({"backup": "daily"}));
        assert_eq!((third.get("vcpus"), third.text("hostname")), (CONTAINER_VCPUS_DEFAULT, "by-hand"));
    }
}
