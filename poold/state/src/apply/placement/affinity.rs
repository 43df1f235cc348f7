//! VM groups: affinity, anti-affinity, host affinity and start order rules.

use crate::{
    apply::{Applied, Change, check_name, check_object_limit, check_range, find_mut},
    command::{ChangeGroup, CreateGroup, SetGroup},
    limits::{GROUP_MEMBERS_MAX, GROUPS_MAX},
    outcome::Outcome,
    plural::counted,
    rejection::{Field, ObjectKind, Rejection, check_setting},
    state::{EventKind, Group, GroupRule},
};
use std::collections::BTreeSet;
use types::{GroupId, HostId, VmId, settings::GroupSetting};

impl Change<'_> {
    fn describe_members(&self, group: &Group) -> String {
        let (vms, hosts) = (group.vms.len(), group.hosts.len());
        format!("{} and {}", counted(vms, "VM"), counted(hosts, "host"))
    }

    pub(crate) fn create_group(&mut self, create: &CreateGroup) -> Applied {
        let names = self.state.groups.values().map(|group| group.name.as_str());
        check_name(ObjectKind::Group, &create.name, names)?;
        check_object_limit(ObjectKind::Group, self.state.groups.len(), GROUPS_MAX)?;
        let id = GroupId(self.index);
        let mut group = Group {
            id,
            name: create.name.clone(),
            rule: create.rule,
            strength: create.strength,
            vms: create.vms.clone(),
            hosts: create.hosts.clone(),
            created_ms: self.creation_ms(),
        };
        self.check_group(&mut group)?;
        let message = format!("created: {} {}", group.strength.as_str(), group.rule.as_str());
        self.event(EventKind::Group, format!("group {}", group.name), message);
        self.state.groups.insert(id, group);
        Ok(Outcome::Group(id))
    }

    pub(crate) fn change_group(&mut self, change: &ChangeGroup) -> Applied {
        let mut group = self.state.group(change.group)?.clone();
        group.vms.retain(|vm| !change.remove_vms.contains(vm));
        group.hosts.retain(|host| !change.remove_hosts.contains(host));
        group.vms.extend(&change.add_vms);
        group.hosts.extend(&change.add_hosts);
        self.check_group(&mut group)?;
        let message = format!("has {} now", self.describe_members(&group));
        self.event(EventKind::Group, format!("group {}", group.name), message);
        self.state.groups.insert(group.id, group);
        Ok(Outcome::Group(change.group))
    }

    /// Updates all settings of a group atomically, so that no VM is placed under a half-applied rule.
    pub(crate) fn set_group(&mut self, set: &SetGroup) -> Applied {
        let before = self.state.group(set.group)?.clone();
        let SetGroup { group: id, name, rule, strength, vms, hosts } = set;
        let mut group = Group {
            id: *id,
            name: name.clone().unwrap_or_else(|| before.name.clone()),
            rule: rule.unwrap_or(before.rule),
            strength: strength.unwrap_or(before.strength),
            vms: vms.clone().unwrap_or_else(|| before.vms.clone()),
            hosts: hosts.clone().unwrap_or_else(|| before.hosts.clone()),
            created_ms: before.created_ms,
        };
        if group.name != before.name {
            let names = self.state.groups.values().map(|group| group.name.as_str());
            check_name(ObjectKind::Group, &group.name, names)?;
        }
        let is_about_hosts = matches!(group.rule, GroupRule::OnHosts | GroupRule::NotOnHosts);
        if !is_about_hosts && hosts.is_none() {
            group.hosts.clear();
        }
        // A host affinity rule needs at least one host: restricting VMs to an empty set of hosts would keep them from
        // starting.
        if is_about_hosts && group.rule != before.rule {
            check_range(Field::GroupHosts, group.hosts.len() as u64, 1, GROUP_MEMBERS_MAX as u64)?;
        }
        self.check_group(&mut group)?;
        if group == before {
            return Ok(Outcome::Group(*id));
        }
        let old_name = if group.name == before.name {
            String::new()
        } else {
            format!("was called {} before; ", before.name)
        };
        let (strength, rule) = (group.strength.as_str(), group.rule.as_str());
        let message = format!("{old_name}now {strength} {rule}, with {}", self.describe_members(&group));
        self.event(EventKind::Group, format!("group {}", group.name), message);
        self.state.groups.insert(*id, group);
        Ok(Outcome::Group(*id))
    }

    pub(crate) fn delete_group(&mut self, id: GroupId) -> Applied {
        let name = self.state.group(id)?.name.clone();
        self.state.check_no_plan_uses(format!("group {name}"), |plan| plan.selection.groups.contains(&id))?;
        self.state.groups.remove(&id);
        self.event(EventKind::Group, format!("group {name}"), "deleted".into());
        Ok(Outcome::Group(id))
    }

    /// Deduplicates a group's members and sorts them, unless they define a start order. Checks that they exist and suit
    /// the group's rule.
    fn check_group(&self, group: &mut Group) -> Result<(), Rejection> {
        if let GroupRule::InOrder { delay_s } = group.rule {
            check_setting(Field::GroupDelay, delay_s.into(), GroupSetting::Delay.range())?;
            let mut seen = BTreeSet::new();
            group.vms.retain(|vm| seen.insert(*vm));
            self.check_one_order(group)?;
        } else {
            group.vms.sort_unstable();
            group.vms.dedup();
        }
        group.hosts.sort_unstable();
        group.hosts.dedup();
        group.vms.iter().try_for_each(|vm| self.state.vm(*vm).map(drop))?;
        group.hosts.iter().try_for_each(|host| self.check_member(*host))?;
        let hosts_max = match group.rule {
            GroupRule::Affinity
            | GroupRule::AntiAffinity
            | GroupRule::ZoneAntiAffinity
            | GroupRule::InOrder { .. } => 0,
            GroupRule::OnHosts | GroupRule::NotOnHosts => GROUP_MEMBERS_MAX as u64,
        };
        check_range(Field::GroupVms, group.vms.len() as u64, 0, GROUP_MEMBERS_MAX as u64)?;
        check_range(Field::GroupHosts, group.hosts.len() as u64, 0, hosts_max)
    }

    /// Removes a deleted VM from all groups.
    pub(crate) fn take_vm_from_groups(&mut self, vm: VmId) -> Result<(), Rejection> {
        self.change_groups(|group| group.vms.contains(&vm), |group| group.vms.retain(|member| *member != vm))
    }

    /// Removes a host that has left the pool from all groups.
    pub(crate) fn take_host_from_groups(&mut self, host: HostId) -> Result<(), Rejection> {
        let leave = |group: &mut Group| group.hosts.retain(|member| *member != host);
        self.change_groups(|group| group.hosts.contains(&host), leave)
    }

    pub(crate) fn change_groups(
        &mut self,
        concerns: impl Fn(&Group) -> bool,
        change: impl Fn(&mut Group),
    ) -> Result<(), Rejection> {
        let concerned: Vec<GroupId> =
            self.state.groups.values().filter(|group| concerns(group)).map(|group| group.id).collect();
        for id in concerned {
            change(find_mut(&mut self.state.groups, &id, ObjectKind::Group)?);
        }
        Ok(())
    }
}
