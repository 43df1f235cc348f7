//! Chooses the machine and the firmware for a disk with an installed system.
//!
//! A request's own settings take precedence over an appliance's descriptor, and that over the inspection of the disk.

use pool_state::spec::VmSpec;
use prost::Message as _;
use proto::pc::{DiskProfile, Firmware, GuestOs};
use proto::v1::{self, BootInspection, PcSpec};

const BITLOCKER_NOTE: &str = "no TPM is imported: if the disk uses BitLocker, suspend that before the export, or keep the recovery key at hand";

/// The q35 settings for a disk, and their explanation for the user.
pub(super) struct Choice {
    pub pc: PcSpec,
    pub notes: Vec<String>,
}

/// Returns whether the first disk's content can affect the machine. `spec` is the result of the request `named`.
pub(super) fn depends_on_disk(named: &v1::VmSpec, spec: &VmSpec) -> bool {
    spec.kernel.is_none()
        && (spec.pc.is_some() || named.machine.is_none())
        && named.pc.as_ref().is_none_or(|pc| pc.cdroms.is_empty())
}

impl Choice {
    /// Returns the q35 settings if the disk needs that machine or the request asks for it.
    pub fn new(
        named: &v1::VmSpec,
        spec: &VmSpec,
        origin: Option<&PcSpec>,
        boot: &BootInspection,
    ) -> Option<Self> {
        let is_q35 = spec.pc.is_some() || boot.needs_q35;
        if !is_q35 || !depends_on_disk(named, spec) || boot.pc.as_ref().or(origin).is_none() {
            return None;
        }
        // In concatenated protobuf messages, a later field replaces an earlier one.
        let layers = [boot.pc.as_ref(), origin, named.pc.as_ref()].into_iter().flatten();
        let mut pc =
            PcSpec::decode(layers.flat_map(PcSpec::encode_to_vec).collect::<Vec<u8>>().as_slice()).ok()?;
        // The installed boot loader may be unsigned, or signed with a key that the pool's store lacks.
        pc.secure_boot.get_or_insert(false);
        if pc.firmware() == Firmware::Bios.as_str() {
            pc.tpm.get_or_insert(false);
        }
        // Some databases of an installed Windows refuse their logs once the physical block size has changed.
        if pc.os() != GuestOs::Linux.as_str() {
            pc.disk_profile.get_or_insert_with(|| DiskProfile::Legacy.to_string());
        }
        let why = spec.pc.is_none().then(|| format!("the pool chose `{}`: {}", flags(&pc), boot.found));
        let bitlocker = (pc.os() == GuestOs::Windows.as_str()).then(|| BITLOCKER_NOTE.to_owned());
        Some(Self { pc, notes: why.into_iter().chain(bitlocker).collect() })
    }

    /// Returns the request's settings with this choice.
    pub fn applied_to(&self, named: v1::VmSpec) -> v1::VmSpec {
        v1::VmSpec { machine: Some("q35".to_owned()), pc: Some(self.pc.clone()), ..named }
    }
}

/// Returns the options of `poolctl` for the main settings.
pub(super) fn flags(pc: &PcSpec) -> String {
    let settings = [
        ("os", &pc.os),
        ("firmware", &pc.firmware),
        ("disk-model", &pc.disk_model),
        ("nic-model", &pc.nic_model),
    ];
    let flags =
        settings.into_iter().filter_map(|(flag, value)| Some(format!(" --{flag} {}", value.as_ref()?)));
    format!("--machine q35{}", flags.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_request_overrides_the_descriptor_which_overrides_the_disk() {
        let word = |text: &str| Some(text.to_owned());
        let disk = PcSpec { os: word("windows"), firmware: word("uefi"), ..PcSpec::default() };
        let boot = BootInspection { needs_q35: true, pc: Some(disk), ..BootInspection::default() };
        let origin = PcSpec { firmware: word("bios"), disk_model: word("pvscsi"), ..PcSpec::default() };
        let mut named = v1::VmSpec {
            pc: Some(PcSpec { disk_model: word("virtio"), ..PcSpec::default() }),
            ..v1::VmSpec::default()
        };
        let Choice { pc, notes } = Choice::new(&named, &VmSpec::default(), Some(&origin), &boot).unwrap();
        assert_eq!(flags(&pc), "--machine q35 --os windows --firmware bios --disk-model virtio");
        assert_eq!((pc.secure_boot, pc.tpm), (Some(false), Some(false)));
        assert_eq!(notes[1], BITLOCKER_NOTE);
        let linux = BootInspection { needs_q35: false, ..boot.clone() };
        assert!(Choice::new(&v1::VmSpec::default(), &VmSpec::default(), Some(&origin), &linux).is_none());
        named.machine = word("builtin");
        assert!(Choice::new(&named, &VmSpec::default(), None, &boot).is_none());
    }
}
