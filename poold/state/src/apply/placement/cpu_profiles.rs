//! CPU profiles: the CPU features that guests see, and the compatibility checks against hosts.
//!
//! A VM's profile is resolved to feature words at boot, and these stay fixed until the next boot: hosts that join and
//! settings that change later don't affect a running guest. A host that has not reported its CPU yet is assumed to be
//! compatible; the VM process refuses to run if a feature is missing.

use crate::replay::OldRule;
use crate::{
    PoolState,
    apply::{Applied, Change},
    outcome::Outcome,
    rejection::Rejection,
    spec::VmSpec,
    state::{Host, Vm},
};
use types::{ClusterId, CpuFeatures, CpuProfile, HostCpu, HostId, VmId};

impl PoolState {
    /// Returns the CPU features common to all hosts of a cluster that have reported their CPU.
    #[must_use]
    pub fn common_cpu(&self, cluster: Option<ClusterId>) -> CpuFeatures {
        let members = self.members().filter(|host| host.cluster == cluster && !host.is_witness());
        let known = members.map(|host| host.cpu.features).filter(|features| !features.is_unknown());
        known.reduce(|one, other| one.common(&other)).unwrap_or_default()
    }

    /// Returns a VM's effective CPU profile: its own, or else its cluster's.
    #[must_use]
    pub fn cpu_profile(&self, spec: &VmSpec) -> CpuProfile {
        spec.cpu_profile.unwrap_or_else(|| self.cluster_profile(spec.cluster))
    }

    /// Returns the CPU features that the guest would see if the VM booted on `host` now.
    fn cpu_at(&self, vm: &Vm, host: &Host) -> CpuFeatures {
        if host.cpu.features.is_unknown() {
            return CpuFeatures::default();
        }
        let (profile, common) = (self.cpu_profile(&vm.spec), self.common_cpu(host.cluster));
        if self.replays(OldRule::InconsistentCpus) {
            profile.resolve(&host.cpu.features, &common)
        } else {
            profile.resolve_consistent(&host.cpu.features, &common, vm.spec.cpu_level)
        }
    }

    /// Returns a rejection if `host` lacks CPU features that the VM needs to boot.
    pub(crate) fn cpu_obstacle_of_start(&self, vm: &Vm, host: &Host) -> Option<Rejection> {
        missing_guest_features(vm, &self.cpu_at(vm, host), host)
    }

    /// Returns the CPU incompatibilities that prevent a suspended VM from resuming on `host`. The checks are those of a
    /// live migration, against the CPU recorded at suspend time, because the original host may have changed its CPU or
    /// left the pool.
    pub(crate) fn cpu_obstacles_of_resume(&self, vm: &Vm, from: HostId, host: &Host) -> Vec<Rejection> {
        let then = vm.memory_to_load().map(|memory| &memory.processor).filter(|then| !then.vendor.is_empty());
        let Some(then) = then else { return missing_guest_features(vm, &vm.cpu, host).into_iter().collect() };
        let name = self.hosts.get(&from).map_or_else(|| from.to_string(), |from| from.name.clone());
        obstacles_between(vm, (&name, &then.vendor, &then.cpu), host)
    }
}

/// Returns the CPU incompatibilities that prevent live migration of a VM between two hosts.
pub(crate) fn cpu_obstacles_of_migration(vm: &Vm, from: &Host, target: &Host) -> Vec<Rejection> {
    obstacles_between(vm, (&from.name, &from.cpu_vendor, &from.cpu), target)
}

/// Returns the CPU incompatibilities that keep a guest from continuing on `target`. The tuple holds the name, CPU
/// vendor and CPU of the host on which it has run so far.
fn obstacles_between(vm: &Vm, (from, vendor, cpu): (&str, &str, &HostCpu), target: &Host) -> Vec<Rejection> {
    let (source_host, target_name) = (|| from.to_owned(), || target.name.clone());
    let mut obstacles = Vec::new();
    if vendor != target.cpu_vendor {
        obstacles.push(Rejection::CpuMismatch {
            source_host: source_host(),
            target: target_name(),
            source_cpu: vendor.to_owned(),
            target_cpu: target.cpu_vendor.clone(),
        });
    }
    obstacles.extend(missing_guest_features(vm, &vm.cpu, target));
    if !cpu.keeps_tsc_at(&target.cpu) {
        obstacles.push(Rejection::TscMismatch {
            source_host: source_host(),
            target: target_name(),
            source_khz: cpu.tsc_khz,
            target_khz: target.cpu.tsc_khz,
        });
    }
    let (source_version, target_version) = (cpu.machine_version, target.cpu.machine_version);
    if source_version != target_version && source_version != 0 && target_version != 0 {
        obstacles.push(Rejection::MachineMismatch {
            source_host: source_host(),
            target: target_name(),
            source_version,
            target_version,
        });
    }
    obstacles
}

fn missing_guest_features(vm: &Vm, shown: &CpuFeatures, host: &Host) -> Option<Rejection> {
    if host.cpu.features.is_unknown() {
        return None;
    }
    let missing = shown.missing_in(&host.cpu.features);
    (!missing.is_empty()).then(|| Rejection::CpuLacks {
        vm: vm.name.clone(),
        host: host.name.clone(),
        missing: missing.join(", "),
    })
}

impl Change<'_> {
    pub(crate) fn set_host_cpu(&mut self, id: HostId, cpu: &HostCpu) -> Applied {
        self.check_member(id)?;
        self.host_mut(id)?.cpu = *cpu;
        Ok(Outcome::Host(id))
    }

    /// Resolves and stores the CPU features of a VM that is about to boot on `host`.
    pub(crate) fn resolve_guest_cpu(&mut self, id: VmId, host: HostId) -> Result<(), Rejection> {
        let shown = self.state.cpu_at(self.state.vm(id)?, self.state.host(host)?);
        self.vm_mut(id)?.cpu = shown;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::command::{Govern, HostCommand, PoolChange, RestartCause, VmCommand};
    use crate::{Command, fixture::Pool, rejection::Rejection, state::HaPolicy};

    use types::{CpuFeatures, CpuLevel, CpuProfile, HostCpu, HostId, MachineVersion, Mitigations};

    /// Returns an x86-64-v3 CPU with the bits of `more` added to its first feature word.
    fn cpu(more: u32) -> HostCpu {
        let all = CpuFeatures::from_words(&[u32::MAX; types::cpu::CPU_WORDS], 48)
            .expect("as many words as there are");
        let mut features = CpuProfile::Level3.resolve(&all, &all).consistent();
        features.words[0] |= more;
        HostCpu { features, tsc_khz: 2_000_000, scales_tsc: false, machine_version: 4 }
    }

    const AES: u32 = 1 << 25;

    fn pool(cpus: [HostCpu; 2]) -> (Pool, Vec<HostId>) {
        with_cpus(Pool::new(2), cpus)
    }

    fn with_cpus(mut pool: Pool, cpus: [HostCpu; 2]) -> (Pool, Vec<HostId>) {
        let hosts = pool.hosts();
        for (host, cpu) in hosts.iter().zip(cpus) {
            pool.accept(Command::Host(HostCommand::SetHostCpu { host: *host, cpu }));
        }
        (pool, hosts)
    }

    fn set(profile: CpuProfile) -> Command {
        Command::Govern(Govern::SetPool(PoolChange { cpu_profile: Some(profile), ..PoolChange::default() }))
    }

    fn codes(obstacles: &[Rejection]) -> Vec<&'static str> {
        obstacles.iter().map(Rejection::reason_code).collect()
    }

    #[test]
    fn a_guest_sees_what_all_hosts_have_and_moves_everywhere() {
        let (mut pool, hosts) = pool([cpu(AES), cpu(0)]);
        let vm = pool.running_vm("web", hosts[0], HaPolicy::Restart);
        assert_eq!(pool.state.vm(vm).unwrap().cpu, cpu(0).features);
        assert!(pool.state.migration_blockers(vm, Some(hosts[1])).is_empty());
    }

    #[test]
    fn a_guest_that_sees_more_than_a_host_has_does_not_move_there() {
        let (mut pool, hosts) = pool([cpu(AES), cpu(0)]);
        pool.accept(set(CpuProfile::Host));
        let vm = pool.running_vm("web", hosts[0], HaPolicy::Restart);
        let blockers = pool.state.migration_blockers(vm, Some(hosts[1]));
        assert_eq!(codes(&blockers), ["CPU_LACKS_FEATURES"]);
        assert!(blockers[0].to_string().contains("uses: aes"), "{}", blockers[0]);
        // Changing the pool's CPU profile doesn't affect a running guest.
        pool.accept(set(CpuProfile::HostCommon));
        assert_eq!(codes(&pool.state.migration_blockers(vm, Some(hosts[1]))), ["CPU_LACKS_FEATURES"]);
    }

    #[test]
    fn a_level_that_a_host_lacks_does_not_boot_there() {
        let mut old = cpu(0);
        old.features = CpuProfile::Level2.resolve(&old.features, &old.features);
        let (mut pool, hosts) = pool([old, cpu(0)]);
        pool.accept(set(CpuProfile::Level3));
        let vm = pool.stopped_vm("web", HaPolicy::Restart);
        assert_eq!(pool.reject(Command::Vm(VmCommand::start(vm, Some(hosts[0])))), "CPU_LACKS_FEATURES");
        pool.accept(Command::Vm(VmCommand::start(vm, None)));
        assert_eq!(pool.state.vm(vm).unwrap().placement, Some(hosts[1]));
    }

    const ERMS: u32 = 1 << 9;
    const FSRM: u32 = 1 << 4;

    #[test]
    fn a_guest_keeps_its_processor_when_the_level_rises_and_gets_a_consistent_one_at_its_next_boot() {
        let mut host = cpu(0);
        host.features.words[3] |= ERMS;
        host.features.words[5] |= FSRM;
        let (mut pool, hosts) = with_cpus(Pool::at_level(2, 5), [host, host]);
        pool.accept(set(CpuProfile::Level3));
        let vm = pool.running_vm("web", hosts[0], HaPolicy::Restart);
        let booted = pool.vm(vm).cpu;
        assert_eq!((booted.words[3] & ERMS, booted.words[5] & FSRM), (0, FSRM), "as version 0.2 decides");

        host.features.mitigations = Mitigations { words: [0, 1 << 5, 6] };
        let report = |id| Command::Host(HostCommand::SetHostCpu { host: id, cpu: host });
        pool.state.settings.feature_level = 7;
        for id in &hosts {
            pool.accept(report(*id));
        }
        let (migration, _) = pool.start_migration(vm, Some(hosts[1]));
        pool.finish(migration);
        pool.runs(vm);
        assert_eq!((pool.vm(vm).cpu, pool.vm(vm).machine_version), (booted, MachineVersion::AGENT));

        let (expect_epoch, cause) = (pool.epoch(vm), RestartCause::GuestReboot);
        pool.accept(Command::Vm(VmCommand::RestartVm { vm, expect_epoch, cause }));
        let rebooted = pool.vm(vm);
        assert_eq!((rebooted.cpu.words[5] & FSRM, rebooted.cpu.mitigations), (0, host.features.mitigations));
        assert_eq!(rebooted.machine_version, MachineVersion::CONSISTENT_CPU);
    }

    #[test]
    fn a_guest_that_needs_a_level_gets_it_and_boots_only_on_hosts_that_have_it() {
        let mut old = cpu(0);
        old.features = CpuProfile::Level2.resolve(&old.features, &old.features);
        for profile in [CpuProfile::HostCommon, CpuProfile::Level2] {
            let (mut pool, hosts) = pool([old, cpu(0)]);
            pool.accept(set(profile));
            let vm = pool.stopped_vm("alma", HaPolicy::Restart);
            let change = pool.set_vm(vm, |spec| spec.cpu_level = Some(CpuLevel::V3));
            pool.accept(change);
            let start = |host| Command::Vm(VmCommand::start(vm, host));
            assert_eq!(pool.reject(start(Some(hosts[0]))), "CPU_LACKS_FEATURES");
            pool.accept(start(None));
            assert_eq!(pool.vm(vm).placement, Some(hosts[1]));
            assert!(pool.vm(vm).cpu.missing_in(&old.features).contains(&"avx2".to_owned()), "{profile}");
        }
    }

    #[test]
    fn another_rate_or_other_devices_forbid_a_move() {
        let other = HostCpu { tsc_khz: 3_000_000, machine_version: 5, ..cpu(0) };
        let (mut pool, hosts) = pool([cpu(0), other]);
        let vm = pool.running_vm("web", hosts[0], HaPolicy::Restart);
        let blockers = pool.state.migration_blockers(vm, Some(hosts[1]));
        assert_eq!(codes(&blockers), ["TSC_MISMATCH", "MACHINE_MISMATCH"]);
    }
}
