//! Guest details that only a VM's process knows: IP addresses that the pool does not assign, use of the seed disk, and
//! boot notes.
//!
//! A guest can claim any address, so these addresses are only displayed. The VM process handles untrusted guest input,
//! so its texts are sanitized again here. Details from hosts that don't answer in time are omitted.

use crate::agent::{Agents, Facts};
use pool_state::{
    PoolState,
    state::{SeedUse, Vm},
};
use poold_core::status::rejected;
use proto::{MacAddress, v1};
use std::net::IpAddr;
use std::time::Duration;
use tonic::Status;

/// Timeout for fetching guest details from a VM's host; short, because an operator is waiting for the rest of the
/// response.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of addresses shown per NIC; VM processes report one IPv4 and one IPv6 address.
const ADDRESSES_MAX: usize = 2;

/// Maximum number of characters shown of a text from the guest.
const NOTE_CHARS_MAX: usize = 300;

/// Returns whether a character is safe to display. Control and format characters can disturb a terminal, or reverse or
/// hide adjacent text.
fn is_visible(letter: char) -> bool {
    let is_format = matches!(letter,
        '\u{ad}' | '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}'
        | '\u{e0000}'..='\u{e007f}');
    !letter.is_control() && !is_format
}

/// Removes control and invisible characters from text that a guest supplied, and truncates it for display.
pub(super) fn sanitized(note: &str) -> String {
    note.chars().filter(|letter| is_visible(*letter)).take(NOTE_CHARS_MAX).collect()
}

fn only_addresses(texts: &[String]) -> Vec<String> {
    let parsed = texts.iter().filter_map(|text| text.parse::<IpAddr>().ok());
    parsed.take(ADDRESSES_MAX).map(|address| address.to_string()).collect()
}

/// Returns whether a running VM has a NIC whose address comes from an external DHCP server.
fn has_unmanaged_nic(vm: &Vm) -> bool {
    vm.is_reported_running() && vm.running_spec().nics.iter().any(|nic| nic.ip.is_none())
}

/// Queries the hosts for guest-reported IP addresses and adds them to the VMs' API messages.
pub async fn add_addresses(agents: &Agents, state: &PoolState, vms: &mut [v1::Vm]) {
    let hosts = state.vms.values().filter(|vm| has_unmanaged_nic(vm)).filter_map(|vm| vm.placement);
    let facts = agents.facts_of(hosts).await;
    for message in vms {
        let Some(vm) = state.vms.get(&proto::VmId(message.id)) else { continue };
        add_known(&facts, vm, message);
    }
}

/// Adds the guest-reported IP addresses in `facts` to a VM's API message.
pub fn add_known(facts: &Facts, vm: &Vm, message: &mut v1::Vm) {
    let Some(host) = vm.placement else { return };
    for (nic, shown) in vm.running_spec().nics.iter().zip(&mut message.nics) {
        if let (Some(mac), None) = (nic.mac, nic.ip) {
            shown.guest_addresses = only_addresses(facts.guest_addresses(host, vm.id, &mac.0));
        }
    }
}

/// Queries a VM's process for its guest information and adds all of it to the VM's API message.
pub async fn add_all(agents: &Agents, vm: &Vm, message: &mut v1::Vm) {
    let Some(host) = vm.placement else { return };
    let asked = tokio::time::timeout(ANSWER_TIMEOUT, agents.vm_stats(host, vm.id)).await;
    let Ok(Ok(v1::MachineStats { status: Some(status), mut filters, .. })) = asked else { return };
    message
        .nics
        .iter_mut()
        .for_each(|nic| nic.filter = filters.remove(&nic.mac).filter(|it| *it != Default::default()));
    if let Some(seed) = status.seed.filter(|_| vm.running_spec().has_cloud_init())
        && vm.seed_use != SeedUse::Read
    {
        let seen = if seed.reads > 0 { SeedUse::Read } else { SeedUse::Unread };
        message.seed = seen.as_str().to_owned();
    }
    message.boot_notes = status.boot_notes.iter().map(|note| sanitized(note)).collect();
    message.guest = status.agent.map(|agent| v1::VmGuest {
        agent: sanitized(&agent.state),
        agent_version: sanitized(&agent.version),
        system: sanitized(&agent.system),
        host_name: sanitized(&agent.host_name),
        clock_problem: sanitized(&agent.clock_problem),
    });
    for nic in status.nics {
        let Ok(mac) = nic.mac.as_slice().try_into().map(MacAddress) else { continue };
        if let Some(shown) = message.nics.iter_mut().find(|shown| shown.mac == mac.to_string()) {
            shown.guest_addresses = only_addresses(&nic.addresses);
        }
    }
}

/// Asks the guest agent of a running VM to set a password or SSH keys.
///
/// # Errors
/// The VM is not running, its host does not answer, or the guest agent fails.
pub async fn change(
    agents: &Agents,
    (state, vm): (&PoolState, &Vm),
    change: Option<v1::change_vm_guest_request::Change>,
) -> Result<(), Status> {
    use v1::{change_guest_request::Change, change_vm_guest_request::Change as Asked};
    let host = vm.placement.ok_or_else(|| rejected(&state.without_host(vm)))?;
    let change = change.map(|change| match change {
        Asked::Password(password) => Change::Password(password),
        Asked::SshKeys(keys) => Change::SshKeys(keys),
    });
    agents.change_guest(host, vm.id, v1::ChangeGuestRequest { change }).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_process_says_is_checked_before_it_is_shown() {
        let named = ["10.7.0.9", "\u{1b}[2J", "2001:db8::7", "10.7.0.10"].map(str::to_owned);
        assert_eq!(only_addresses(&named), ["10.7.0.9", "2001:db8::7"]);
        assert_eq!(sanitized("root=\u{1b}[2J"), "root=[2J");
        assert_eq!(sanitized("Men\u{fc} \u{202e}txet\u{feff}"), "Men\u{fc} txet");
    }
}
