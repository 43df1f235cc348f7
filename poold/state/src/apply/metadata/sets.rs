//! The objects that named sets of `apply` files own. Several sets may own one object.

use crate::{
    apply::{Applied, Change, check_name},
    limits::{VMS_MAX, VOLUMES_MAX},
    outcome::Outcome,
    rejection::{ObjectKind, require_setting},
    state::{PoolState, SetMember},
};
use std::collections::BTreeSet;

/// Number of memberships in all sets: enough for each VM and volume to be in two.
const MEMBERS_MAX: usize = 2 * (VMS_MAX + VOLUMES_MAX);

impl PoolState {
    /// Returns the objects that a set can own, each with the word for its kind and its name.
    pub fn set_candidates(&self) -> impl Iterator<Item = (SetMember, &'static str, &String)> {
        let vms =
            self.vms.values().map(|it| (SetMember::Vm(it.backed_up_as.unwrap_or(it.id)), "vm", &it.name));
        vms.chain(
            self.listed_volumes()
                .map(|it| (SetMember::Volume(it.backed_up_as.unwrap_or(it.id)), "volume", &it.name)),
        )
        .chain(self.networks.values().map(|it| (SetMember::Network(it.id), "network", &it.name)))
        .chain(self.rule_sets.values().map(|it| (SetMember::RuleSet(it.id), "firewall", &it.name)))
        .chain(self.groups.values().map(|it| (SetMember::Group(it.id), "group", &it.name)))
        .chain(self.backup_plans.values().map(|it| (SetMember::BackupPlan(it.id), "backup plan", &it.name)))
    }
}

impl Change<'_> {
    pub(super) fn update_set(&mut self, name: &String, add: &[SetMember], remove: &[SetMember]) -> Applied {
        check_name(ObjectKind::Group, name, std::iter::empty())?;
        let existing: BTreeSet<_> = self.state.set_candidates().map(|(member, ..)| member).collect();
        let sets = &mut self.state.apply_sets;
        let mut members = sets.get(name).cloned().unwrap_or_default();
        members.extend(add);
        remove.iter().for_each(|member| _ = members.remove(member));
        sets.insert(name.clone(), members);
        sets.update(|set| !set.is_subset(&existing), |set| set.retain(|member| existing.contains(member)));
        sets.retain(|set| !set.is_empty());
        require_setting(sets.values().map(BTreeSet::len).sum::<usize>() <= MEMBERS_MAX, || {
            format!("all sets together can own at most {MEMBERS_MAX} objects")
        })?;
        Ok(Outcome::Done)
    }
}
