//! An operator who repairs nothing unasked, and does what the pool's texts say.
//!
//! Checked: each lasting problem names a remedy, the pool accepts it once its precondition holds, and following such remedies
//! ends all waits (I11). The other checks go on meanwhile, so no remedy runs a guest twice.

use super::waits::{Object, SILENCE_MS_MAX};
use super::world::World;
use pool_state::{
    Command,
    command::{HostCommand, PoolCommand, VmCommand},
    explain,
    state::StopMode,
};

/// Time for all waits to end. One object may need several remedies in turn.
const REMEDIES_MS: u64 = 15 * SILENCE_MS_MAX;

#[derive(Debug, Clone)]
enum Remedy {
    BringBack(usize),
    /// Makes sure that the host is off, and confirms that.
    ConfirmDead(usize),
    Run(Command),
}

impl World {
    /// Leaves all faults as they are, except that the hosts get a quorum, and follows remedies until nothing waits.
    pub fn follow_remedies(&mut self) {
        let end_ms = self.now_ms + REMEDIES_MS;
        while self.broken().is_none() {
            while self.connected() * 2 <= self.size.hosts {
                let host = self.rng.below(self.size.hosts as u64) as usize;
                self.bring_back(host);
            }
            self.run_until(self.now_ms + 1_000, |_| {});
            if self.has_quorum() && self.waits.steps.is_empty() {
                return;
            }
            if let Some((object, (step, _))) =
                self.waits.steps.first_key_value().filter(|_| self.now_ms > end_ms)
            {
                self.violate(format!(
                    "I11: no remedy helps {object:?}, which is {step}: {}",
                    self.advice(*object)
                ));
            }
            self.follow_remedy();
        }
    }

    /// Follows a remedy for the object that has waited longest, if that is long enough for it to have one.
    pub fn follow_remedy(&mut self) {
        let longest = self.waits.steps.iter_mut().min_by_key(|(_, (_, since_ms))| *since_ms);
        let Some((&object, (_, since_ms))) =
            longest.filter(|(_, (_, since_ms))| self.now_ms - *since_ms > SILENCE_MS_MAX)
        else {
            return;
        };
        // The remedy gets time to work.
        *since_ms = self.now_ms;
        let advice = self.advice(object);
        let remedies = self.remedies(object, &advice);
        if remedies.is_empty() {
            return self.violate(format!("I11: {object:?} has no remedy: {advice}"));
        }
        let remedy = remedies[self.rng.below(remedies.len() as u64) as usize].clone();
        self.note(|| format!("{object:?}: {advice}: {remedy:?}"));
        self.remedies_followed += 1;
        let command = match remedy {
            Remedy::BringBack(host) => return self.bring_back(host),
            Remedy::ConfirmDead(host) => {
                self.retire_former_machines(host);
                if !self.hosts[host].awaits_former_machine {
                    self.cut_power(host);
                }
                HostCommand::ConfirmDead { host: self.hosts[host].id }.into()
            }
            Remedy::Run(command) => command,
        };
        if self.has_quorum()
            && let Err(rejection) = self.try_commit(command.clone())
            && !self.names_broken_host(&format!("{rejection} {}", rejection.remedy()))
        {
            self.violate(format!(
                "I11: the remedy {command:?} for {object:?} is refused: {rejection}; {advice}"
            ));
        }
    }

    /// Brings back a host that a text blames, and returns whether there is one.
    fn names_broken_host(&mut self, text: &str) -> bool {
        let named = self.broken_hosts().into_iter().find(|host| text.contains(&format!("h{}", host + 1)));
        named.inspect(|host| self.bring_back(*host)).is_some()
    }

    fn broken_hosts(&self) -> Vec<usize> {
        let is_broken = |at: &usize| {
            let host = &self.hosts[*at];
            !host.is_connected(self.now_ms) || host.is_storage_cut || host.awaits_former_machine
        };
        (0..self.size.hosts).filter(is_broken).collect()
    }

    fn bring_back(&mut self, host: usize) {
        self.retire_former_machines(host);
        self.repair_host(host);
        self.hosts[host].stalled_until_ms = 0;
    }

    /// Returns what `poolctl` shows about an object, with the problems of the VMs that may keep a host unfenced.
    fn advice(&self, object: Object) -> String {
        let state = &self.committed;
        let more = match object {
            Object::Vm(id) => {
                state.vms.get(&id).map(|vm| explain::explain(state, vm).reasons).unwrap_or_default()
            }
            Object::Router(_) => Vec::new(),
            Object::Fencing(id) => {
                let problems = state.vms.keys().filter_map(|vm| self.problem(Object::Vm(*vm)));
                problems.filter(|problem| problem.contains(&state.host_name(id))).collect()
            }
        };
        // The reasons why a VM is on its host are no advice.
        let more = more.into_iter().filter(|reason| reason.contains('`'));
        Vec::from_iter(self.problem(object).into_iter().chain(more)).join("; ")
    }

    /// Reads the remedies in a text. This is the one place that depends on the wording, as an operator does.
    fn remedies(&mut self, object: Object, advice: &str) -> Vec<Remedy> {
        let state = self.committed.clone();
        let vm = |name: &str| state.vms_named(name).next().expect("the advice names a VM").id;
        let host = |name: &str| self.index_of(state.members().find(|it| it.name == name).expect("a host").id);
        let commands = advice.split('`').skip(1).step_by(2).filter_map(|command| {
            Some(match Vec::from_iter(command.split(' '))[..] {
                ["poolctl", "host", "confirm-dead", name] => Remedy::ConfirmDead(host(name)),
                ["poolctl", "ha", "resume"] => Remedy::Run(PoolCommand::HaResume.into()),
                ["poolctl", "ha", "arm"] => Remedy::Run(PoolCommand::HaArm.into()),
                ["poolctl", "vm", "start", name] => Remedy::Run(VmCommand::start(vm(name), None).into()),
                ["poolctl", "vm", "stop", name, "--force"] => {
                    Remedy::Run(VmCommand::stop(vm(name), StopMode::Force).into())
                }
                ["poolctl", "vm", "reboot", name, "--force"] => {
                    Remedy::Run(VmCommand::RebootVm { vm: vm(name), mode: StopMode::Force }.into())
                }
                _ => return None,
            })
        });
        let blamed =
            self.broken_hosts().into_iter().filter(|host| advice.contains(&format!("h{}", host + 1)));
        let mut remedies: Vec<Remedy> = commands.chain(blamed.map(Remedy::BringBack)).collect();
        if let (Object::Router(id), true) = (object, advice.contains("there is no bridge"))
            && let Some(at) =
                state.private_networks.get(&id).and_then(|it| it.router.host).map(|id| self.index_of(id))
        {
            self.hosts[at].lacks_bridge = false;
            remedies.push(Remedy::BringBack(at));
        }
        remedies
    }
}
