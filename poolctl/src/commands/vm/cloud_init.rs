//! Options that change an existing VM's cloud-init settings, and warnings for cases that the pool can't handle
//! automatically.

use super::from::{all_ssh_keys, network_config};
use crate::{failure::Failure, reference};
use clap::{Args, ValueHint};
use proto::v1;
use std::path::{Path, PathBuf};

/// The value of `--network-config` that selects the default.
const DHCP: &str = "dhcp";

/// cloud-init options of `vm set` and `vm clone`.
#[derive(Debug, Args)]
pub struct SeedArguments {
    /// Replace all SSH keys of the user at the next boot, with a key given as a file or as text; may be repeated
    #[arg(long = "ssh-key", value_name = "FILE|KEY", value_hint = ValueHint::FilePath)]
    ssh_keys: Vec<String>,
    /// User whose SSH keys are replaced [default: the one that the VM was created with]
    #[arg(long, value_name = "NAME", requires = "ssh_keys", value_parser = reference::new_guest_user)]
    user: Option<String>,
    /// Network configuration for cloud-init from the next boot on: a file, or `dhcp` for DHCP on all NICs
    #[arg(long, value_name = "FILE|dhcp", value_hint = ValueHint::FilePath)]
    network_config: Option<PathBuf>,
}

impl SeedArguments {
    /// Reads the files that the options name, and returns the change to the VM's cloud-init settings, or `None` if no
    /// option was given.
    ///
    /// # Errors
    /// Fails if a file can't be read or has content that the guest would ignore.
    pub fn read(self) -> Result<Option<v1::VmSeedChange>, Failure> {
        let read = |path: &Path| if path == Path::new(DHCP) { Ok(Vec::new()) } else { network_config(path) };
        let change = v1::VmSeedChange {
            ssh_keys: all_ssh_keys(&self.ssh_keys)?,
            user: self.user.unwrap_or_default(),
            network_config: self.network_config.as_deref().map(read).transpose()?,
        };
        Ok((change != v1::VmSeedChange::default()).then_some(change))
    }
}

/// Returns a VM's cloud-init seed, if it has one.
pub fn seed_of(vm: &v1::Vm) -> Option<&v1::VmSeed> {
    vm.spec.as_ref()?.seed.as_ref()
}

/// Returns warnings about settings that a clone inherits from its origin but probably should not.
pub fn clone_warnings(origin: &v1::Vm, clone: &str, change: &v1::VmSeedChange) -> Vec<String> {
    if origin.container.is_some() {
        return Vec::new();
    }
    let name = &origin.name;
    let what = "the host name, users and SSH host keys";
    let Some(seed) = seed_of(origin) else {
        return vec![format!(
            "warning: {clone} keeps {what} of {name}, since it has no seed disk; change them in {clone} before you rely on them"
        )];
    };
    let mut warnings = Vec::new();
    if origin.seed == "unread" {
        warnings.push(format!(
            "warning: the guest of {name} has not read its seed disk; if it has no cloud-init, {clone} keeps {what} of {name}"
        ));
    }
    if seed.network_config_bytes > 0 && change.network_config.is_none() {
        warnings.push(format!(
            "warning: {clone} has the network configuration of {name}, including any fixed IP and MAC addresses; to replace it, run \
             `poolctl vm set {clone} --network-config FILE|dhcp` before you start it"
        ));
    }
    warnings
}

/// Returns a warning about the effect of a NIC change on the guest's network configuration. `vm` is the VM after the
/// change.
pub fn nic_warning(request: &v1::SetVmRequest, vm: &v1::Vm) -> Option<String> {
    let name = &vm.name;
    let adds = request.spec.as_ref().is_some_and(|spec| !spec.nics.is_empty());
    let removes = !request.remove_nics.is_empty();
    let changes_mac = request.change_nics.iter().any(|change| !change.mac.is_empty());
    let is_given = request.seed.as_ref().is_some_and(|seed| seed.network_config.is_some());
    match seed_of(vm).filter(|_| vm.seed != "unread") {
        // A container's agent configures its NICs.
        _ if vm.container.is_some() => None,
        Some(seed) if seed.network_config_bytes > 0 && !is_given => (adds || removes || request.change_nics.iter().any(|it| [&it.network, &it.mac, &it.ip] != [""; 3]))
            .then(|| {
                format!(
                    "warning: the guest of {name} has a custom network configuration, which may not fit its NICs now; to replace it, \
                     run `poolctl vm set {name} --network-config FILE|dhcp`"
                )
            }),
        Some(seed) if seed.network_changed => (adds || removes || changes_mac || is_given).then(|| {
            format!("note: from the next boot, cloud-init rewrites the network configuration in {name} at every boot")
        }),
        // A VM that has never booted needs no warning: its first boot configures all NICs.
        _ if vm.epoch == 0 => None,
        _ => ((adds && removes) || changes_mac).then(|| {
            format!(
                "warning: the guest of {name} may still configure its network by the old MAC address; update it in the guest, or \
                 restore the address with `poolctl vm set {name} --nic NETWORK,mac=MAC`"
            )
        }),
    }
}

/// Returns whether a VM's SSH keys were ever replaced.
pub fn has_removed_keys(vm: &v1::Vm) -> bool {
    seed_of(vm).is_some_and(|seed| seed.keys_replaced_revision > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vm(seed: Option<v1::VmSeed>, read: &str) -> v1::Vm {
        let spec = v1::VmSpec { seed, ..v1::VmSpec::default() };
        v1::Vm { name: "web".into(), spec: Some(spec), seed: read.into(), epoch: 1, ..v1::Vm::default() }
    }

    #[test]
    fn a_clone_warns_of_each_inherited_setting_that_no_option_replaces() {
        let warn = |vm: &v1::Vm| clone_warnings(vm, "twin", &v1::VmSeedChange::default()).concat();
        let plain = || Some(v1::VmSeed::default());
        assert!(warn(&vm(None, "")).contains("no seed disk"));
        assert!(warn(&vm(plain(), "unread")).contains("twin keeps"));
        assert_eq!([warn(&vm(plain(), "read")), warn(&vm(plain(), ""))], ["", ""]);
        let seed =
            v1::VmSeed { ssh_keys: vec!["k".into()], network_config_bytes: 9, ..v1::VmSeed::default() };
        let origin = vm(Some(seed), "read");
        assert!(warn(&origin).contains("twin --network-config") && !warn(&origin).contains("--ssh-key"));
        let change = v1::VmSeedChange {
            ssh_keys: vec!["l".into()],
            network_config: Some(Vec::new()),
            user: String::new(),
        };
        assert!(clone_warnings(&origin, "twin", &change).is_empty());
    }

    #[test]
    fn a_replaced_nic_is_never_silent_and_a_moved_one_only_with_dhcp() {
        let spec = v1::VmSpec { nics: vec![v1::Nic::default()], ..v1::VmSpec::default() };
        let replace =
            v1::SetVmRequest { spec: Some(spec), remove_nics: vec!["lan".into()], ..Default::default() };
        let change = v1::NicChange { network: "dmz".into(), ..v1::NicChange::default() };
        let moved = v1::SetVmRequest { change_nics: vec![change], ..Default::default() };
        let custom = v1::VmSeed { network_config_bytes: 9, ..v1::VmSeed::default() };
        let rewritten = v1::VmSeed { network_changed: true, ..v1::VmSeed::default() };
        let cases = [
            (None, "--nic NETWORK,mac=MAC", false),
            (Some(v1::VmSeed::default()), "old MAC address", false),
            (Some(rewritten), "cloud-init rewrites", false),
            (Some(custom), "--network-config", true),
        ];
        for (seed, wanted, warns_of_move) in cases {
            let vm = vm(seed, "read");
            assert!(nic_warning(&replace, &vm).unwrap().contains(wanted), "{wanted}");
            assert_eq!(nic_warning(&moved, &vm).is_some(), warns_of_move, "{wanted}");
            assert_eq!(nic_warning(&v1::SetVmRequest::default(), &vm), None);
        }
        assert_eq!(nic_warning(&replace, &v1::Vm { epoch: 0, ..vm(None, "") }), None);
    }
}
