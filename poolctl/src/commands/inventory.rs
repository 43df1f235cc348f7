//! The `poolctl inventory` command: prints the VMs as a dynamic inventory for Ansible.

use crate::{
    client::call,
    failure::{Exit, Failure},
    reference,
    session::Session,
};
use clap::Args;
use proto::{
    VmId,
    labels::Selector,
    v1::{ListVmsRequest, Vm, vm_service_client::VmServiceClient},
};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

/// Arguments of `poolctl inventory`.
#[derive(Debug, Args)]
pub struct InventoryArguments {
    /// Print all groups and variables, which is the default
    #[arg(long, conflicts_with = "host")]
    list: bool,
    /// Print the variables of one VM
    #[arg(long, value_name = "VM", value_parser = reference::name)]
    host: Option<String>,
    /// Include only the VMs with these labels, such as env=prod
    #[arg(short = 'l', long, value_parser = reference::selector)]
    selector: Option<Selector>,
}

/// Runs `poolctl inventory`.
///
/// # Errors
/// Fails if the pool is unreachable or the named VM is not in the inventory.
pub async fn run(arguments: InventoryArguments, session: &mut Session) -> Result<(), Failure> {
    let selector = arguments.selector.unwrap_or_default().to_string();
    let request = ListVmsRequest { selector, ..ListVmsRequest::default() };
    let vms = call!(session.client, VmServiceClient, list, request).await?.vms;
    let printed = match arguments.host {
        None => inventory(&vms),
        Some(name) => vms.iter().find(|vm| vm.name == name).map(variables).ok_or_else(|| {
            Failure::new(Exit::NotFound, "VM_NOT_FOUND", format!("vm {name}"), "it is not in the inventory")
                .with_remedy("poolctl inventory --list")
        })?,
    };
    session.output.raw(format!("{printed:#}\n").as_bytes())
}

fn inventory(vms: &[Vm]) -> Value {
    let mut groups =
        BTreeMap::from([("all".to_owned(), vms.iter().map(|vm| &vm.name).collect::<BTreeSet<_>>())]);
    for vm in vms {
        let of_labels = vm.labels.iter().map(|(key, value)| group_name(key, value));
        for group in of_labels.chain([group_name("pool_state", &vm.state)]) {
            groups.entry(group).or_default().insert(&vm.name);
        }
    }
    let mut inventory: Value =
        groups.into_iter().map(|(name, hosts)| (name, json!({ "hosts": hosts }))).collect();
    inventory["_meta"]["hostvars"] = vms.iter().map(|vm| (&vm.name, variables(vm))).collect();
    inventory
}

/// Returns `KEY_VALUE` as a valid identifier. It can't be `all`, `ungrouped` or `_meta`.
fn group_name(key: &str, value: &str) -> String {
    let prefix = if key.starts_with(|c: char| c.is_ascii_digit()) { "_" } else { "" };
    format!("{prefix}{key}_{value}").replace(|c: char| !c.is_ascii_alphanumeric(), "_")
}

/// Ansible evaluates every text as a template. Names and labels can't have braces, addresses are parsed, and free text
/// is marked as unsafe.
fn variables(vm: &Vm) -> Value {
    // The pool's own addresses come first, since a guest can claim any.
    let texts = vm.nics.iter().map(|nic| &nic.ip).chain(vm.nics.iter().flat_map(|nic| &nic.guest_addresses));
    let addresses: Vec<IpAddr> = texts.filter_map(|text| text.parse().ok()).filter(is_reachable).collect();
    let mut variables = json!({
        "pool_id": VmId(vm.id).to_string(),
        "pool_state": vm.state,
        "pool_host": vm.host,
        "pool_vcpus": vm.vcpus,
        "pool_memory_bytes": vm.memory_bytes,
        "pool_addresses": addresses,
        "pool_labels": vm.labels,
        "pool_description": { "__ansible_unsafe": vm.description },
    });
    if let Some(address) = addresses.iter().min_by_key(|address| address.is_ipv6()) {
        variables["ansible_host"] = json!(address);
    }
    let user = vm.spec.as_ref().and_then(|spec| spec.seed.as_ref()).map(|seed| &seed.user);
    if let Some(user) = user.filter(|user| seed::check_user_name(user).is_ok()) {
        variables["ansible_user"] = json!(user);
    }
    variables
}

/// Returns whether an address can lead to a guest, and not to the machine that runs Ansible or to its link.
fn is_reachable(address: &IpAddr) -> bool {
    let address = address.to_canonical();
    let is_link_local = match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    !(is_link_local || address.is_loopback() || address.is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::v1::Nic;

    #[test]
    fn only_real_addresses_of_a_guest_are_listed() {
        let claimed = ["{{ 6 * 7 }}", "127.0.0.1", "fe80::1", "2001:db8::5", "192.0.2.5"];
        let nic = Nic { guest_addresses: claimed.map(str::to_owned).into(), ..Nic::default() };
        let variables = variables(&Vm { nics: vec![nic], ..Vm::default() });
        assert_eq!(variables["pool_addresses"], json!(["2001:db8::5", "192.0.2.5"]));
        assert_eq!(variables["ansible_host"], "192.0.2.5");
    }
}
