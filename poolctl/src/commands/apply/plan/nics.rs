//! Completes a file's NICs with the addresses and options of the present ones.

use crate::commands::apply::{
    current::Current,
    manifest::Manifest,
    schema::Kind,
    settings::{Nic, NicSettings, Settings},
};

pub fn complete(manifest: &mut Manifest, before: &Settings, current: &Current) {
    if !manifest.settings.has("nics") {
        return;
    }
    let (present, mut completed) = (before.nic_settings(), Vec::new());
    let identities = with_present_macs(manifest.settings.nics(), before.nics());
    for (nic, mut wanted) in identities.into_iter().zip(manifest.settings.nic_settings()) {
        if let Some(network) =
            current.settings(Kind::Network, &nic.network).filter(|_| manifest.service.is_some())
        {
            fit_to_lan(manifest, &mut wanted, network);
        }
        let kept = present.iter().find(|it| it.nic == nic).cloned().unwrap_or_default();
        let mut after = NicSettings { nic, ..kept };
        after.options.extend(wanted.options);
        if !wanted.ip.is_empty() {
            after.ip = wanted.ip;
            after.options.insert("fixed_ip".to_owned(), true.into());
        }
        completed.push(after.canonical());
    }
    manifest.settings.set("nics", completed);
}

/// Drops the options of a Compose service that an external bridge or VLAN network can't have.
fn fit_to_lan(manifest: &Manifest, wanted: &mut NicSettings, network: &Settings) {
    let name = &wanted.nic.network;
    if (network.has("bridge") || network.has("vlan")) && !wanted.options().forwards.is_empty() {
        manifest
            .warn("nics", format!("`ports` has no effect, since it has its own address on network {name}"));
        wanted.options.remove("forwards");
    }
    if !network.has("subnet") && wanted.options.remove("aliases").is_some() {
        manifest.warn("nics", format!("its name does not resolve on network {name}, which has no subnet"));
    }
}

/// Gives NICs without an address that of a present NIC: one on the same network, or else one that would be removed.
fn with_present_macs(mut wanted: Vec<Nic>, mut present: Vec<Nic>) -> Vec<Nic> {
    present.retain(|nic| wanted.iter().all(|other| other.mac != nic.mac));
    for on_any_network in [false, true] {
        for nic in wanted.iter_mut().filter(|nic| nic.mac.is_empty()) {
            if let Some(found) =
                present.iter().position(|other| on_any_network || other.network == nic.network)
            {
                nic.mac = present.remove(found).mac;
            }
        }
    }
    wanted
}
