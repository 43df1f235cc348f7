//! Compares the manifests with the pool, and returns the steps in the order of their dependencies. It makes no calls.

mod container;
mod devices;
mod disks;
mod effects;
mod network;
mod nics;
mod prune;
mod rules;
mod service;
#[cfg(test)]
mod tests;
mod vm;

use super::{
    current::{Current, is_booted},
    manifest::{Manifest, Overridden},
    references::{Reference, references},
    schema::{Kind, MOUNTS},
    settings::{Settings, show},
    step::{Action, Phase, Step},
};
use crate::failure::{Exit, Failure};
use std::collections::{BTreeMap, BTreeSet};

pub use effects::DiskRemoval;
pub use prune::Pruning;

/// Plans a run. `prune` selects the objects that may be deleted.
pub fn make(
    mut manifests: Vec<Manifest>,
    current: &Current,
    prune: Option<&Pruning>,
    removal: DiskRemoval,
) -> Result<Vec<Step>, Vec<Failure>> {
    manifests.retain(|manifest| is_managed(manifest, current));
    let vms = || manifests.iter().filter(|manifest| manifest.kind == Kind::Vm);
    let own_disks: BTreeMap<String, u64> = vms().flat_map(|vm| vm::new_disks(vm, current)).collect();
    let mut booted: BTreeSet<&str> =
        current.vms.values().filter(|vm| is_booted(vm)).map(|vm| &*vm.name).collect();
    for stopped in vms().filter(|vm| vm.settings.text("power") == "stopped") {
        booted.remove(stopped.name.as_str());
    }
    let declared = manifests.iter().map(|manifest| (manifest.kind.word(), manifest.name.clone()));
    let declared = declared.chain(own_disks.keys().map(|disk| (Kind::Volume.word(), disk.clone()))).collect();
    let planner = Planner { current, declared, own_disks, booted, removal };

    let (mut steps, mut errors) = (Vec::new(), Vec::new());
    for manifest in &mut manifests {
        errors.extend(planner.add_steps(manifest, &mut steps).err());
    }
    if errors.is_empty() {
        if let Some(pruning) = prune {
            steps.extend(prune::steps(&manifests, current, &planner.booted, pruning)?);
        }
        errors = devices::hand_over(&manifests, current, &planner.booted, &mut steps);
    }
    pin_disk_labels(&mut steps, &manifests);
    sort(&mut steps, &manifests, current);
    if errors.is_empty() { Ok(steps) } else { Err(errors) }
}

struct Planner<'a> {
    current: &'a Current,
    /// The objects that the files provide, as the word for their kind and their name.
    declared: BTreeSet<(&'static str, String)>,
    /// The disks that new VMs create, with their sizes.
    own_disks: BTreeMap<String, u64>,
    /// The VMs that are booted and that this run does not stop.
    booted: BTreeSet<&'a str>,
    removal: DiskRemoval,
}

impl Planner<'_> {
    fn add_steps(&self, manifest: &mut Manifest, steps: &mut Vec<Step>) -> Result<(), Failure> {
        let Self { current, own_disks, booted, .. } = self;
        let existing = current.settings(manifest.kind, &manifest.name);
        let mut before = existing.cloned().unwrap_or_default();
        warn_of_overridden(manifest, current);
        service::reset_removed(manifest, &before);
        rules::scope(manifest, &current.scope)?;
        let phase = match (manifest.kind, own_disks.get(&manifest.name)) {
            (Kind::Network, _) => network::complete(manifest, &before),
            (Kind::Firewall, _) => Ok(Phase::Firewalls),
            (Kind::Secret, _) => {
                self.warn_of_other_users(manifest, &before);
                Ok(Phase::Secrets)
            }
            (Kind::Volume, None) => rules::volume(manifest, &before, current).map(|()| Phase::Volumes),
            (Kind::Volume, Some(size)) => {
                before.set("size_bytes", size);
                rules::volume(manifest, &before, current).map(|()| Phase::OwnDisks)
            }
            (Kind::Vm, _) => vm::complete(manifest, &mut before, current).map(|()| Phase::Vms),
            (Kind::Group, _) => rules::group(manifest, &before).map(|()| Phase::Groups),
            (Kind::BackupPlan, _) => rules::backup_plan(manifest, &before).map(|()| Phase::BackupPlans),
        }?;
        self.check_references(manifest, &before)?;
        let mut step = Step::between(existing.map(|_| before), manifest, phase);
        effects::predict(manifest, &mut step, current, booted, self.removal)?;
        service::renew_secrets(manifest, &mut step, current);
        // A restart waits for the dependencies, unless another container may need a port or a volume that it releases.
        if manifest.depth() > 0
            && step.boots_container()
            && !releases_forward(&step)
            && !step.changed().contains(&MOUNTS)
        {
            step.phase = Phase::Start(manifest.depth());
        }
        let power = vm::power(manifest, current)?;
        steps.extend((step.action.is_change() || power.is_none()).then_some(step));
        steps.extend(power);
        Ok(())
    }

    /// Names the containers outside the files that keep the old content of a changed secret.
    fn warn_of_other_users(&self, secret: &Manifest, before: &Settings) {
        let users = self.current.secrets.get(&secret.name).into_iter().flat_map(|it| &it.vms);
        let others = users.filter(|vm| !self.declared.contains(&(Kind::Vm.word(), (*vm).clone())));
        let others = Vec::from_iter(others.map(String::as_str)).join(" ");
        if !others.is_empty() && secret.settings.changes(before, "content") {
            secret.warn("name", format!("other containers get it with `poolctl container restart {others}`"));
        }
    }

    fn check_references(&self, manifest: &Manifest, before: &Settings) -> Result<(), Failure> {
        // A caller with a selector may not see all that an object already refers to.
        let known: BTreeSet<_> = references(before).into_iter().map(|it| (it.kind.word(), it.name)).collect();
        for Reference { key, kind, name } in references(&manifest.settings) {
            let object = (kind.word(), name.clone());
            // The pool creates the missing volumes of a container.
            let is_external = manifest.service.as_ref().is_some_and(|it| it.external_volumes.contains(&name));
            if (key != MOUNTS || is_external)
                && self.current.lacks(&kind, &name)
                && !self.declared.contains(&object)
                && !known.contains(&object)
            {
                return Err(rules::not_found(manifest, key, kind.word(), &name));
            }
        }
        Ok(())
    }
}

/// Returns false for the pool's internal volumes, which `volume list` prints too.
fn is_managed(manifest: &Manifest, current: &Current) -> bool {
    if manifest.kind != Kind::Volume {
        return true;
    }
    // Kubernetes has resized or deleted the volumes that it created since they were printed.
    if manifest.is_printed && proto::labels::is_claim_name(&manifest.name) && current.is_claim(&manifest.name)
    {
        return false;
    }
    let Some(volume) = current.volumes.get(&manifest.name) else { return !manifest.is_internal };
    let (is_managed, before) = (!prune::is_internal(volume), Settings::of(Kind::Volume, volume));
    if !is_managed
        && let Some(key) = manifest.settings.0.keys().find(|key| manifest.settings.changes(&before, key))
    {
        manifest.warn(key, format!("`{key}` is ignored, since the pool manages this volume"));
    }
    is_managed
}

/// Warns of top-level settings that differ from `spec`, unless the pool prints them so.
///
/// `spec` always wins. If the value that differs from the pool won, each run would undo the previous one.
fn warn_of_overridden(manifest: &Manifest, current: &Current) {
    let vm = current.vms.get(&manifest.name).filter(|_| manifest.kind == Kind::Vm);
    let mut printed = Settings::of(Kind::Vm, &vm);
    printed.set_if_absent("cpu_profile", current.pool.cpu_profile.as_str().into());
    for Overridden { key, value, line } in
        manifest.overridden.iter().filter(|it| *printed.value(it.key) != it.value)
    {
        manifest.place.at(*line).warn(format!(
            "{} {}: `{key}: {}` is ignored, since `spec` has {} in line {}; make them equal or remove one",
            manifest.kind.word(),
            manifest.name,
            show(key, value),
            show(key, manifest.settings.value(key)),
            manifest.place_of(key).line
        ));
    }
}

fn pin_disk_labels(steps: &mut [Step], manifests: &[Manifest]) {
    let volumes = manifests.iter().filter(|manifest| manifest.kind == Kind::Volume);
    let labels: BTreeMap<_, _> =
        volumes.filter_map(|it| Some((it.name.as_str(), it.settings.0.get("labels")?))).collect();
    for step in steps.iter_mut().filter(|step| step.changed().contains(&"labels")) {
        let wanted = step.manifest.iter().flat_map(|manifest| manifest.settings.names("disks"));
        let disks: BTreeSet<String> = wanted.chain(step.current.names("disks")).collect();
        let pinned = disks
            .into_iter()
            .filter_map(|disk| labels.get(disk.as_str()).map(|it| (disk.clone(), (*it).clone())));
        step.disk_labels = pinned.collect();
    }
}

fn releases_forward(step: &Step) -> bool {
    step.changed().contains(&"nics")
        && step.current.nic_settings().iter().any(|nic| !nic.options().forwards.is_empty())
}

/// Sorts by phase. VMs start in the order of their group, and stop in reverse.
fn sort(steps: &mut [Step], manifests: &[Manifest], current: &Current) {
    let after =
        |it: &Manifest| current.settings(it.kind, &it.name).cloned().unwrap_or_default().with(&it.settings);
    let all = current.objects.values().cloned().chain(manifests.iter().map(after));
    let groups = all.filter(|group| group.text("rule") == "in-order");
    let positions: BTreeMap<String, i64> =
        groups.flat_map(|group| group.names("vms").into_iter().zip(0..)).collect();
    steps.sort_by_key(|step| match (step.action, positions.get(&step.name)) {
        (Action::Start, Some(position)) => (step.phase, *position),
        (Action::Stop, Some(position)) => (step.phase, -position),
        (Action::Change, _) if releases_forward(step) => (step.phase, -1),
        _ => (step.phase, 0),
    });
}

/// Checks that the caller's role allows a step.
pub fn check_permitted(step: &Step, current: &Current) -> Result<(), Failure> {
    let method = match step.action {
        Action::Create => "Create",
        Action::Change if step.kind == Kind::Secret => "Create",
        Action::Change => "Set",
        Action::Start => "Start",
        Action::Stop => "Stop",
        Action::Delete => "Delete",
        Action::Keep | Action::Unchanged => return Ok(()),
    };
    let allows = |call: &str| current.calls.iter().any(|allowed| allowed == call);
    let copies_files =
        step.boots_container() && step.manifest.as_ref().is_some_and(|manifest| !manifest.folders.is_empty());
    let cause = if !allows(&format!("pool.v1.{:?}Service/{method}", step.kind)) {
        format!("your role does not allow you {} it", step.action.words()[0])
    } else if copies_files && !allows("pool.v1.ExecService/Start") {
        "your role does not allow you to copy the files of its folders".to_owned()
    } else {
        return Ok(());
    };
    Err(step.locate(
        Failure::new(Exit::Denied, "PERMISSION_DENIED", "", cause).with_remedy("poolctl user whoami"),
    ))
}
