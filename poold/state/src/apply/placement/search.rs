//! Placement of VMs and replicas on hosts. The choice is deterministic: equal states give equal results, and ties go to
//! the lowest ID.
//!
//! A single list of obstacles determines what `apply` rejects, what the planner avoids and what `explain` shows to an
//! operator.

use super::{cpu_profiles, huge_pages, qemu::qemu_obstacles, reservations::Reserved};
use crate::{
    apply::{network::host_reports::unready_networks, placement::migration_limits::MigrationCounts},
    limits::{STORE_FILLED_PERCENT, STORE_STEP_PERCENT},
    rejection::{ClusterRejection, MemoryRejection, NetworkRejection, PcRejection, Rejection, VmRejection},
    spec::VmSpec,
    state::{
        Desired, GroupRule, GroupStrength, Host, HostMaintenance, Impairment, MigrationOptions, PoolState,
        Store, Vm,
    },
};
use crate::{features::Feature, replay::OldRule};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};
use types::{ByteCount, HostId, StoreId, VmId};

/// Why a host is being chosen for a VM: a cold start, a resume or a live migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlacementPurpose {
    /// The VM is to be cold-booted, so there is no running process to migrate.
    ColdStart,
    /// The VM resumes from saved memory.
    Resume {
        /// The host on which the VM ran before it was suspended.
        from: HostId,
    },
    /// The VM is running and is to be live-migrated.
    Migration {
        /// The host on which the VM is running.
        source: HostId,
    },
}

impl PlacementPurpose {
    /// Returns the placement purpose of a starting VM: a resume if it has saved memory, otherwise a cold start.
    #[must_use]
    pub fn of_start(vm: &Vm) -> Self {
        vm.memory_to_load().map_or(Self::ColdStart, |memory| Self::Resume { from: memory.host })
    }

    /// Returns the settings that the VM will have on the chosen host: its configured settings for a cold start, or its
    /// running settings for a resume or migration.
    fn spec(self, vm: &Vm) -> &VmSpec {
        match self {
            Self::ColdStart => &vm.spec,
            Self::Resume { .. } | Self::Migration { .. } => vm.running_spec(),
        }
    }

    /// Returns the resources that the VM needs on the new host.
    pub(crate) fn needs(self, vm: &Vm) -> Reserved {
        match self {
            Self::ColdStart => Reserved::by(&vm.spec),
            Self::Resume { .. } | Self::Migration { .. } => Reserved::of(vm),
        }
    }
}

/// A host's suitability for a VM. The greatest rank is the best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank {
    /// Whether the host renews its lease. One that doesn't is probably dead, and is not declared so until the recovery time ends.
    responds: bool,
    /// Number of "should" group rules that the placement would violate.
    broken: Reverse<usize>,
    /// Number of the VM's networks that are degraded on the host.
    degraded: Reverse<usize>,
    /// Whether the host has memory left in fact, whatever is reserved.
    has_memory: bool,
    /// Number of the VM's disks that have an in-sync replica on the host.
    pub local_disks: usize,
    /// Share of the host's memory or CPU, whichever is scarcer, that would remain free, in permille.
    pub headroom_permille: u64,
    free: u64,
    id: Reverse<HostId>,
}

impl PoolState {
    /// Returns the resources that VMs have reserved on each host.
    #[must_use]
    pub fn reserved(&self) -> BTreeMap<HostId, Reserved> {
        let mut reserved: BTreeMap<HostId, Reserved> = BTreeMap::new();
        for vm in self.vms.values() {
            for host in self.occupies(vm) {
                let (entry, own) = (reserved.entry(host).or_default(), Reserved::of(vm));
                entry.memory.0 += own.memory.0;
                entry.huge_memory.0 += own.huge_memory.0;
                entry.vcpus += own.vcpus;
            }
        }
        reserved
    }

    /// Returns the hosts on which a VM reserves resources: its current host and the target of its migration.
    pub(crate) fn occupies(&self, vm: &Vm) -> impl Iterator<Item = HostId> + use<> {
        let migration = vm.intent.and_then(|intent| self.migrations.get(&intent.migration));
        vm.placement.into_iter().chain(migration.and_then(crate::apply::Migration::reserves))
    }

    /// Returns the memory of a host that no VM has reserved.
    #[must_use]
    pub fn free_memory(&self, host: &Host) -> ByteCount {
        let reserved = self.reserved_memory().get(&host.id).copied().unwrap_or_default();
        ByteCount(host.vm_memory.0.saturating_sub(reserved.0))
    }

    /// Returns the best host on which to start a VM. Prefers hosts that violate no "should" rule, then those with
    /// in-sync replicas of the VM's disks, then the one with the most headroom.
    ///
    /// # Errors
    /// Fails if no host can take the VM.
    pub fn host_for(&self, vm: &Vm) -> Result<HostId, Rejection> {
        self.best_host(vm, PlacementPurpose::of_start(vm))
    }

    /// Returns the best target host for a live migration of a VM.
    ///
    /// # Errors
    /// Fails if the VM is not placed or no host can take it.
    pub fn migration_target(&self, vm: VmId) -> Result<HostId, Rejection> {
        let vm = self.vm(vm)?;
        let source = vm.placement.ok_or_else(|| self.without_host(vm))?;
        self.best_host(vm, PlacementPurpose::Migration { source })
    }

    fn best_host(&self, vm: &Vm, search: PlacementPurpose) -> Result<HostId, Rejection> {
        let reserved = self.reserved();
        let moves = MigrationCounts::claimed(self);
        // Prefer target hosts to which the migration can start immediately over those for which it would be queued.
        let goes_at_once = |host: &Host| match search {
            PlacementPurpose::ColdStart | PlacementPurpose::Resume { .. } => true,
            PlacementPurpose::Migration { source } => moves.exceeded(self, source, host.id).is_empty(),
        };
        self.hosts
            .values()
            .filter(|host| self.obstacles(vm, host, search, &reserved).is_empty())
            .max_by_key(|host| {
                (!self.is_avoided(host.id), goes_at_once(host), self.rank(vm, host, &reserved))
            })
            .map(|host| host.id)
            .ok_or_else(|| {
                // No host fits. If a host is ruled out only by a problem of its own or a missing network, report that
                // instead of a lack of memory.
                let mut hosts = self.hosts.values().filter(|host| !host.is_witness());
                let unable = hosts.find_map(|host| {
                    let mut obstacles = self.obstacles(vm, host, search, &reserved);
                    let is_own = |it: &Rejection| {
                        host_problem_rejection(host).is_some()
                            || matches!(it, Rejection::Network(NetworkRejection::Missing { .. }))
                    };
                    if obstacles.len() == 1 { obstacles.pop().filter(is_own) } else { None }
                });
                unable.unwrap_or_else(|| self.no_host_rejection(vm, search, &reserved))
            })
    }

    /// Returns why a VM that is due to boot can't do so on its host: the host can't run VMs or lacks the VM's QEMU, one
    /// of its networks or the link to its disks.
    #[must_use]
    pub fn why_stranded(&self, vm: &Vm) -> Option<String> {
        let host = vm.placement.and_then(|host| self.hosts.get(&host)).filter(|host| host.is_up())?;
        let is_booting = vm.desired != Desired::Stopped && !vm.is_reported_running() && vm.intent.is_none();
        let missing = || self.missing_networks(&vm.spec, host).first().map(ToString::to_string);
        let qemu = || qemu_obstacles(vm, vm.running_spec(), host).first().map(ToString::to_string);
        let storage = || self.is_cut_off(vm, host.id).then(|| Impairment::StorageCutOff.problem());
        is_booting
            .then(|| host.problem().or_else(storage).map(str::to_owned).or_else(missing).or_else(qemu))?
    }

    /// Returns whether a VM is due to boot on a host that can't run it.
    #[must_use]
    pub fn is_stranded(&self, vm: &Vm) -> bool {
        self.why_stranded(vm).is_some()
    }

    /// Returns all reasons why a VM can't be placed on a host.
    #[must_use]
    pub fn obstacles(
        &self,
        vm: &Vm,
        host: &Host,
        search: PlacementPurpose,
        reserved: &BTreeMap<HostId, Reserved>,
    ) -> Vec<Rejection> {
        let mut obstacles = Vec::new();
        obstacles.extend(check_up(host).err());
        if host.is_up() && host.duty != HostMaintenance::Active {
            let duty = host.duty.as_str().to_owned();
            obstacles.push(Rejection::HostOutOfService { host: host.name.clone(), duty });
        }
        obstacles.extend(host_problem_rejection(host).filter(|_| host.is_up()));
        obstacles.extend(self.impairment_for(vm, host.id).map(|it| {
            ClusterRejection::HostUnable { host: host.name.clone(), problem: it.problem().to_owned() }.into()
        }));
        let taken = reserved.get(&host.id).copied().unwrap_or_default();
        let free = ByteCount(host.vm_memory.0.saturating_sub(taken.memory.0));
        let needs = search.needs(vm);
        if free < needs.memory {
            let needed = needs.memory;
            obstacles.push(Rejection::NotEnoughMemory { host: host.name.clone(), needed, free });
        }
        obstacles.extend(
            huge_pages::huge_pages_obstacle(vm, needs.huge_memory, host, taken).map(Rejection::Memory),
        );
        if let Some(group) = self.broken_groups(vm, host.id, GroupStrength::Must).first() {
            let (vm, group) = (vm.name.clone(), (*group).to_owned());
            obstacles.push(Rejection::GroupForbids { vm, host: host.name.clone(), group });
        }
        obstacles.extend(qemu_obstacles(vm, search.spec(vm), host));
        obstacles.extend(self.cluster_obstacle(vm, host));
        obstacles.extend(self.missing_networks(search.spec(vm), host));
        match search {
            PlacementPurpose::ColdStart => obstacles.extend(self.cpu_obstacle_of_start(vm, host)),
            PlacementPurpose::Resume { from } => {
                obstacles.extend(self.cpu_obstacles_of_resume(vm, from, host))
            }
            PlacementPurpose::Migration { source } => {
                obstacles.extend(self.migration_obstacles(vm, source, host))
            }
        }
        obstacles
    }

    fn migration_obstacles(&self, vm: &Vm, source: HostId, target: &Host) -> Vec<Rejection> {
        if source == target.id {
            return vec![Rejection::TargetIsSource { vm: vm.name.clone(), host: target.name.clone() }];
        }
        self.hosts
            .get(&source)
            .map(|from| cpu_profiles::cpu_obstacles_of_migration(vm, from, target))
            .unwrap_or_default()
    }

    /// Ranks a host for a VM that is not placed on it yet.
    #[must_use]
    pub fn rank(&self, vm: &Vm, host: &Host, reserved: &BTreeMap<HostId, Reserved>) -> Rank {
        let taken = reserved.get(&host.id).copied().unwrap_or_default();
        let own = Reserved::of(vm);
        let free = host.vm_memory.0.saturating_sub(taken.memory.0.saturating_add(own.memory.0));
        let memory = permille(free, host.vm_memory.0);
        let cpus = u64::from(host.cpus).saturating_mul(self.settings.cpu_overcommit.into());
        let idle = cpus.saturating_sub(taken.vcpus.saturating_add(own.vcpus));
        // A host that has not reported its CPU count yet is ranked by memory alone.
        let cpu = if cpus == 0 { 1000 } else { permille(idle, cpus) };
        Rank {
            responds: !self.is_avoided(host.id),
            broken: Reverse(self.broken_groups(vm, host.id, GroupStrength::Should).len()),
            degraded: Reverse(unready_networks(vm.running_spec(), host).count()),
            has_memory: !self.low_memory_hosts.contains(&host.id),
            local_disks: self.local_disks(vm, host),
            headroom_permille: memory.min(cpu),
            free,
            id: Reverse(host.id),
        }
    }

    /// Returns the names of the groups of the given strength whose rule (affinity, anti-affinity or host affinity)
    /// would be violated by placing the VM on `host`.
    #[must_use]
    pub fn broken_groups(&self, vm: &Vm, host: HostId, strength: GroupStrength) -> Vec<&str> {
        let of_vm =
            self.groups.values().filter(|group| group.strength == strength && group.vms.contains(&vm.id));
        let broken = of_vm.filter(|group| match group.rule {
            GroupRule::OnHosts => !group.hosts.contains(&host),
            GroupRule::NotOnHosts => group.hosts.contains(&host),
            GroupRule::AntiAffinity => self.hosts_of_others(&group.vms, vm.id).contains(&host),
            GroupRule::ZoneAntiAffinity => {
                let zone = |id: &HostId| self.hosts.get(id).map(Host::zone);
                self.hosts_of_others(&group.vms, vm.id).iter().any(|other| zone(other) == zone(&host))
            }
            GroupRule::InOrder { .. } => false,
            GroupRule::Affinity => {
                let others = self.hosts_of_others(&group.vms, vm.id);
                // Ignore group members on hosts that are down or being drained: they will be relocated and must not
                // block this VM.
                let serving = |id: &&HostId| self.hosts.get(id).is_some_and(Host::takes_vms);
                others.iter().any(|other| serving(&other)) && !others.contains(&host)
            }
        });
        broken.map(|group| group.name.as_str()).collect()
    }

    fn hosts_of_others(&self, members: &[VmId], vm: VmId) -> BTreeSet<HostId> {
        let others = members.iter().filter(|member| **member != vm);
        others.filter_map(|member| self.vms.get(member)).flat_map(|other| self.occupies(other)).collect()
    }

    /// Checks that a VM can start on a host where it has no reservation yet.
    pub(crate) fn check_fits(&self, vm: &Vm, host: HostId) -> Result<(), Rejection> {
        let host = self.host(host)?;
        let obstacles = self.obstacles(vm, host, PlacementPurpose::of_start(vm), &self.reserved());
        obstacles.into_iter().next().map_or(Ok(()), Err)
    }

    /// Returns all reasons why a VM can't be migrated. With `target` set to `None`, the pool chooses the host.
    /// Concurrency limits are not included, because they only queue the migration.
    #[must_use]
    pub fn migration_blockers(&self, vm: VmId, target: Option<HostId>) -> Vec<Rejection> {
        let vm = match self.vm(vm) {
            Ok(vm) => vm,
            Err(rejection) => return vec![rejection],
        };
        let name = || vm.name.clone();
        let Some(source) = vm.placement else { return vec![self.without_host(vm)] };
        let mut blockers = Vec::new();
        match vm.desired {
            Desired::Stopped => blockers.push(Rejection::VmIsStopping { vm: name() }),
            Desired::Running | Desired::Paused if vm.is_reported_running() && vm.reboot.is_none() => {}
            Desired::Running | Desired::Paused => blockers.push(Rejection::VmNotRunning { vm: name() }),
        }
        if let Some(intent) = vm.intent {
            blockers.push(Rejection::VmIsMigrating { vm: name(), migration: intent.migration });
        }
        if vm.memory.is_some() {
            blockers.push(VmRejection::MemoryBusy { vm: name() }.into());
        }
        blockers.extend(self.host(source).and_then(check_up).err());
        match target {
            Some(target) => self.target_blockers(vm, source, target, &mut blockers),
            None => blockers.extend(self.migration_target(vm.id).err()),
        }
        blockers
    }

    /// Returns the reasons why a VM can't be migrated with these options, in addition to [`Self::migration_blockers`].
    #[must_use]
    pub fn option_blockers(&self, vm: VmId, options: &MigrationOptions) -> Vec<Rejection> {
        let Some(vm) = self.vms.get(&vm).filter(|_| options.policy.is_post_copy()) else { return Vec::new() };
        let (spec, name) = (vm.running_spec(), || vm.name.clone());
        let huge = spec.pages.is_huge().then(|| MemoryRejection::HugePagesOnDemand { vm: name() }.into());
        let is_refused = spec.pc.is_some() && !self.has_feature(Feature::Q35PostCopy);
        let q35 = is_refused.then(|| PcRejection::PostCopy { vm: name() }.into());
        huge.into_iter().chain(q35).collect()
    }

    fn target_blockers(&self, vm: &Vm, source: HostId, target: HostId, blockers: &mut Vec<Rejection>) {
        let host = match self.host(target) {
            Ok(host) => host,
            Err(rejection) => return blockers.push(rejection),
        };
        if source == target {
            let host = host.name.clone();
            return blockers.push(Rejection::TargetIsSource { vm: vm.name.clone(), host });
        }
        blockers.extend(self.obstacles(vm, host, PlacementPurpose::Migration { source }, &self.reserved()));
    }

    /// Returns the stores that accept replicas, emptiest first. Half of the space that their thin volumes may still
    /// take counts as used, but stores that are in fact well filled or on silent hosts come last. Stores that are about equally full are
    /// ordered by replica count.
    pub(crate) fn replica_stores(&self) -> Vec<StoreId> {
        let mut loads: BTreeMap<StoreId, _> = self
            .stores()
            .filter(Store::takes_replicas)
            .map(|store| (store.id(), (store.space(), 0_usize, 0_u64)))
            .collect();
        let counts_sizes = !self.replays(OldRule::PlacementByHost);
        for (&(store, size), &replicas) in &self.replica_sizes() {
            let Some((space, count, provisioned)) = loads.get_mut(&store) else { continue };
            *count += replicas;
            *provisioned += space
                .filter(|_| counts_sizes)
                .map_or(0, |space| size.min(space.capacity).0 * replicas as u64);
        }
        let mut stores: Vec<_> = loads.into_iter().collect();
        stores.sort_by_key(|&(id, (space, count, provisioned))| {
            let percent = space.map_or(0, |it| {
                it.percent() + permille(provisioned.saturating_sub(it.used.0), it.capacity.0) / 20
            });
            let filled =
                space.map(|it| it.percent()).filter(|it| counts_sizes && *it >= STORE_FILLED_PERCENT);
            let is_avoided = self.is_avoided(self.host_of_store(id));
            (is_avoided, filled.map(|it| it / STORE_STEP_PERCENT), percent / STORE_STEP_PERCENT, count, id)
        });
        stores.into_iter().map(|(id, _)| id).collect()
    }

    /// Returns whether a volume's size exceeds the total capacity of a store. Current free space is ignored, because it
    /// fluctuates.
    #[must_use]
    pub fn outgrows(&self, size: ByteCount, store: StoreId) -> bool {
        let space = self.store(store).and_then(|store| store.space());
        !self.replays(OldRule::UncheckedDiskSizes) && space.is_some_and(|space| space.capacity < size)
    }

    /// Returns how many of `replicas` are in the same zone as `store`.
    pub(crate) fn replicas_in_zone_of(&self, store: StoreId, replicas: &[StoreId]) -> usize {
        let zone = |id: StoreId| self.store(id).map(|store| store.host.zone());
        replicas.iter().filter(|other| zone(**other) == zone(store)).count()
    }

    /// Picks the store for another replica of a volume that has replicas on `present`. The store must be on a different
    /// host. Prefers the zone with the fewest replicas, then a disk that is large enough, then the order of
    /// `candidates`. Zones come first because they protect against disasters, whereas a filling disk gives advance
    /// warning.
    pub(crate) fn next_replica(
        &self,
        size: ByteCount,
        candidates: &[StoreId],
        present: &[StoreId],
    ) -> Option<StoreId> {
        let has_one =
            |id: &StoreId| present.iter().any(|other| self.host_of_store(*other) == self.host_of_store(*id));
        let free = candidates.iter().filter(|id| !has_one(id));
        free.min_by_key(|id| (self.replicas_in_zone_of(**id, present), self.outgrows(size, **id))).copied()
    }
}

/// Returns `part` as a share of `whole` in permille, or 0 if `whole` is 0.
pub(crate) fn permille(part: u64, whole: u64) -> u64 {
    let scaled = u128::from(part) * 1000;
    u64::try_from(scaled.checked_div(u128::from(whole)).unwrap_or(0)).unwrap_or(u64::MAX)
}

/// Returns a rejection if the host reports that it can't run any VM.
fn host_problem_rejection(host: &Host) -> Option<Rejection> {
    let problem = host.problem()?.to_owned();
    Some(ClusterRejection::HostUnable { host: host.name.clone(), problem }.into())
}

/// Checks that a host is not a witness and so may store data.
pub(crate) fn check_no_witness(host: &Host) -> Result<(), Rejection> {
    host_problem_rejection(host).filter(|_| host.is_witness()).map_or(Ok(()), Err)
}

/// Checks that a host is a member of the pool and is up.
pub(crate) fn check_up(host: &Host) -> Result<(), Rejection> {
    match host.state {
        _ if host.is_up() => Ok(()),
        _ if !host.is_member() => Err(Rejection::HostRemoved { host: host.name.clone() }),
        state => Err(Rejection::HostNotUp { host: host.name.clone(), state }),
    }
}
