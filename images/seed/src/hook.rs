//! The script that cloud-init runs in the guest at every boot. It does what cloud-init has no setting for: it removes SSH keys, keeps a
//! clone's passwords and keys, and enables DHCP on NICs that the seed does not list.

use crate::Seed;

/// File name of the boot hook in cloud-init's `boothooks` directory.
pub(crate) const NAME: &str = "poold";

/// A request to replace a guest user's `authorized_keys`. The guest applies it once for each cloud-init instance id and
/// `revision`, so keys that the user adds afterwards are kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyReset {
    /// Name of the guest user.
    pub user: String,
    /// The new SSH keys, as lines of `authorized_keys`.
    pub ssh_keys: Vec<String>,
    /// Revision of the SSH key reset; changing it makes the guest reset the keys again.
    pub revision: u64,
}

/// Returns the boot hook script, which runs before cloud-init creates users and before sshd starts.
pub(crate) fn every_boot(seed: &Seed) -> String {
    let network = match (&seed.network_config, seed.network_changed) {
        (Some(_), _) => "remove_dhcp_fallback",
        (None, true) => "add_dhcp_fallback",
        // Add the DHCP fallback only on a first boot, so that a guest created by an older release keeps its network
        // setup until its NICs change.
        (None, false) => "if is_first_boot; then add_dhcp_fallback; fi",
    };
    let reset = |KeyReset { user, ssh_keys, revision }: &KeyReset| {
        let stamp = format!("{} {revision}", seed.instance_id);
        format!("reset_keys {} {} {}\n", quoted(user), quoted(&stamp), quoted(&ssh_keys.join("\n")))
    };
    let resets: String = seed.key_resets.iter().map(reset).collect();
    // The script of other guests stays as it was, since a running guest may still read its seed disk.
    let passwords = match seed.keeps_passwords {
        true => {
            format!("{}keep_keys\nkeep_passwords {}\n", include_str!("clone.sh"), quoted(&seed.instance_id))
        }
        false => String::new(),
    };
    format!("{}\n{resets}{passwords}{network}\nexit 0\n", include_str!("hook.sh"))
}

/// Returns a script that reruns the cloud-init boot hook late in a guest's first boot, after cloud-init has created the
/// users and added the SSH keys from the user data.
pub(crate) fn first_boot() -> String {
    format!("#!/bin/sh\nexec sh \"${{0%/*}}/../../boothooks/{NAME}\" first-boot\n")
}

/// Quotes `text` as a single shell word.
fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}
