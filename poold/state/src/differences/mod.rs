//! The differences between two states, as users see them. Events and [dry runs](super::consequences) report them.
//!
//! Events store these texts, so all hosts at one feature level must produce the same ones.

mod settings;
#[cfg(test)]
mod tests;
mod vm;

use crate::state::{EventKind, PoolState, Table};
use std::fmt::Display;

/// Maximum length of a value in a change. The event log holds thousands of them.
const VALUE_BYTES_MAX: usize = 160;

/// The fate of one object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Fate {
    Created,
    Deleted,
    /// Each changed setting as `KEY: OLD → NEW`.
    Changed(Vec<String>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Difference {
    /// The object, such as `vm web`. A renamed one has its new name.
    pub(crate) object: String,
    /// The kind of the events about this object's settings.
    pub(crate) kind: EventKind,
    pub(crate) fate: Fate,
}

/// The value of a setting. That of a list has an item for each member.
#[derive(Debug, PartialEq, Eq)]
enum Value {
    Shown(Vec<String>),
    /// A value that may hold a secret, and is only compared.
    Hidden(String),
}

impl Value {
    fn of(value: impl Display) -> Self {
        Self::list([value])
    }

    fn list(items: impl IntoIterator<Item = impl Display>) -> Self {
        Self::Shown(items.into_iter().map(|item| item.to_string()).filter(|text| !text.is_empty()).collect())
    }

    fn flag(is_on: bool) -> Self {
        Self::of(if is_on { "on" } else { "off" })
    }

    fn hidden(value: &impl serde::Serialize) -> Self {
        Self::Hidden(serde_json::to_string(value).unwrap_or_default())
    }
}

/// The settings of an object. Objects of one kind have the same keys in the same order.
type Settings = Vec<(&'static str, Value)>;

fn joined(items: &[&String]) -> String {
    let text = items.iter().map(|item| item.as_str()).collect::<Vec<_>>().join(", ");
    match text.len() {
        0 => "none".to_owned(),
        1..=VALUE_BYTES_MAX => text,
        _ => format!("{}…", &text[..text.floor_char_boundary(VALUE_BYTES_MAX)]),
    }
}

fn describe(key: &str, old: &Value, new: &Value) -> String {
    let (Value::Shown(old), Value::Shown(new)) = (old, new) else { return format!("{key}: changed") };
    let mut removed: Vec<_> = old.iter().filter(|item| !new.contains(item)).collect();
    let mut added: Vec<_> = new.iter().filter(|item| !old.contains(item)).collect();
    // In a long list, only the members that differ are of interest, unless just their order has changed.
    if removed.is_empty() && added.is_empty() {
        (removed, added) = (old.iter().collect(), new.iter().collect());
    }
    match (removed.is_empty() && !old.is_empty(), added.is_empty() && !new.is_empty()) {
        (true, _) => format!("{key}: added {}", joined(&added)),
        (_, true) => format!("{key}: removed {}", joined(&removed)),
        _ => format!("{key}: {} → {}", joined(&removed), joined(&added)),
    }
}

/// Collects the differences between two states.
struct Comparison<'s> {
    before: &'s PoolState,
    after: &'s PoolState,
    found: Vec<Difference>,
}

impl Comparison<'_> {
    fn object(&mut self, object: String, kind: EventKind, old: &Settings, new: &Settings) {
        let differing = old.iter().zip(new).filter(|(old, new)| old != new);
        let changes: Vec<_> = differing.map(|((key, old), (_, new))| describe(key, old, new)).collect();
        if !changes.is_empty() {
            self.found.push(Difference { object, kind, fate: Fate::Changed(changes) });
        }
    }

    fn table<K: Ord + Clone, V: Clone + PartialEq>(
        &mut self,
        (noun, kind): (&str, EventKind),
        table: fn(&PoolState) -> &Table<K, V>,
        name: fn(&K, &V) -> String,
        settings: fn(&PoolState, &V) -> Settings,
    ) {
        let (before, after) = (self.before, self.after);
        table(before).changes(table(after), |id, old, new| {
            let Some(object) = new.or(old).map(|value| format!("{noun} {}", name(id, value))) else { return };
            match old.zip(new) {
                Some((old, new)) => self.object(object, kind, &settings(before, old), &settings(after, new)),
                None => {
                    let fate = if old.is_some() { Fate::Deleted } else { Fate::Created };
                    self.found.push(Difference { object, kind, fate });
                }
            }
        });
    }
}

fn no_settings<V>(_: &PoolState, _: &V) -> Settings {
    Vec::new()
}

impl PoolState {
    /// Returns the named objects that `after` has created, deleted or given other settings.
    pub(crate) fn differences(&self, after: &Self) -> Vec<Difference> {
        use EventKind as Kind;
        let mut all = Comparison { before: self, after, found: Vec::new() };
        let pool = format!("pool {}", self.settings.name);
        all.object(pool, Kind::PoolChanged, &settings::pool(self), &settings::pool(after));
        all.table(("vm", Kind::VmChanged), |it| &it.vms, |_, vm| vm.name.clone(), vm::settings);
        all.table(("volume", Kind::VolumeChanged), |it| &it.volumes, settings::volume_name, settings::volume);
        all.table(
            ("template", Kind::Template),
            |it| &it.templates,
            |_, it| it.name.clone(),
            settings::template,
        );
        all.table(("image", Kind::Image), |it| &it.images, |_, it| it.name.clone(), no_settings);
        all.table(("network", Kind::Network), |it| &it.networks, |_, it| it.name.clone(), settings::network);
        // The settings of a private network can change while its record in `networks` stays the same.
        self.private_networks.changes(&after.private_networks, |id, old, new| {
            if let Some((old, new)) = old.zip(new) {
                let (old, new) =
                    (settings::private_network(self, old), settings::private_network(after, new));
                all.object(format!("network {}", self.network_name(*id)), Kind::Network, &old, &new);
            }
        });
        all.table(
            ("firewall", Kind::Firewall),
            |it| &it.rule_sets,
            |name, _| name.clone(),
            settings::rule_set,
        );
        all.table(("group", Kind::Group), |it| &it.groups, |_, it| it.name.clone(), settings::group);
        all.table(("cluster", Kind::Cluster), |it| &it.clusters, |_, it| it.name.clone(), no_settings);
        all.table(
            ("host", Kind::HostMaintenanceChanged),
            |it| &it.hosts,
            |_, it| it.name.clone(),
            settings::host,
        );
        all.table(("user", Kind::User), |it| &it.users, |name, _| name.clone(), settings::user);
        all.table(("secret", Kind::PoolChanged), |it| &it.secrets, |name, _| name.clone(), no_settings);
        all.table(("registry", Kind::PoolChanged), |it| &it.registries, |name, _| name.clone(), no_settings);
        all.table(
            ("channel", Kind::PoolChanged),
            |it| &it.channels,
            |name, _| name.clone(),
            settings::channel,
        );
        all.table(
            ("backup plan", Kind::Backup),
            |it| &it.backup_plans,
            |_, it| it.name.clone(),
            settings::plan,
        );
        let targets = ("backup target", Kind::Backup);
        all.table(targets, |it| &it.backup_targets, |_, it| it.name.clone(), settings::target);
        all.found
    }
}
