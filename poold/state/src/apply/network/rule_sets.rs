//! Creates, changes, attaches and restores firewall rule sets.

use crate::{
    apply::{
        Applied, Change, audit::Action, check_name, check_object_limit, metadata::outside, truncate_text,
    },
    command::{FirewallCommand, RestoredVm, RuleSetChange},
    limits::{FIREWALL_RULES_MAX, RULE_SETS_MAX, VM_RULE_SETS_MAX},
    outcome::Outcome,
    rejection::{NetworkRejection, ObjectKind, Rejection},
    scope::covers,
    state::{EventKind, PoolState, RuleSet, VmSpec},
};
use std::collections::BTreeSet;
use types::{VmId, firewall::Peer, labels::Selector, traffic::Direction};

pub(super) fn describe(command: &FirewallCommand) -> Option<Action> {
    let (action, name) = match command {
        FirewallCommand::CreateRuleSet(change) => ("firewall.create", &change.name),
        FirewallCommand::SetRuleSet(change) => ("firewall.set", &change.name),
        FirewallCommand::DeleteRuleSet { name } => ("firewall.delete", name),
        FirewallCommand::ProcessUnfiltered { .. } | FirewallCommand::PolicyProblem { .. } => return None,
    };
    Some((action, format!("firewall {name}")))
}

fn invalid(name: &str, problem: String) -> Rejection {
    NetworkRejection::BadRuleSet { firewall: truncate_text(name), problem }.into()
}

impl PoolState {
    /// Returns the rule set with this name.
    ///
    /// # Errors
    /// There is none.
    pub fn rule_set(&self, name: &str) -> Result<&RuleSet, Rejection> {
        self.rule_sets
            .get(&name.to_owned())
            .ok_or_else(|| Rejection::NotFound { kind: ObjectKind::Firewall, text: truncate_text(name) })
    }
}

impl Change<'_> {
    pub(super) fn dispatch_firewall(&mut self, command: &FirewallCommand) -> Applied {
        match command {
            FirewallCommand::CreateRuleSet(change) => {
                self.store_rule_set(self.new_rule_set(&change.name)?, change)?
            }
            FirewallCommand::SetRuleSet(change) => {
                self.store_rule_set(self.own_rule_set(&change.name)?.clone(), change)?
            }
            FirewallCommand::DeleteRuleSet { name } => {
                let set = self.own_rule_set(name)?;
                if let Some(vm) = self.state.vms.values().find(|vm| set.applies_to(vm)) {
                    return Err(NetworkRejection::RuleSetInUse {
                        firewall: name.clone(),
                        vm: vm.name.clone(),
                    }
                    .into());
                }
                self.state.rule_sets.remove(name);
            }
            FirewallCommand::ProcessUnfiltered { vm, epoch } => {
                self.state.unfiltered_processes.insert(*vm, *epoch)
            }
            FirewallCommand::PolicyProblem { vm, epoch, problem } => {
                let vm = self.vm_mut(*vm)?;
                if vm.process_epoch() == *epoch {
                    vm.policy_problem = problem.as_deref().map(|problem| (*epoch, truncate_text(problem)));
                }
            }
        }
        Ok(Outcome::Done)
    }

    fn own_rule_set(&self, name: &str) -> Result<&RuleSet, Rejection> {
        let (set, scope) = (self.state.rule_set(name)?, self.state.scope_of(self.principal));
        if covers(&scope, &set.owner) { Ok(set) } else { Err(outside(&scope, format!("firewall {name}"))) }
    }

    /// Refuses a name to a limited role if an unlimited rule set admits the VMs that have it.
    fn check_grants_no_access(&self, name: &str) -> Result<(), Rejection> {
        let (scope, peer) = (self.state.scope_of(self.principal), Peer::RuleSet(name.to_owned()));
        let mut rules =
            self.state.rule_sets.values().filter(|it| it.owner.is_empty()).flat_map(|it| &it.rules);
        if scope.is_empty() || rules.all(|rule| rule.peer != peer) {
            Ok(())
        } else {
            Err(outside(&scope, format!("firewall {name}")))
        }
    }

    pub(super) fn new_rule_set(&self, name: &str) -> Result<RuleSet, Rejection> {
        check_name(ObjectKind::Firewall, name, self.state.rule_sets.keys().map(String::as_str))?;
        check_object_limit(ObjectKind::Firewall, self.state.rule_sets.len(), RULE_SETS_MAX)?;
        if ["any", "none"].contains(&name) {
            return Err(invalid(name, "this name is a keyword".into()));
        }
        self.check_grants_no_access(name)?;
        // A restore may create several rule sets in one entry.
        let id = self.index.wrapping_mul(RULE_SETS_MAX as u64) + self.state.rule_sets.len() as u64;
        Ok(RuleSet {
            id,
            name: name.to_owned(),
            rules: Vec::new(),
            selector: Selector::default(),
            owner: self.state.scope_of(self.principal),
        })
    }

    pub(super) fn store_rule_set(
        &mut self,
        mut set: RuleSet,
        change: &RuleSetChange,
    ) -> Result<(), Rejection> {
        for (direction, rules) in [(Direction::In, &change.inbound), (Direction::Out, &change.outbound)] {
            if let Some(rules) = rules {
                set.rules.retain(|rule| rule.direction != direction);
                set.rules.extend_from_slice(rules);
            }
        }
        if set.rules.len() > FIREWALL_RULES_MAX {
            return Err(invalid(&set.name, format!("it can have at most {FIREWALL_RULES_MAX} rules")));
        }
        set.selector = change.selector.clone().unwrap_or(set.selector);
        self.state.rule_sets.insert(set.name.clone(), set);
        Ok(())
    }

    pub(crate) fn check_attached_rule_sets(
        &self,
        vm: VmId,
        names: &BTreeSet<String>,
    ) -> Result<(), Rejection> {
        // A restore may have attached more, in place of selectors.
        let is_known = self.state.vms.get(&vm).is_some_and(|vm| names.is_subset(&vm.spec.firewall));
        if let Some(name) = names.iter().nth(VM_RULE_SETS_MAX).filter(|_| !is_known) {
            return Err(invalid(name, format!("a VM can name at most {VM_RULE_SETS_MAX} rule sets")));
        }
        let scope = self.state.scope_of(self.principal);
        for name in names {
            let mut own =
                self.state.vms.values().filter(|it| it.id == vm || covers(&scope, &it.metadata.labels));
            if own.any(|vm| vm.spec.firewall.contains(name)) {
                continue;
            }
            match self.state.rule_set(name)?.owner.is_empty() {
                true => self.check_grants_no_access(name)?,
                false => self.own_rule_set(name).map(drop)?,
            }
        }
        Ok(())
    }

    /// Rejects an entry that gives a policy to a process that would ignore it, by a setting, a label or a selector.
    pub(crate) fn check_enforceable(&mut self, before: &PoolState) -> Result<(), Rejection> {
        for (id, epoch) in before.unfiltered_processes.iter() {
            match self.state.vms.get(id).filter(|vm| vm.placement.is_some() && vm.process_epoch() == *epoch) {
                None => drop(self.state.unfiltered_processes.remove(id)),
                Some(vm) if self.state.has_policy(vm) && !before.has_policy(before.vm(*id)?) => {
                    return Err(NetworkRejection::UnfilteredProcess { vm: vm.name.clone() }.into());
                }
                Some(_) => {}
            }
        }
        Ok(())
    }

    /// Recreates the rule sets of a restored VM that the pool lacks, and drops the NIC options that it can't have. Returns
    /// the sets that reached the original by their selectors.
    pub(crate) fn restore_network_settings(
        &mut self,
        name: &str,
        spec: &mut VmSpec,
        vm: &RestoredVm,
    ) -> Result<Vec<String>, Rejection> {
        let names = self.restore_rule_sets(vm)?;
        let selected = vm.rule_sets.iter().filter(|set| !spec.firewall.contains(&set.name));
        let selected = selected.map(|set| names.of(&set.name)).collect();
        spec.firewall = spec.firewall.iter().map(|name| names.of(name)).collect();
        for nic in &mut spec.nics {
            for reason in self.state.drop_unusable_options(self.principal, VmId(self.index), nic) {
                let message = format!(
                    "is restored without some options of its NIC on {}: {reason}",
                    self.state.network_name(nic.network)
                );
                self.event(EventKind::VmChanged, format!("vm {name}"), message);
            }
        }
        Ok(selected)
    }
}
