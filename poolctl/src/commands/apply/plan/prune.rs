//! Plans the deletion of the objects that the files don't have.

use crate::{
    commands::apply::{
        current::Current,
        manifest::Manifest,
        references::references,
        schema::Kind,
        settings::Settings,
        step::{Action, Phase, Step},
    },
    commands::vm::container::settings_of,
    failure::{Exit, Failure},
};
use proto::{labels::Selector, v1};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// Returns whether a volume holds a template, saved memory or firmware.
pub fn is_internal(volume: &v1::Volume) -> bool {
    volume.content != "data"
}

/// Returns whether a VM has the name that the pool gives to a test restore, which it deletes itself.
fn is_test_restore(vm: &str) -> bool {
    vm.strip_prefix("backup-test-").is_some_and(|task| task.parse::<u64>().is_ok())
}

/// For each object that is needed, as the word for its kind and its name, an object that needs it.
#[derive(Default)]
struct Users<'a>(BTreeMap<(&'static str, String), (Kind, &'a str)>);

impl<'a> Users<'a> {
    /// Starts with the references of the files, and those that the order of the kinds does not cover.
    fn initial(manifests: &'a [Manifest], current: &'a Current) -> Self {
        let mut users = Self::default();
        for ((kind, name), settings) in current.objects.iter().filter(|it| it.0.0 == Kind::Network) {
            users.add((*kind, name), settings);
        }
        for vm in current.vms.values() {
            let named =
                current.settings(Kind::Vm, &vm.name).map(|it| it.names("firewall")).unwrap_or_default();
            let selected = vm.rule_sets.iter().filter(|set| !named.contains(set));
            users.0.extend(selected.map(|set| ((Kind::Firewall.word(), set.clone()), (Kind::Vm, &*vm.name))));
        }
        manifests.iter().for_each(|it| users.add((it.kind, &it.name), &it.settings));
        users
    }

    fn add(&mut self, user: (Kind, &'a str), settings: &Settings) {
        self.0.extend(references(settings).into_iter().map(|it| ((it.kind.word(), it.name), user)));
    }
}

/// The objects that a run may delete.
pub struct Pruning {
    pub selector: Selector,
    /// The set that must own them. Without one, they must belong to no set.
    pub set: Option<String>,
    /// Whether the set is that of a Compose project.
    pub is_project: bool,
    /// Whether volumes stay, as they do in Docker.
    pub keeps_volumes: bool,
}

pub fn steps(
    manifests: &[Manifest],
    current: &Current,
    booted: &BTreeSet<&str>,
    pruning: &Pruning,
) -> Result<Vec<Step>, Vec<Failure>> {
    let (selector, set) = (&pruning.selector, pruning.set.as_deref());
    let wanted: BTreeMap<_, _> = manifests.iter().map(|it| ((it.kind, &*it.name), &it.settings)).collect();
    let is_limited = !selector.is_empty() || !current.scope.is_empty();
    let kinds: BTreeSet<Kind> = manifests.iter().map(|it| it.kind).collect();
    let mut users = Users::initial(manifests, current);
    let (mut steps, mut errors, mut deleted) = (Vec::new(), Vec::new(), BTreeSet::new());
    // In reverse order of the kinds, the fate of all users of an object is known before its own.
    for ((kind, name), settings) in current.objects.iter().rev() {
        let (kind, name, object) = (*kind, name.as_str(), format!("{} {name}", kind.word()));
        let volume = current.volumes.get(name).filter(|_| kind == Kind::Volume);
        let running = current.vms.get(name).filter(|_| kind == Kind::Vm && booted.contains(name));
        let (manifest, user) = (wanted.get(&(kind, name)), users.0.get(&(kind.word(), name.to_owned())));
        // The disks of remaining VMs belong to them, and are not worth a line. A deleted VM leaves its firmware volume.
        let is_implied = volume.is_some_and(|volume| {
            matches!(user, Some((Kind::Vm, _)))
                || current.is_claim(name)
                || is_internal(volume) && !deleted.contains(&volume.attached_to)
        }) || kind == Kind::Vm && is_test_restore(name);
        let holder = volume.and_then(|it| current.vms.get(it.attached_to.strip_prefix("vm ")?));
        let loses_vm = volume.is_some_and(|it| deleted.contains(&it.attached_to));
        let (own, others): (Vec<_>, Vec<_>) =
            current.sets_of(kind, name).iter().partition(|it| Some(it.as_str()) == set);
        let is_meant = match set {
            None => kinds.contains(&kind),
            Some(_) if !own.is_empty() => true,
            Some(_) => loses_vm && holder.is_some_and(|vm| vm.own_disks.iter().any(|disk| disk == name)),
        };
        if manifest.is_none()
            && !is_implied
            && is_meant
            && (kind.has_labels() || !is_limited)
            && selector.matches(&settings.get("labels"))
        {
            let mut step = Step::new(kind, name, Action::Delete, Phase::Prune(Reverse(kind)));
            // Release 0.4 gave a project the objects of all files that were applied together with it.
            let is_foreign = pruning.is_project
                && match kind {
                    Kind::Vm => settings_of(&current.vms[name]).is_none(),
                    other => !matches!(other, Kind::Network | Kind::Volume),
                };
            let is_root_disk = holder.is_some_and(|vm| vm.disks.first().is_some_and(|root| root == name));
            let is_kept_data =
                pruning.keeps_volumes && !is_root_disk && volume.is_some_and(|volume| !is_internal(volume));
            let is_replaced =
                volume.is_some_and(|it| it.replaced) || kind == Kind::Vm && current.vms[name].replaced;
            let cause = reason_to_keep(settings, user, volume)
                .or_else(|| is_foreign.then(|| "no Compose file can describe it".to_owned()))
                .or_else(|| is_kept_data.then(|| "a project's volumes are never pruned".to_owned()))
                .or_else(|| is_replaced.then(|| "it is the safety copy of a restore".to_owned()))
                .or_else(|| others.first().map(|set| format!("set {set} owns it")))
                .or_else(|| {
                    holder
                        .filter(|_| !loses_vm)
                        .map(|vm| format!("it was a disk of vm {} until this run", vm.name))
                });
            if cause.is_none() || is_foreign || !others.is_empty() {
                step.owners.leaves = own.into_iter().cloned().collect();
            }
            let Some(cause) = cause else {
                let is_recoverable = volume.is_some();
                errors.extend(running.map(not_stopped));
                deleted.insert(object);
                steps.push(Step { is_recoverable, ..step });
                continue;
            };
            steps.push(Step { action: Action::Keep, cause, ..step });
        }
        let mut after = manifest.map_or_else(|| settings.clone(), |wanted| settings.with(wanted));
        // The pool takes a deleted VM or volume out of groups and plans.
        after.0.retain(|key, _| kind == Kind::Vm || *key == "groups");
        users.add((kind, name), &after);
        users.add((kind, name), &Settings::of(Kind::Vm, &running));
    }
    steps.reverse();
    if errors.is_empty() { Ok(steps) } else { Err(errors) }
}

fn reason_to_keep(
    settings: &Settings,
    user: Option<&(Kind, &str)>,
    volume: Option<&v1::Volume>,
) -> Option<String> {
    match (user, volume) {
        _ if settings.has("protected") => Some("it is protected".to_owned()),
        (Some((kind, name)), _) => Some(format!("{} {name} refers to it", kind.word())),
        (_, Some(volume)) if !volume.snapshots.is_empty() => Some("it has snapshots".to_owned()),
        (_, Some(volume)) if !volume.owner.is_empty() => Some(format!("it is open ({})", volume.owner)),
        _ => None,
    }
}

fn not_stopped(vm: &v1::Vm) -> Failure {
    let cause =
        format!("it is not in the files, but it is {} and --prune deletes only stopped VMs", vm.state);
    Failure::new(Exit::Blocked, "VM_NOT_STOPPED", format!("vm {}", vm.name), cause)
        .with_remedy("apply it with `power: stopped` before you remove it, or limit --prune with -l")
}
