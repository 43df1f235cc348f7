//! Gives a restored VM the firewall that its original had.
//!
//! Rule sets are created without their selectors and attached by name, so that they reach no other VM.

use crate::{
    apply::Change,
    command::RestoredVm,
    rejection::Rejection,
    state::{PoolState, RuleSet},
};
use std::collections::{BTreeMap, BTreeSet};
use types::{
    VmId,
    firewall::{FirewallRule, Peer},
    labels::Labels,
    traffic::Direction,
};

/// For each rule set of a backup, the number of names that it had to pass over in this pool.
#[derive(Default)]
pub(crate) struct LocalNames(BTreeMap<String, u32>);

impl LocalNames {
    fn skipped(&self, saved: &str) -> u32 {
        self.0.get(saved).copied().unwrap_or(0)
    }

    pub(crate) fn of(&self, saved: &str) -> String {
        match self.skipped(saved) {
            0 => saved.to_owned(),
            1 => format!("{saved:.40}-restored"),
            number => format!("{saved:.40}-restored-{number}"),
        }
    }

    fn rules(&self, saved: &RuleSet) -> Vec<FirewallRule> {
        let rename = |mut rule: FirewallRule| {
            if let Peer::RuleSet(name) = &mut rule.peer {
                *name = self.of(name);
            }
            rule
        };
        saved.rules.iter().cloned().map(rename).collect()
    }
}

impl PoolState {
    /// Chooses names for another pool's rule sets: a set of this pool stands for one only if it has the same rules.
    fn names_for_foreign(&self, sets: &[&RuleSet], scope: &Labels) -> LocalNames {
        let clashes = |names: &LocalNames, saved: &RuleSet| {
            let owner = if scope.is_empty() { &saved.owner } else { scope };
            let rules = names.rules(saved);
            let has_all = |these: &[FirewallRule], those: &[FirewallRule]| {
                those.iter().all(|rule| these.contains(rule))
            };
            let present = self.rule_sets.get(&names.of(&saved.name));
            present.is_some_and(|set| {
                set.owner != *owner || !has_all(&set.rules, &rules) || !has_all(&rules, &set.rules)
            })
        };
        let lags = |names: &LocalNames, saved: &RuleSet| {
            let is_ahead = |peer: &str| names.skipped(peer) > names.skipped(&saved.name);
            saved.rules.iter().any(|rule| matches!(&rule.peer, Peer::RuleSet(peer) if is_ahead(peer)))
        };
        // VMs that are restored one by one must arrive at the same names, or they are no longer each other's peers. So a
        // set follows its peers to a later name, and the set that is furthest behind moves first: none then passes over
        // its own earlier copy only because a peer has yet to move. Each clash uses up a name that the pool has, which
        // bounds the loop.
        let mut names = LocalNames::default();
        while let Some(saved) = sets
            .iter()
            .filter(|saved| lags(&names, saved) || clashes(&names, saved))
            .min_by_key(|saved| names.skipped(&saved.name))
        {
            *names.0.entry(saved.name.clone()).or_default() += 1;
        }
        names
    }

    /// Returns the names of the rule sets that apply to a VM.
    pub(crate) fn rule_set_names(&self, vm: VmId) -> BTreeSet<String> {
        self.vms
            .get(&vm)
            .into_iter()
            .flat_map(|vm| self.rule_sets_of(vm))
            .map(|set| set.name.clone())
            .collect()
    }
}

impl Change<'_> {
    /// Creates the rule sets of a backup that the pool lacks. In the original's pool, a name means today's rules.
    pub(crate) fn restore_rule_sets(&mut self, vm: &RestoredVm) -> Result<LocalNames, Rejection> {
        let (sets, scope) =
            (Vec::from_iter(vm.rule_sets.iter().chain(&vm.peer_sets)), self.state.scope_of(self.principal));
        let names = match vm.is_foreign {
            true => self.state.names_for_foreign(&sets, &scope),
            false => LocalNames::default(),
        };
        for saved in sets {
            let name = names.of(&saved.name);
            if !self.state.rule_sets.contains(&name) {
                let new = self.new_rule_set(&name)?;
                let owner = if scope.is_empty() { &saved.owner } else { &scope }.clone();
                self.store_rule_set(
                    RuleSet { rules: names.rules(saved), owner, ..new },
                    &Default::default(),
                )?;
            }
        }
        Ok(names)
    }

    /// Attaches by name those of the rule sets whose selectors don't reach a VM that has these labels.
    pub(crate) fn attach_unselected(
        &mut self,
        id: VmId,
        labels: &Labels,
        names: impl IntoIterator<Item = String>,
    ) -> Result<(), Rejection> {
        for name in names {
            if !self.state.rule_set(&name)?.selects(labels) {
                self.vm_mut(id)?.spec.firewall.insert(name);
            }
        }
        Ok(())
    }

    /// Gives a VM back the rule sets that it had before a change of its labels, if it would otherwise have no firewall.
    pub(crate) fn keep_filtered(&mut self, id: VmId, former: BTreeSet<String>) -> Result<(), Rejection> {
        if !self.state.is_filtered(self.state.vm(id)?, Direction::In) {
            self.vm_mut(id)?.spec.firewall = former;
        }
        Ok(())
    }
}
