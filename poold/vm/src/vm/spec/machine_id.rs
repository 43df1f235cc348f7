//! Gives a cloned VM its own machine ID. A cloned disk carries the original's ID, which identifies the guest to logs,
//! D-Bus and some DHCP servers, and cloud-init does not change it. systemd accepts a different ID from the kernel
//! command line and writes it to the disk.
//!
//! The ID is the VM's UUID, which systemd also chooses by itself for a guest without an ID. A guest that is not a clone
//! and was created from an image without an ID therefore keeps its ID.

use std::fmt::Write as _;

/// Kernel argument from which systemd takes the machine ID. The last occurrence wins, so the appended one overrides any
/// from the disk's boot menu.
const ARGUMENT: &str = "systemd.machine_id=";

/// Appends the machine ID derived from `identity` to the kernel command line. The line stays unchanged if `identity` is
/// empty, the operator has set an ID, or it would become too long.
pub fn cmdline(own: &str, identity: &str, bytes_max: usize) -> String {
    if identity.is_empty() || own.contains(ARGUMENT) {
        return own.to_owned();
    }
    let mut line = own.trim_end().to_owned();
    if !line.is_empty() {
        line.push(' ');
    }
    line.push_str(ARGUMENT);
    for byte in seed::machine_uuid(identity) {
        write!(line, "{byte:02x}").expect("memory takes it");
    }
    if line.len() > bytes_max { own.to_owned() } else { line }
}

/// Derives the guest's VM generation ID from a name; all zero for an empty name.
pub fn generation(name: &str) -> [u8; 16] {
    if name.is_empty() { [0; 16] } else { seed::machine_uuid(name) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_identity_has_a_machine_id_that_systemd_takes() {
        let [one, two] = ["pool-vm-7", "pool-vm-8"].map(|identity| cmdline("quiet", identity, 2047));
        assert_ne!(one, two);
        let id = one.strip_prefix("quiet systemd.machine_id=").unwrap();
        assert!(id.len() == 32 && id.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')), "{id}");
        assert_eq!(cmdline("", "pool-vm-7", 2047), format!("systemd.machine_id={id}"));
    }

    #[test]
    fn a_guest_has_a_new_generation_exactly_when_its_name_is_new() {
        assert_eq!(generation(""), [0; 16]);
        assert_eq!(generation("pool-vm-7-0"), generation("pool-vm-7-0"));
        assert_ne!(generation("pool-vm-7-0"), generation("pool-vm-7-44"));
    }

    #[test]
    fn a_line_without_need_or_room_for_one_stays() {
        assert_eq!(cmdline("quiet", "", 2047), "quiet");
        assert_eq!(cmdline("systemd.machine_id=00", "x", 2047), "systemd.machine_id=00");
        let long = "x".repeat(2000);
        assert_eq!(cmdline(&long, "x", 2047), long);
    }
}
