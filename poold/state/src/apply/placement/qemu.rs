//! Determines which hosts have the QEMU and swtpm that a q35 VM needs.

use crate::{
    apply::{Applied, Change, truncate_text},
    outcome::Outcome,
    rejection::{PcRejection, Rejection},
    spec::VmSpec,
    state::{Host, PoolState, QemuSupport, Vm},
};
use std::collections::BTreeSet;
use types::{
    HostId, VmId,
    pc::{DisplayProtocol, is_machine_type},
};

/// Returns the reasons why a host's QEMU and swtpm can't run a VM with the settings `spec`.
pub(crate) fn qemu_obstacles(vm: &Vm, spec: &VmSpec, host: &Host) -> Vec<Rejection> {
    let Some(pc) = &spec.pc else { return Vec::new() };
    let (qemu, name) = (&host.qemu, || host.name.clone());
    if let Some(problem) = qemu.why_unusable() {
        return vec![PcRejection::NoQemu { host: name(), problem: problem.to_owned() }.into()];
    }
    let mut obstacles = Vec::new();
    if !qemu.machine_types.contains(&pc.machine_type) {
        let (version, machine_type) = (qemu.version.clone(), pc.machine_type.clone());
        obstacles.push(PcRejection::NoMachineType { host: name(), version, machine_type });
    }
    if pc.display == DisplayProtocol::Spice && !qemu.spice {
        obstacles.push(PcRejection::NoSpice { host: name() });
    }
    if pc.tpm && qemu.libtpms.is_none() {
        obstacles.push(PcRejection::NoSwtpm { host: name() });
    }
    if pc.tpm
        && let Some((present, needed)) = qemu.libtpms_release().zip(vm.libtpms)
        && present < needed
    {
        let (present, needed) = (present.to_string(), needed.to_string());
        obstacles.push(PcRejection::OldLibtpms { host: name(), vm: vm.name.clone(), present, needed });
    }
    obstacles.into_iter().map(Rejection::from).collect()
}

impl PoolState {
    /// Returns the newest machine type that all hosts with QEMU have.
    #[must_use]
    pub fn newest_machine_type(&self) -> Option<&String> {
        let hosts = || {
            self.members()
                .filter(|host| !host.is_witness())
                .map(|host| &host.qemu)
                .filter(|it| it.why_unusable().is_none())
        };
        let common = hosts()
            .next()?
            .machine_types
            .iter()
            .filter(|name| hosts().all(|it| it.machine_types.contains(*name)));
        common.max_by_key(|name| {
            Vec::from_iter(
                name.split(|it: char| !it.is_ascii_digit()).filter_map(|it| it.parse::<u32>().ok()),
            )
        })
    }
}

impl Change<'_> {
    pub(crate) fn set_host_qemu(&mut self, id: HostId, qemu: &QemuSupport) -> Applied {
        self.check_member(id)?;
        self.host_mut(id)?.qemu = qemu.bounded();
        Ok(Outcome::Host(id))
    }

    /// Records the libtpms of a VM's new host, which may rewrite the TPM's state before the VM is reported running.
    pub(crate) fn record_libtpms(&mut self, id: VmId, host: HostId) -> Result<(), Rejection> {
        let release = self.state.host(host)?.qemu.libtpms_release();
        let vm = self.vm_mut(id)?;
        if vm.running_spec().pc.as_ref().is_some_and(|pc| pc.tpm) {
            vm.libtpms = vm.libtpms.max(release);
        }
        Ok(())
    }
}

impl QemuSupport {
    /// Returns the report as the pool stores it, with texts and lists of limited length.
    #[must_use]
    pub fn bounded(&self) -> Self {
        let types = self.machine_types.iter().filter(|name| is_machine_type(name));
        let machine_types: BTreeSet<_> = types.take(Self::MACHINE_TYPES_MAX).cloned().collect();
        Self {
            version: truncate_text(&self.version),
            deprecated_types: &self.deprecated_types & &machine_types,
            machine_types,
            spice: self.spice,
            libtpms: self.libtpms.as_deref().map(truncate_text),
            problem: truncate_text(&self.problem),
        }
    }
}
