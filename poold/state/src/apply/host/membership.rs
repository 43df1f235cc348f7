//! Host membership: joining, coming up, going down, returning and removal.

use super::join_tokens::TokenUse;
use crate::replay::OldRule;
use crate::state::EventCause;
use crate::state::host_down_text;
use crate::{
    apply::{
        Applied, Change, check_length, check_name, check_object_limit, check_range, find_mut,
        placement::search::check_up,
    },
    command::{HostFacts, JoinHost, RemoveMode, UpdateHost},
    limits::{ADDRESS_BYTES_MAX, FACT_BYTES_MAX, HOSTS_MAX, PUBLIC_KEY_BYTES_MAX, REMOVED_HOSTS_MAX},
    outcome::Outcome,
    rejection::{Field, GovernRejection, ObjectKind, Rejection, VolumeRejection},
    state::{
        Desired, DiskMaintenance, EventKind, HaPolicy, Host, HostAddresses, HostMaintenance, HostNetwork,
        HostState, IsrMember, Migration, MigrationOutcome, PoolState, QemuSupport, StoreSpace, TargetChoice,
        TaskState, Token, TokenState, Volume,
    },
};
use std::collections::BTreeMap;
use types::{ByteCount, HostId, MigrationId, StoreId, VmId, VolumeId};

impl PoolState {
    /// Returns all reasons why a host can't join now. Repeating an earlier successful join is not an error.
    #[must_use]
    pub fn join_problems(&self, now_ms: u64, join: &JoinHost) -> Vec<Rejection> {
        let mut problems = Vec::new();
        match self.token_of(&join.secret_hash) {
            Err(unknown) => problems.push(unknown),
            Ok(Token { rekeys: Some(host), .. }) => {
                return vec![GovernRejection::TokenRekeys { host: self.host_name(*host) }.into()];
            }
            Ok(token) => match self.validate_token(token, &join.facts.public_key, now_ms) {
                Ok(TokenUse::Fresh) => {}
                Ok(TokenUse::Repeated(host)) => return self.check_rejoin(host).err().into_iter().collect(),
                Err(void) => problems.push(void),
            },
        }
        problems.extend(self.facts_problems(&join.facts));
        problems
    }

    fn check_rejoin(&self, host: HostId) -> Result<(), Rejection> {
        let removed = || Rejection::HostRemoved { host: self.host_name(host) };
        if self.host(host)?.is_member() { Ok(()) } else { Err(removed()) }
    }

    fn facts_problems(&self, facts: &HostFacts) -> Vec<Rejection> {
        let mut problems = Vec::new();
        let names = self.members().map(|host| host.name.as_str());
        problems.extend(check_name(ObjectKind::Host, &facts.name, names).err());
        problems.extend(check_object_limit(ObjectKind::Host, self.members().count(), HOSTS_MAX).err());
        problems.extend(check_length(Field::Address, facts.address.as_bytes(), ADDRESS_BYTES_MAX).err());
        problems.extend(check_length(Field::PublicKey, &facts.public_key, PUBLIC_KEY_BYTES_MAX).err());
        problems.extend(
            check_range(Field::ShortText, facts.cpu_vendor.len() as u64, 0, FACT_BYTES_MAX as u64).err(),
        );
        problems.extend(self.check_address_free(None, &facts.address).err());
        let pool_level = self.settings.feature_level;
        if facts.feature_level < pool_level {
            problems.push(Rejection::FeatureLevelTooLow { host_level: facts.feature_level, pool_level });
        }
        problems
    }

    fn check_address_free(&self, except: Option<HostId>, address: &str) -> Result<(), Rejection> {
        match self.members().find(|host| Some(host.id) != except && host.address == address) {
            Some(host) => {
                Err(Rejection::AddressTaken { address: address.to_owned(), host: host.name.clone() })
            }
            None => Ok(()),
        }
    }
}

impl Change<'_> {
    pub(crate) fn join_host(&mut self, join: &JoinHost) -> Applied {
        if let Some(problem) = self.state.join_problems(self.time_ms, join).into_iter().next() {
            return Err(problem);
        }
        let token = self.state.token_of(&join.secret_hash)?.clone();
        if let TokenState::Used { host } = token.state {
            return Ok(Outcome::Host(host));
        }
        let host = HostId(self.index);
        self.add_host(host, &join.facts)?;
        find_mut(&mut self.state.tokens, &token.id, ObjectKind::Token)?.state = TokenState::Used { host };
        Ok(Outcome::Host(host))
    }

    pub(crate) fn add_host(&mut self, id: HostId, facts: &HostFacts) -> Result<(), Rejection> {
        if let Some(problem) = self.state.facts_problems(facts).into_iter().next() {
            return Err(problem);
        }
        let host = Host {
            id,
            name: facts.name.clone(),
            address: facts.address.clone(),
            vm_memory: facts.vm_memory,
            public_key: facts.public_key.clone(),
            cpu_vendor: facts.cpu_vendor.clone(),
            feature_level: facts.feature_level,
            version: String::new(),
            shows_ca: None,
            incarnation: None,
            replica_fingerprint: None,
            boot_id: String::new(),
            state: HostState::Joining,
            joined_ms: self.time_ms,
            lost_ms: None,
            duty: HostMaintenance::Active,
            labels: BTreeMap::new(),
            cpus: 0,
            cpu: types::HostCpu::default(),
            cluster: None,
            store: None,
            huge_memory: ByteCount::default(),
            qemu: QemuSupport::default(),
            disk_duty: DiskMaintenance::Active,
            starts: 0,
            start_attempt: 0,
            network: HostNetwork::default(),
            addresses: HostAddresses::default(),
        };
        self.state.hosts.insert(id, host);
        self.event(
            EventKind::HostJoined,
            format!("host {}", facts.name),
            format!("joined at {}", facts.address),
        );
        Ok(())
    }

    /// Marks a host as a witness. Allowed only while the host is joining, because afterwards it may have VMs and
    /// replicas.
    pub(crate) fn set_witness(&mut self, id: HostId) -> Applied {
        let host = self.host_mut(id)?;
        if host.state != HostState::Joining && !host.is_witness() {
            return Err(Rejection::NameTaken { kind: ObjectKind::Host, name: host.name.clone() });
        }
        host.labels.insert(Host::WITNESS_LABEL.to_owned(), "yes".to_owned());
        Ok(Outcome::Host(id))
    }

    pub(crate) fn update_host(&mut self, update: &UpdateHost) -> Applied {
        self.check_member(update.host)?;
        check_length(Field::Address, update.address.as_bytes(), ADDRESS_BYTES_MAX)?;
        check_length(Field::ShortText, update.incarnation.0.as_bytes(), FACT_BYTES_MAX)?;
        check_range(Field::ShortText, update.boot_id.len() as u64, 0, FACT_BYTES_MAX as u64)?;
        self.state.check_address_free(Some(update.host), &update.address)?;
        let reserved = self.state.reserved_memory().get(&update.host).copied().unwrap_or_default();
        let host = self.host_mut(update.host)?;
        let before = host.clone();
        host.incarnation = Some(update.incarnation.clone());
        host.replica_fingerprint = Some(update.replica_fingerprint);
        host.boot_id.clone_from(&update.boot_id);
        host.address.clone_from(&update.address);
        // Never record less VM memory than the host's VMs have reserved, even if the host now has less.
        host.vm_memory = update.vm_memory.max(reserved);
        if host.state == HostState::Joining {
            host.state = HostState::Up;
        }
        if *host != before {
            let object = format!("host {}", host.name);
            let message = format!("serves at {}", host.address);
            self.event(EventKind::HostUp, object, message);
        }
        Ok(Outcome::Host(update.host))
    }

    /// Records the space usage of a host's block store.
    pub(crate) fn set_host_store(&mut self, id: HostId, store: StoreSpace) -> Applied {
        self.check_member(id)?;
        let host = self.host_mut(id)?;
        let had_room = host.store.is_none_or(|before| before.has_space());
        host.store = Some(store);
        if store.has_space() != had_room {
            let object = format!("host {}", host.name);
            let word = if had_room { "takes no further replicas" } else { "takes replicas again" };
            let message = format!("{word}: its block store is {} percent full", store.percent());
            self.event(EventKind::HostUp, object, message);
        }
        Ok(Outcome::Host(id))
    }

    pub(crate) fn set_host_addresses(&mut self, id: HostId, addresses: &HostAddresses) -> Applied {
        self.check_member(id)?;
        for address in [&addresses.storage, &addresses.migration] {
            if !address.is_empty() {
                check_length(Field::Address, address.as_bytes(), ADDRESS_BYTES_MAX)?;
            }
        }
        self.host_mut(id)?.addresses.clone_from(addresses);
        Ok(Outcome::Host(id))
    }

    /// Records the start counter of a host's daemon. Late reports of earlier starts are ignored, and if two daemons
    /// report the same start, the first one wins.
    pub(crate) fn count_start(&mut self, id: HostId, start: u64, attempt: u64) -> Applied {
        self.check_member(id)?;
        let host = self.host_mut(id)?;
        if start > host.starts {
            (host.starts, host.start_attempt) = (start, attempt);
        }
        Ok(Outcome::Host(id))
    }

    pub(crate) fn host_lost(&mut self, id: HostId) -> Applied {
        let time_ms = self.time_ms;
        let host = self.host_mut(id)?;
        check_up(host)?;
        host.state = HostState::Lost;
        host.lost_ms = Some(time_ms);
        let (name, is_drained) = (host.name.clone(), host.duty == HostMaintenance::Maintenance);
        self.state.silences.remove(&id);
        self.state.impairments.retain(|(host, _)| *host != id);
        self.state.stuck_processes.remove(&id);
        let message = match is_drained {
            true => "is off for maintenance",
            false => "is down: it stopped renewing its lease",
        };
        self.event(EventKind::HostLost, format!("host {name}"), message.into());
        let is_fenced = !self.state.unfenced.contains(&id);
        self.withdraw_migrations_to(id, |vm| is_fenced && !vm.is_lease_exempt())?;
        self.end_migrations_of(id, &host_down_text(&name), |state, it| !state.is_filling(it))?;
        for vm in self.vms_on(id) {
            self.vm_lost_its_host(vm, &name)?;
        }
        self.services_lost_their_host(id, &name)?;
        self.unclaimed_lost_its_host(id);
        Ok(Outcome::Host(id))
    }

    /// Applies the immediate effects on a VM of its host going down. The new placement comes later, with HA recovery.
    pub(crate) fn vm_lost_its_host(&mut self, id: VmId, host: &str) -> Result<(), Rejection> {
        if self.state.armed_migration(self.state.vm(id)?).is_some() {
            return Ok(());
        }
        self.abort_suspend(id, TaskState::Failed { problem: host_down_text(host) })?;
        let vm = self.state.vm(id)?;
        if self.state.guest_lease(vm).is_some() {
            return Ok(());
        }
        let is_fenced =
            !vm.is_lease_exempt() && vm.placement.is_some_and(|host| !self.state.unfenced.contains(&host));
        let wanted = (vm.ha(), vm.desired);
        if is_fenced {
            self.fail_post_copy(id)?;
        }
        match wanted {
            // The VM was being stopped. Its host's lease has expired, so it is no longer running, and the stop is
            // complete.
            (_, Desired::Stopped) if is_fenced => return self.finish_stop_of_lost(id),
            (HaPolicy::Restart, _) => {}
            (HaPolicy::None, _) => {
                self.vm_mut(id)?.problem =
                    Some(format!("host {host} is down, and automatic restart is disabled for this VM"));
            }
        }
        let problem = host_down_text(host);
        self.end_vm_task(id, |_| TaskState::Failed { problem: problem.clone() });
        self.vm_event(EventKind::VmFailed, id, problem);
        self.note_cause(EventCause::HostDown);
        Ok(())
    }

    /// Ends the migrations in which a host can no longer take part. A committed migration continues if only its source
    /// is gone, and returns the VM to the source if the target is gone before the VM ran there.
    fn end_migrations_of(
        &mut self,
        host: HostId,
        reason: &str,
        may_end: impl Fn(&PoolState, &Migration) -> bool,
    ) -> Result<(), Rejection> {
        let ends: Vec<MigrationId> = self
            .state
            .running_migrations()
            .filter(|migration| may_end(self.state, migration))
            .filter(|migration| {
                let arrived =
                    self.state.vms.get(&migration.vm).is_some_and(crate::state::Vm::is_reported_running);
                let needs_source = !migration.is_committed() || arrived;
                // A queued migration whose target the pool chose doesn't depend on that host, since it gets a new
                // target when it starts.
                let needs_target = !(migration.is_queued() && migration.choice == TargetChoice::Pool);
                (migration.target == host && needs_target) || (migration.source == host && needs_source)
            })
            .map(|migration| migration.id)
            .collect();
        for id in ends {
            let migration = self.state.migration(id)?;
            if migration.target == host && self.state.obstacle_of_reclaim(migration).is_none() {
                self.reclaim(id)?;
            } else {
                self.abandon_migration(id, MigrationOutcome::Failed, reason.to_owned())?;
            }
        }
        Ok(())
    }

    pub(crate) fn host_returned(&mut self, id: HostId) -> Applied {
        let host = self.host_mut(id)?;
        match host.state {
            HostState::Up => return Ok(Outcome::Host(id)),
            HostState::Joining => {
                return Err(Rejection::HostNotUp { host: host.name.clone(), state: host.state });
            }
            HostState::Removed => return Err(Rejection::HostRemoved { host: host.name.clone() }),
            HostState::Lost => {
                host.state = HostState::Up;
                host.lost_ms = None;
            }
        }
        let object = format!("host {}", host.name);
        self.event(EventKind::HostReturned, object, "renews its lease again".into());
        for vm in self.vms_on(id) {
            let vm = self.vm_mut(vm)?;
            if vm.ha() == HaPolicy::None {
                vm.problem = None;
            }
        }
        self.services_have_their_host(id)?;
        Ok(Outcome::Host(id))
    }

    pub(crate) fn remove_host(&mut self, id: HostId, mode: RemoveMode) -> Applied {
        let host = self.state.host(id)?.clone();
        let name = host.name.clone();
        self.check_member(id)?;
        if self.state.members().count() == 1 {
            return Err(Rejection::LastHost { host: name });
        }
        let vms = self.vms_on(id);
        match mode {
            RemoveMode::Drained => self.check_drained(&host, &vms)?,
            RemoveMode::ConfirmDead if host.state != HostState::Lost => {
                return Err(Rejection::HostNotLost { host: name, state: host.state });
            }
            RemoveMode::ConfirmDead => {
                self.state.vms_on(id).try_for_each(|vm| self.state.check_no_guest_lease(vm))?
            }
        }
        if mode == RemoveMode::ConfirmDead {
            self.withdraw_migrations_to(id, |_| true)?;
        }
        for migration in self.state.running_migrations().filter(|it| it.target == id) {
            self.state.check_not_armed(migration.vm)?;
        }
        self.end_migrations_of(id, &format!("host {name} was removed"), |_, _| true)?;
        for vm in vms {
            self.abandon_vm(vm, &format!("host {name} was removed while the VM was there"))?;
        }
        self.end_services_of_removed_host(id, &format!("host {name} was removed"))?;
        let removed = TaskState::Failed { problem: format!("host {name} was removed") };
        self.abort_drain(id, HostMaintenance::Cordoned, removed)?;
        self.end_restores_of(id);
        for vm in self.vms_drained_from(id) {
            self.vm_mut(vm)?.home = None;
        }
        self.take_host_from_groups(id)?;
        self.state.unfenced.remove(&id);
        self.state.links.remove(&id);
        self.state.tunnels.remove(&id);
        self.state.silences.remove(&id);
        self.state.impairments.retain(|(host, _)| *host != id);
        self.state.stuck_processes.remove(&id);
        let host = self.host_mut(id)?;
        host.state = HostState::Removed;
        host.lost_ms = None;
        for store in self.state.stores_of(id).map(|store| store.id()).collect::<Vec<_>>() {
            self.end_disk_removal(store, TaskState::Failed { problem: format!("host {name} was removed") })?;
            self.take_replicas_from(store, mode)?;
            self.forget_disk(store)?;
        }
        self.take_images_from(id);
        self.event(EventKind::HostRemoved, format!("host {name}"), format!("removed by {}", self.principal));
        self.forget_removed_hosts();
        Ok(Outcome::Host(id))
    }

    fn check_drained(&self, host: &Host, vms: &[VmId]) -> Result<(), Rejection> {
        if self.state.may_route(host.id) {
            return Err(crate::rejection::NetworkRejection::HostHasRouter { host: host.name.clone() }.into());
        }
        if let Some(first) = vms.first() {
            let example = self.state.vm(*first)?.name.clone();
            return Err(Rejection::HostHasVms { host: host.name.clone(), count: vms.len() as u64, example });
        }
        let stores = self.state.stores_of(host.id);
        let inventoried: Vec<&Volume> =
            stores.flat_map(|store| self.state.inventory_volumes_on(store.id())).collect();
        if let Some(example) = inventoried.first() {
            let (host, count, example) = (host.name.clone(), inventoried.len() as u64, example.name.clone());
            return Err(Rejection::Volume(VolumeRejection::HostHasReplicas { host, count, example }));
        }
        // Reject the host if it still stores replicas. If one of them is a volume's last in-sync replica, skip this
        // check, so that a later one reports that more serious problem.
        let held =
            self.state.volumes.values().filter(|volume| self.state.replica_at(volume, host.id).is_some());
        let held: Vec<&Volume> = held.collect();
        let stays = |member: &&IsrMember| {
            self.state.host_of_store(member.store) != host.id && self.state.is_current(member)
        };
        if held.iter().all(|volume| volume.isr.iter().any(|member| stays(&member)))
            && let Some(example) = held.first()
        {
            let (host, count, example) = (host.name.clone(), held.len() as u64, example.name.clone());
            return Err(Rejection::Volume(VolumeRejection::HostHasReplicas { host, count, example }));
        }
        match self.state.images.values().find(|image| image.holders == [host.id]) {
            Some(image) => {
                Err(Rejection::LastImageHolder { host: host.name.clone(), image: image.name.clone() })
            }
            None => Ok(()),
        }
    }

    /// Fences a VM whose host an operator has confirmed dead, and leaves it stopped without a placement.
    pub(crate) fn abandon_vm(&mut self, id: VmId, problem: &str) -> Result<(), Rejection> {
        let problem = problem.to_owned();
        self.fence(id)?;
        let vm = self.vm_mut(id)?;
        vm.problem = (vm.desired != Desired::Stopped).then(|| problem.clone());
        vm.desired = Desired::Stopped;
        self.end_vm_task(id, |_| TaskState::Failed { problem: problem.clone() });
        self.vm_event(EventKind::VmFailed, id, problem);
        Ok(())
    }

    /// Removes a store of a removed host from all replica sets and chooses replacement stores.
    fn take_replicas_from(&mut self, id: StoreId, mode: RemoveMode) -> Result<(), Rejection> {
        let affected: Vec<VolumeId> = self
            .state
            .volumes
            .values()
            .filter(|volume| volume.replicas.contains(&id))
            .map(|volume| volume.id)
            .collect();
        for volume_id in affected {
            let volume = self.state.volume(volume_id)?;
            // By confirming a host dead, the operator accepts losing the writes that only that host still had, because
            // the other replicas had not flushed them.
            let is_dead = mode == RemoveMode::ConfirmDead && !self.state.replays(OldRule::UnprovedReplicas);
            // While a pool recovery's replica inventory is pending, the in-sync set doesn't show what the other
            // replicas hold, so assume that they still count.
            let awaits_inventory = self.state.awaits_inventory(volume_id);
            let counts = |member: &IsrMember| match is_dead {
                true => awaits_inventory || self.state.still_holds_replica(volume, member),
                false => self.state.is_current(member),
            };
            let host = self.state.host_of_store(id);
            let stays = |member: &IsrMember| self.state.host_of_store(member.store) != host && counts(member);
            let (is_member, others) =
                (volume.isr_member(id).is_some(), self.state.admissible_members(volume));
            if is_member && !others.iter().any(stays) {
                let host = self.state.host_name(host);
                return Err(Rejection::LastInSyncReplica { host, volume: volume.name.clone() });
            }
            let present: Vec<StoreId> =
                volume.replicas.iter().copied().filter(|store| *store != id).collect();
            // No replacement is needed if the volume still has enough replicas without this store.
            let is_enough = present.len() >= volume.replicas_wanted as usize;
            let is_enough = is_enough && !self.state.replays(OldRule::SimpleReplicaChanges);
            let replacement = self.state.place_for_replica(volume, &present).filter(|_| !is_enough);
            let volume = self.volume_mut(volume_id)?;
            volume.drop_replica(id);
            if volume.isr.is_empty() {
                volume.isr = std::mem::take(&mut volume.left_out);
            }
            volume.replicas.extend(replacement);
            volume.replicas.sort_unstable();
            volume.isr_version = volume.isr_version.next();
            let object = format!("volume {}", volume.name);
            let message = match replacement {
                Some(store) => format!("its replica moves to host {}", self.state.store_name(store)),
                None if is_enough => "lost a replica, but still has the configured number".to_owned(),
                None => "lost a replica, and no other host can take it".to_owned(),
            };
            self.event(EventKind::VolumeIsr, object, message);
        }
        Ok(())
    }

    fn take_images_from(&mut self, id: HostId) {
        let held: Vec<_> = self
            .state
            .images
            .values()
            .filter(|image| image.holders.contains(&id))
            .map(|image| image.id)
            .collect();
        for image in held {
            if let Some(image) = self.state.images.get_mut(&image) {
                image.holders.retain(|holder| *holder != id);
            }
        }
    }

    fn forget_removed_hosts(&mut self) {
        let removed: Vec<HostId> =
            self.state.hosts.values().filter(|host| !host.is_member()).map(|host| host.id).collect();
        let surplus = removed.len().saturating_sub(REMOVED_HOSTS_MAX);
        for id in &removed[..surplus] {
            self.state.hosts.remove(id);
        }
    }

    fn vms_on(&self, host: HostId) -> Vec<VmId> {
        self.state.vms_on(host).map(|vm| vm.id).collect()
    }
}
