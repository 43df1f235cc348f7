//! Template copies. Linked clones begin on the disks of their origin, so a larger pool keeps each template on several
//! sets of hosts, and a template with many clones on further disks.
//!
//! ```text
//!  newest version on too few hosts ─▶ CopyTemplate ─▶ each disk: full copy ─▶ its snapshot ─▶ one more set to choose from
//!                                                          └── failed, or template deleted ─▶ volumes deleted; retried later
//! ```
//! The leader starts one copy at a time, based only on the pool state. A copy belongs to a template version and is
//! deleted with it, or when the pool has shrunk too much to need it.

use crate::replay::OldRule;
use crate::{
    apply::{Applied, Change, find_mut},
    limits::{CONTAINERS_PER_IMAGE_COPY, TEMPLATE_COPY_HOSTS, TEMPLATE_COPY_RETRY_MS},
    outcome::Outcome,
    rejection::{ObjectKind, Rejection, TemplateRejection},
    state::{
        DiskProvisioning, EventKind, PoolState, Product, Provisioning, Store, TaskKind, Template,
        TemplateCopy, TemplateVersion, Volume,
    },
};
use std::{
    cell::LazyCell,
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};
use types::{HostId, SnapshotId, StoreId, TemplateId};

/// Number of VMs for each copy of a template at which it is copied to further disks of the same hosts.
const VMS_PER_COPY: usize = 2;

impl PoolState {
    /// Returns the templates whose newest version needs a copy on more hosts, each with that version's number.
    pub(crate) fn copies_due(&self, now_ms: u64) -> Vec<(TemplateId, u32)> {
        let is_copy = |provisioning: &Provisioning| matches!(provisioning.product, Product::Copy(_));
        if self.templates.is_empty() || self.provisionings.values().any(is_copy) {
            return Vec::new();
        }
        let wanted = self.template_copies_wanted();
        let containers = LazyCell::new(|| self.containers_by_origin());
        let clones = LazyCell::new(|| count(self.volumes.values().filter_map(|volume| volume.origin)));
        let due = self.templates.values().map(|template| (template.id, template.newest()));
        let due = due.filter(|(_, version)| {
            // Count only intact copies of the template: those that still have all their volumes and snapshots.
            let whole = version.sets().filter(|disks| self.volumes_of(disks).is_some()).count();
            let is_popular = || {
                let users: usize = version.sets().flatten().filter_map(|disk| containers.get(disk)).sum();
                users >= whole * CONTAINERS_PER_IMAGE_COPY
            };
            let is_crowded = || {
                let users: usize = version.sets().filter_map(|disks| clones.get(disks.first()?)).sum();
                users >= whole * VMS_PER_COPY
            };
            (whole < wanted || (whole < self.disk_sets(Store::may_have_replicas) && is_crowded()))
                && version.copy_not_before_ms <= now_ms
                && (version.spec.container.is_none() || is_popular())
        });
        due.map(|(id, version)| (id, version.number)).collect()
    }

    /// Counts the containers by the snapshot from which their root disks were cloned.
    fn containers_by_origin(&self) -> BTreeMap<SnapshotId, usize> {
        count(self.vms.values().filter_map(|vm| self.volumes.get(&vm.spec.root()?)?.origin))
    }

    /// Returns how many copies of a template fit on distinct disks, among those that `count`.
    fn disk_sets<'a>(&'a self, counts: impl Fn(&Store<'a>) -> bool) -> usize {
        if self.disks.is_empty() || self.replays(OldRule::PlacementByHost) {
            return 0;
        }
        self.stores().filter(counts).count() / self.default_replicas() as usize
    }

    /// Returns the template versions that have more copies of their disks than the pool's size calls for. Hosts that
    /// are down count towards that size.
    pub(crate) fn surplus_copies(&self) -> Vec<(TemplateId, u32)> {
        if self.templates.is_empty() {
            return Vec::new();
        }
        let needed = self.disk_sets(|_| true).max(self.members().count() / TEMPLATE_COPY_HOSTS);
        let versions = self
            .templates
            .values()
            .flat_map(|template| template.versions.iter().map(|version| (template.id, version)));
        let surplus =
            versions.filter(|(_, version)| !version.copies.is_empty() && version.copies.len() >= needed);
        surplus.map(|(id, version)| (id, version.number)).collect()
    }

    /// Returns how many copies of each template the pool should keep: one for every `TEMPLATE_COPY_HOSTS` hosts that
    /// can hold replicas.
    fn template_copies_wanted(&self) -> usize {
        self.hosts_with(|store| store.may_have_replicas()) / TEMPLATE_COPY_HOSTS
    }

    /// Returns the volumes behind a template's disk snapshots, or `None` if any of them was lost.
    fn volumes_of(&self, disks: &[SnapshotId]) -> Option<Vec<&Volume>> {
        let volume = |id: &SnapshotId| {
            let snapshot = self.snapshots.get(id).filter(|snapshot| snapshot.taken_at().is_some())?;
            self.volumes.get(&snapshot.volume)
        };
        disks.iter().map(volume).collect()
    }

    /// Returns the hosts that have replicas of all the given template disks.
    #[must_use]
    pub fn hosts_of_disks(&self, disks: &[SnapshotId]) -> BTreeSet<HostId> {
        let hosts = self.volumes_of(disks).unwrap_or_default().into_iter();
        let hosts = hosts.map(|volume| self.hosts_of(&volume.replicas));
        hosts.reduce(|all, more| all.intersection(&more).copied().collect()).unwrap_or_default()
    }

    fn can_be_reached(&self, disks: &[SnapshotId]) -> bool {
        let volumes = self.volumes_of(disks);
        volumes.is_some_and(|volumes| volumes.iter().all(|it| self.serving_members(it).next().is_some()))
    }

    /// Picks the copy of a template version from which a new VM's disks are cloned. Prefers a copy on the host where
    /// the VM would run, then the copy with the fewest clones.
    pub(crate) fn disks_for(
        &self,
        template: &Template,
        version: &TemplateVersion,
        host: impl FnOnce() -> Option<HostId>,
    ) -> Result<Vec<SnapshotId>, Rejection> {
        let (name_of, number) = (template.name.clone(), version.number);
        let whole: Vec<&[SnapshotId]> =
            version.sets().filter(|disks| self.volumes_of(disks).is_some()).collect();
        if whole.is_empty() {
            return Err(TemplateRejection::DiskLost { template: name_of, version: number }.into());
        }
        let reached: Vec<&[SnapshotId]> =
            whole.iter().filter(|disks| self.can_be_reached(disks)).copied().collect();
        let [first, _, ..] = reached[..] else {
            return reached.first().map(|disks| disks.to_vec()).ok_or_else(|| {
                let hosts: BTreeSet<HostId> =
                    whole.iter().flat_map(|disks| self.hosts_of_disks(disks)).collect();
                let hosts: Vec<String> = hosts.into_iter().map(|host| self.host_name(host)).collect();
                let hosts = hosts.join(", ");
                TemplateRejection::OutOfReach { template: name_of, version: number, hosts }.into()
            });
        };
        let host = host();
        let clones = |disks: &[SnapshotId]| {
            let is_clone = |volume: &&Volume| volume.origin.is_some_and(|origin| disks.contains(&origin));
            self.volumes.values().filter(is_clone).count()
        };
        let is_there = |disks: &[SnapshotId]| host.is_some_and(|it| self.hosts_of_disks(disks).contains(&it));
        let best = reached
            .iter()
            .enumerate()
            .max_by_key(|(place, disks)| (is_there(disks), Reverse(clones(disks)), Reverse(*place)));
        Ok(best.map_or(first, |(_, disks)| disks).to_vec())
    }
}

impl Change<'_> {
    /// Starts copying the disks of a template version to hosts that have no copy of it.
    pub(crate) fn copy_template(&mut self, id: TemplateId, number: u32) -> Applied {
        if !self.state.copies_due(self.time_ms).contains(&(id, number)) {
            return Err(TemplateRejection::CopyNotDue { template: id.to_string() }.into());
        }
        let template = self.state.template(id)?;
        let name = template.name.clone();
        let version = template.newest();
        let from = version.sets().find(|disks| self.state.can_be_reached(disks)).map(<[_]>::to_vec);
        let not_due = || TemplateRejection::CopyNotDue { template: name.clone() };
        let from = from.ok_or_else(not_due)?;
        let present = self.state.stores_of_version(version);
        if self.state.hosts_with(|store| store.takes_replicas() && !present.contains(&store.id())) == 0 {
            return Err(not_due().into());
        }
        let disk = |origin| DiskProvisioning { origin: Some(origin), ..DiskProvisioning::default() };
        let copy = Product::Copy(Box::new(TemplateCopy { template: id, version: number, name }));
        let disks = from.into_iter().map(disk).collect();
        Ok(Outcome::Task(self.begin_provisioning(TaskKind::TemplateCopy, copy, disks)))
    }

    /// Removes the newest surplus copy of a template version from the pool state; the leader deletes that copy's
    /// volumes later.
    pub(crate) fn drop_template_copy(&mut self, id: TemplateId, number: u32) -> Applied {
        let name = self.state.template(id)?.name.clone();
        if !self.state.surplus_copies().contains(&(id, number)) {
            return Err(TemplateRejection::CopyNotDue { template: name }.into());
        }
        self.version_mut(&TemplateCopy { template: id, version: number, name })?.copies.pop();
        Ok(Outcome::Done)
    }

    /// Completes a template copy and makes it available for new VMs.
    pub(crate) fn finish_copy(
        &mut self,
        provisioning: &Provisioning,
        copy: &TemplateCopy,
    ) -> Result<(), Rejection> {
        let disks: Vec<SnapshotId> = provisioning.disks.iter().filter_map(|disk| disk.kept).collect();
        let hosts = self.state.hosts_of_disks(&disks);
        let version = self.version_mut(copy)?;
        version.copies.push(disks);
        self.state.provisionings.remove(&provisioning.task);
        self.end_task(provisioning.task, crate::state::TaskState::Done);
        let hosts: Vec<String> = hosts.into_iter().map(|host| self.state.host_name(host)).collect();
        let message = format!("version {} is on {}, too", copy.version, hosts.join(", "));
        self.event(EventKind::Template, format!("template {}", copy.name), message);
        Ok(())
    }

    /// Delays the retry of a failed template copy, because the cause of the failure is unlikely to go away immediately.
    pub(crate) fn postpone_template_copy(&mut self, copy: &TemplateCopy) {
        let not_before_ms = self.time_ms.saturating_add(TEMPLATE_COPY_RETRY_MS);
        // Do nothing if the template version no longer exists: its deletion may be the reason why copying it failed.
        if let Ok(version) = self.version_mut(copy) {
            version.copy_not_before_ms = not_before_ms;
        }
    }

    fn version_mut(&mut self, copy: &TemplateCopy) -> Result<&mut TemplateVersion, Rejection> {
        let template = find_mut(&mut self.state.templates, &copy.template, ObjectKind::Template)?;
        let version = template.versions.iter_mut().find(|version| version.number == copy.version);
        let (template, version_number) = (copy.name.clone(), copy.version);
        version.ok_or_else(|| TemplateRejection::NoVersion { template, version: version_number }.into())
    }
}

impl PoolState {
    /// Returns whether the template version that is being copied still exists.
    pub(crate) fn is_copy_wanted(&self, copy: &TemplateCopy) -> bool {
        self.templates.get(&copy.template).is_some_and(|template| template.version(copy.version).is_some())
    }

    /// Returns all hosts that have a complete copy of a template version's disks.
    #[must_use]
    pub fn hosts_of_version(&self, version: &TemplateVersion) -> BTreeSet<HostId> {
        version.sets().flat_map(|disks| self.hosts_of_disks(disks)).collect()
    }

    /// Returns the stores that have a template version. Below feature level 7, all stores of their hosts count.
    fn stores_of_version(&self, version: &TemplateVersion) -> BTreeSet<StoreId> {
        let volumes: Vec<&Volume> =
            version.sets().filter_map(|disks| self.volumes_of(disks)).flatten().collect();
        let counts = |store: &StoreId| {
            self.replays(OldRule::PlacementByHost) || volumes.iter().any(|it| it.replicas.contains(store))
        };
        let stores = self.hosts_of_version(version).into_iter().flat_map(|host| self.stores_of(host));
        stores.map(|store| store.id()).filter(counts).collect()
    }

    /// Returns the stores that a new template copy should avoid because they already have one.
    pub(crate) fn stores_to_avoid(&self, copy: &TemplateCopy) -> BTreeSet<StoreId> {
        let version = self.templates.get(&copy.template).and_then(|template| template.version(copy.version));
        version.map(|version| self.stores_of_version(version)).unwrap_or_default()
    }
}

fn count(origins: impl Iterator<Item = SnapshotId>) -> BTreeMap<SnapshotId, usize> {
    let mut counts = BTreeMap::new();
    origins.for_each(|origin| *counts.entry(origin).or_default() += 1);
    counts
}
