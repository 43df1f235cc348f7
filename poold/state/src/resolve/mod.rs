//! Resolves the names and ids that operators type to objects.
//!
//! A reference is a complete name or id, with an optional leading `=`. A prefix never matches: it could be the name of a
//! deleted object. An unknown or ambiguous reference is rejected with suggestions ([`Unresolved`]). References are resolved
//! in the API, before anything is proposed.

mod suggestions;
#[cfg(test)]
mod tests;

use crate::rejection::{ObjectKind, Rejection, RejectionClass};
use crate::scope::HIDDEN;
use crate::state::{
    BackupPlan, BackupTarget, Channel, Cluster, DEFAULT_CLUSTER, Group, Host, Image, Network, PoolState,
    RuleSet, Snapshot, Store, Table, Template, TemplateVersion, User, Vm, VmSnapshot, Volume,
};
use std::{collections::BTreeSet, fmt, str::FromStr};
use types::units::{
    name::without_exact_mark,
    suggestions::{NAMES_SHOWN, list},
};

/// Maximum number of characters of a reference that an error message quotes; valid names are shorter.
const TEXT_SHOWN: usize = 128;

/// Error for a name or id that matches no object, or more than one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unresolved(Box<ResolveFailure>);

/// The rejection for a name or id that can't be resolved, with a message that is specific to what the user typed.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ResolveFailure {
    rejection: Rejection,
    message: String,
    /// A suggested correction to show the user; if `None`, the default remedy of `rejection` is shown.
    remedy: Option<String>,
}

impl Unresolved {
    /// Returns the stable upper-case reason code.
    #[must_use]
    pub fn reason_code(&self) -> &'static str {
        self.0.rejection.reason_code()
    }

    /// Returns the broad category of the lookup failure, such as `NotFound` or `Invalid`.
    #[must_use]
    pub fn class(&self) -> RejectionClass {
        self.0.rejection.class()
    }

    /// Returns the object that was looked up, such as `vm web1`.
    #[must_use]
    pub fn object(&self) -> String {
        self.0.rejection.object()
    }

    /// Returns advice on how the operator can fix the unresolved reference, as one sentence or a command.
    #[must_use]
    pub fn remedy(&self) -> String {
        self.0.remedy.clone().unwrap_or_else(|| self.0.rejection.remedy())
    }

    fn with_message(mut self, message: String) -> Self {
        self.0.message = message;
        self
    }

    fn with_remedy(mut self, remedy: String) -> Self {
        self.0.remedy = Some(remedy);
        self
    }
}

impl fmt::Display for Unresolved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.message)
    }
}

impl std::error::Error for Unresolved {}

impl From<Rejection> for Unresolved {
    fn from(rejection: Rejection) -> Self {
        let message = rejection.to_string();
        Self(Box::new(ResolveFailure { rejection, message, remedy: None }))
    }
}

impl From<Unresolved> for Rejection {
    fn from(unresolved: Unresolved) -> Self {
        unresolved.0.rejection
    }
}

/// A pool object against whose name and ID a user's reference is matched.
struct Candidate<'a, V> {
    id: String,
    name: &'a str,
    value: &'a V,
}

/// Defines the method that looks up one kind of object by name or id.
macro_rules! references {
    ($resolve:ident, $kind:ident, $table:ident, $type:ty) => {
        #[doc = concat!("Returns the ", stringify!($kind), " with this name or id.")]
        ///
        /// # Errors
        /// Fails if no object or several objects have this name or id.
        pub fn $resolve(&self, text: &str) -> Result<&$type, Unresolved> {
            choose(ObjectKind::$kind, text, &named(&self.$table, |it| &it.name))
        }
    };
}

impl PoolState {
    /// Returns the VM with this name or id.
    ///
    /// # Errors
    /// Fails if no VM or several VMs have this name or id.
    pub fn resolve_vm(&self, text: &str) -> Result<&Vm, Unresolved> {
        choose_indexed(
            ObjectKind::Vm,
            text,
            &self.vms,
            |name| self.vms_named(name).map(|it| it.id).collect(),
            |it| &it.name,
        )
    }

    references!(resolve_image, Image, images, Image);
    references!(resolve_group, Group, groups, Group);
    references!(resolve_network, Network, networks, Network);
    references!(resolve_template, Template, templates, Template);
    references!(resolve_backup_target, BackupTarget, backup_targets, BackupTarget);
    references!(resolve_backup_plan, BackupPlan, backup_plans, BackupPlan);

    /// Resolves the template version for new VMs: `debian-12` is the newest version, and `debian-12@3` is version 3.
    ///
    /// # Errors
    /// Fails if the template or the version does not exist.
    pub fn resolve_version(&self, text: &str) -> Result<(&Template, &TemplateVersion), Unresolved> {
        let Some((name, number)) = text.split_once('@') else {
            let template = self.resolve_template(text)?;
            return Ok((template, template.newest()));
        };
        let template = self.resolve_template(name)?;
        let version = number.parse().ok().and_then(|number| template.version(number));
        let version = version.ok_or_else(|| {
            let numbers = template.versions.iter().map(|version| format!("{name}@{}", version.number));
            let numbers = list(numbers.collect(), template.versions.len(), "or");
            Unresolved::from(Rejection::NotFound {
                kind: ObjectKind::Template,
                text: suggestions::shown(text),
            })
            .with_remedy(format!("write {name} for the newest version, or {numbers}"))
        })?;
        Ok((template, version))
    }

    /// Resolves a host by its name or id. Removed hosts are not found by name.
    ///
    /// # Errors
    /// Fails if the host does not exist or was removed.
    pub fn resolve_host(&self, text: &str) -> Result<&Host, Unresolved> {
        let text = without_exact_mark(text);
        if let Some(host) = text.parse().ok().and_then(|id| self.hosts.get(&id))
            && !host.is_member()
        {
            return Err(Rejection::HostRemoved { host: host.name.clone() }.into());
        }
        let hosts: Vec<_> = self
            .members()
            .map(|host| Candidate { id: host.id.to_string(), name: &host.name, value: host })
            .collect();
        choose(ObjectKind::Host, text, &hosts)
    }

    /// Resolves a block store by its name (`h1:/mnt/ssd2`, or `h1` for a host's first store) or id.
    ///
    /// # Errors
    /// Fails if the store does not exist.
    pub fn resolve_disk(&self, text: &str) -> Result<Store<'_>, Unresolved> {
        let stores: Vec<(Store<'_>, String)> = self.stores().map(|store| (store, store.name())).collect();
        let stores: Vec<_> = stores
            .iter()
            .map(|(store, name)| Candidate { id: store.id().to_string(), name, value: store })
            .collect();
        choose(ObjectKind::Disk, text, &stores).copied()
    }

    /// Resolves a volume by its name or id.
    ///
    /// # Errors
    /// Fails if the volume does not exist.
    pub fn resolve_volume(&self, text: &str) -> Result<&Volume, Unresolved> {
        let found = choose_indexed(
            ObjectKind::Volume,
            text,
            &self.volumes,
            |name| self.volumes_named(name).map(|it| it.id).collect(),
            |it| if it.trashed.is_some() { HIDDEN } else { &it.name },
        );
        found.map_err(|unresolved| match text.split_once('@') {
            Some((volume, _)) => unresolved
                .with_message(format!("`{}` is a snapshot's name, not a volume's", suggestions::shown(text)))
                // Mention the snapshot commands too, so that a user who wants to delete a snapshot isn't led to delete
                // its volume.
                .with_remedy(format!(
                    "for the snapshot see `poolctl snapshot --help`; for the whole volume write `{}`",
                    suggestions::shown(volume)
                )),
            None => unresolved,
        })
    }

    /// Resolves a snapshot by its id, by `VOLUME@NAME`, or by its name if that is unique in
    /// the pool.
    ///
    /// # Errors
    /// Fails if no snapshot or several snapshots match.
    pub fn resolve_snapshot(&self, text: &str) -> Result<&Snapshot, Unresolved> {
        let text = without_exact_mark(text);
        let snapshots = named(&self.snapshots, |snapshot: &Snapshot| snapshot.name.as_str());
        if let Some((volume, name)) = text.split_once('@') {
            let volume = self.resolve_volume(volume)?;
            let own: Vec<_> = snapshots.into_iter().filter(|it| it.value.volume == volume.id).collect();
            let found = choose(ObjectKind::Snapshot, name, &own);
            return found.map_err(|unresolved| of_volume(unresolved, volume, name));
        }
        // Template snapshots all have the same generated name, so they match only by id.
        let is_known =
            |it: &Candidate<'_, Snapshot>| it.id == text || !self.template_disks.contains(&it.value.volume);
        let snapshots: Vec<_> = snapshots.into_iter().filter(is_known).collect();
        let same = |candidate: &&Candidate<'_, Snapshot>| candidate.name == text;
        let namesakes: Vec<&Snapshot> = snapshots.iter().filter(same).map(|it| it.value).collect();
        if namesakes.len() > 1 {
            return Err(self.of_several_volumes(text, &namesakes));
        }
        let found = choose(ObjectKind::Snapshot, text, &snapshots);
        found.map_err(|unresolved| match self.resolve_volume(text) {
            Ok(volume) if unresolved.class() == RejectionClass::NotFound => {
                let latest = self.snapshots_of(volume.id).filter(|it| !it.purpose.is_held()).last();
                let example = latest.map_or("monday", |snapshot| snapshot.name.as_str());
                unresolved
                    .with_message(format!("`{text}` is a volume, not a snapshot"))
                    .with_remedy(format!("write VOLUME@SNAPSHOT, such as {}@{example}", volume.name))
            }
            _ => unresolved,
        })
    }

    /// Resolves a VM snapshot by `VM@NAME` or by its id.
    ///
    /// # Errors
    /// Fails if the snapshot does not exist.
    pub fn resolve_vm_snapshot(&self, text: &str) -> Result<&VmSnapshot, Unresolved> {
        let text = without_exact_mark(text);
        let see_list = |vm: &str| format!("see `poolctl vm snapshots{vm}`, and write VM@SNAPSHOT");
        let Some((vm, name)) = text.split_once('@') else {
            let found =
                text.parse().ok().and_then(|id| self.vm_snapshots.get(&id)).filter(|it| it.name != HIDDEN);
            let text = suggestions::shown(text);
            let none = Rejection::NotFound { kind: ObjectKind::Snapshot, text };
            return found.ok_or_else(|| Unresolved::from(none).with_remedy(see_list("")));
        };
        let vm = self.resolve_vm(vm)?;
        let mut own = named(&self.vm_snapshots, |it: &VmSnapshot| it.name.as_str());
        own.retain(|it| it.value.vm == vm.id);
        choose(ObjectKind::Snapshot, name, &own).map_err(|unresolved| {
            let message = format!("vm {} has no snapshot `{}`", vm.name, suggestions::shown(name));
            let remedy = unresolved.0.remedy.clone().unwrap_or_else(|| see_list(&format!(" {}", vm.name)));
            unresolved.with_message(message).with_remedy(remedy)
        })
    }

    /// Builds the error for a bare snapshot name, such as `nightly`, that exists on several volumes.
    fn of_several_volumes(&self, text: &str, namesakes: &[&Snapshot]) -> Unresolved {
        let shown = || namesakes.iter().take(NAMES_SHOWN);
        let volume = |snapshot: &&Snapshot| {
            self.volumes.get(&snapshot.volume).map(|volume| volume.name.clone()).unwrap_or_default()
        };
        let volumes = list(shown().map(volume).collect(), namesakes.len(), "and");
        let matches: Vec<String> = shown().map(|snapshot| self.snapshot_name(snapshot.id)).collect();
        let remedy = format!("write {}", matches[0]);
        let rejection = Rejection::Ambiguous { kind: ObjectKind::Snapshot, text: text.to_owned(), matches };
        Unresolved::from(rejection)
            .with_message(format!("`{text}` is a snapshot of {volumes}"))
            .with_remedy(remedy)
    }

    /// Resolves a cluster by its name or id. Returns `None` for the default cluster.
    ///
    /// # Errors
    /// Fails if the cluster does not exist.
    pub fn resolve_cluster(&self, text: &str) -> Result<Option<&Cluster>, Unresolved> {
        let text = without_exact_mark(text);
        if text == DEFAULT_CLUSTER {
            return Ok(None);
        }
        choose(ObjectKind::Cluster, text, &named(&self.clusters, |it| &it.name)).map(Some)
    }

    /// Resolves a firewall rule set by its name.
    ///
    /// # Errors
    /// Fails if the rule set does not exist.
    pub fn resolve_rule_set(&self, text: &str) -> Result<&RuleSet, Unresolved> {
        choose(ObjectKind::Firewall, text, &by_name(&self.rule_sets))
    }

    /// Resolves a notification channel by its name.
    ///
    /// # Errors
    /// Fails if the channel does not exist.
    pub fn resolve_channel(&self, text: &str) -> Result<&Channel, Unresolved> {
        choose(ObjectKind::Channel, text, &by_name(&self.channels))
    }

    /// Resolves a user by exact name, ignoring deleted users.
    ///
    /// # Errors
    /// Fails if the user does not exist.
    pub fn resolve_user(&self, text: &str) -> Result<User, Unresolved> {
        let users = self.present_users();
        let named: Vec<_> =
            users.iter().map(|user| Candidate { id: String::new(), name: &user.name, value: user }).collect();
        choose(ObjectKind::User, text, &named).cloned()
    }
}

/// Rewrites a "snapshot not found" error so that it names the volume that was searched.
fn of_volume(unresolved: Unresolved, volume: &Volume, name: &str) -> Unresolved {
    if unresolved.class() != RejectionClass::NotFound {
        return unresolved;
    }
    let list = format!("see `poolctl snapshot list --volume {}`", volume.name);
    let remedy = unresolved.0.remedy.clone().unwrap_or(list);
    let message = format!("volume {} has no snapshot `{}`", volume.name, suggestions::shown(name));
    unresolved.with_message(message).with_remedy(remedy)
}

fn named<'a, K: Ord + Clone + fmt::Display, V: Clone>(
    table: &'a Table<K, V>,
    name: impl Fn(&'a V) -> &'a str,
) -> Vec<Candidate<'a, V>> {
    candidates(table.iter(), name)
}

fn candidates<'a, K: fmt::Display, V>(
    objects: impl Iterator<Item = (K, &'a V)>,
    name: impl Fn(&'a V) -> &'a str,
) -> Vec<Candidate<'a, V>> {
    objects
        .filter(|(_, value)| name(value) != HIDDEN)
        .map(|(id, value)| Candidate { id: id.to_string(), name: name(value), value })
        .collect()
}

/// Calls [`choose`] with only the objects that `text` can mean, whose IDs `ids_named` finds in an index. Only an error
/// needs the whole table, for its suggestions.
fn choose_indexed<'a, K: Ord + Clone + fmt::Display + FromStr, V: Clone>(
    kind: ObjectKind,
    text: &str,
    table: &'a Table<K, V>,
    ids_named: impl FnOnce(&str) -> BTreeSet<K>,
    name: impl Fn(&'a V) -> &'a str,
) -> Result<&'a V, Unresolved> {
    let exact = without_exact_mark(text);
    let mut ids = ids_named(exact);
    ids.extend(exact.parse());
    let possible = candidates(ids.iter().filter_map(|id| Some((id, table.get(id)?))), &name);
    choose(kind, text, &possible).or_else(|_| choose(kind, text, &named(table, name)))
}

/// Returns the objects of a table whose keys are their names, and which have no ids.
fn by_name<V: Clone>(table: &Table<String, V>) -> Vec<Candidate<'_, V>> {
    table.iter().map(|(name, value)| Candidate { id: String::new(), name, value }).collect()
}

/// Selects the candidate that `text` refers to. If one object's name is another's id, the reference is ambiguous.
fn choose<'a, V>(kind: ObjectKind, text: &str, candidates: &[Candidate<'a, V>]) -> Result<&'a V, Unresolved> {
    let text = without_exact_mark(text);
    let is_meant = |it: &&Candidate<'a, V>| !text.is_empty() && (it.name == text || it.id == text);
    let fitting: Vec<_> = candidates.iter().filter(is_meant).collect();
    match fitting.as_slice() {
        [only] => Ok(only.value),
        [] => Err(suggestions::not_found(kind, text, candidates.iter().map(|candidate| candidate.name))),
        several => {
            // In the list of matches, show an object's ID if its name is exactly the ambiguous text that the user
            // typed.
            let word =
                |it: &&Candidate<'a, V>| if it.name == text { it.id.clone() } else { it.name.to_owned() };
            let matches: Vec<String> = several.iter().take(NAMES_SHOWN).map(word).collect();
            let remedy = format!("write {}", list(matches.clone(), several.len(), "or"));
            let text = suggestions::shown(text);
            Err(Unresolved::from(Rejection::Ambiguous { kind, text, matches }).with_remedy(remedy))
        }
    }
}
