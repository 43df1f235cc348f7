//! Reads the .vmx file of ESXi, Workstation or Fusion.

use super::draft::{
    Draft, ENTRIES_MAX, HOST_DISK, OTHER_ARCHITECTURE, PASSTHROUGH, SAVED_MEMORY, SHARED_DISK,
};
use crate::{Disk, OvfError, text::unescaped};
use std::collections::BTreeMap;

/// The buses for disks, in the order in which VMware's firmware tries them.
const BUSES: [&str; 4] = ["ide", "scsi", "sata", "nvme"];

/// Words in the names of Linux systems.
const LINUX: &str = "linux rhel centos debian ubuntu sles suse fedora photon coreos";

/// The settings, with their keys in lower case.
struct Vmx(BTreeMap<String, String>);

impl Vmx {
    fn parse(text: &str, draft: &Draft) -> Result<Self, OvfError> {
        let mut settings = BTreeMap::new();
        for line in text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let pair = line.split_once('=').and_then(|(key, value)| match value.trim().strip_prefix('"') {
                Some(quoted) => Some((key, quoted.split_once('"')?.0)),
                None => Some((key, value.split('#').next()?.trim())),
            });
            let (key, value) = pair.ok_or_else(|| draft.invalid("setting", line))?;
            // A vertical bar begins the hexadecimal code of a byte.
            let plain = unescaped(&value.replace('%', "%25").replace('|', "%"));
            settings.insert(key.trim().to_lowercase(), plain.unwrap_or_else(|| value.to_owned()));
        }
        if settings.len() > ENTRIES_MAX { Err(OvfError::TooComplex("settings")) } else { Ok(Self(settings)) }
    }

    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str).filter(|value| !value.is_empty())
    }

    fn of(&self, device: &str, key: &str) -> Option<&str> {
        self.get(&format!("{device}.{key}"))
    }

    /// Returns a setting of a device in lower case.
    fn word(&self, device: &str, key: &str, default: &str) -> String {
        self.of(device, key).unwrap_or(default).to_lowercase()
    }

    fn flag(&self, device: &str, key: &str, default: bool, draft: &Draft) -> Result<bool, OvfError> {
        match self.word(device, key, &default.to_string()).as_str() {
            "true" | "yes" | "1" => Ok(true),
            "false" | "no" | "0" => Ok(false),
            other => Err(draft.invalid("truth value", other)),
        }
    }
}

pub fn read(text: &str, draft: &mut Draft) -> Result<(), OvfError> {
    let vmx = Vmx::parse(text, draft)?;
    let os = vmx.get("guestos").unwrap_or_default().to_lowercase();
    draft.set_name(vmx.get("displayname"));
    let memory = match vmx.get("memsize") {
        None if vmx.get("encryption.data").is_some() => {
            return Err(OvfError::Unsupported("encrypted content"));
        }
        _ if os.starts_with("arm-") => return Err(OTHER_ARCHITECTURE),
        _ if vmx.get("checkpoint.vmstate").is_some() => return Err(SAVED_MEMORY),
        memory => memory.ok_or_else(|| draft.missing("memory size"))?,
    };
    draft.machine.memory_bytes = draft.number("memory size", memory, 1 << 20)?;
    draft.machine.vcpus = draft.number("number of processors", vmx.get("numvcpus").unwrap_or("1"), 1)?;
    draft.machine.platform.is_windows = os.starts_with("win") || os.starts_with("longhorn");
    draft.settings.is_linux = LINUX.split(' ').any(|word| os.contains(word));
    vmx.get("annotation").unwrap_or_default().clone_into(&mut draft.settings.description);
    let is_uefi = vmx.get("firmware").is_some_and(|it| it.eq_ignore_ascii_case("efi"));
    draft.set_firmware(is_uefi, vmx.flag("uefi.secureboot", "enabled", false, draft)?);
    if is_uefi {
        draft.omit("UEFI variables");
    }
    identity(&vmx, draft);
    draft.boot_disk = vmx.word("bios", "hddorder", "").split(',').next().map(str::to_owned);
    let mut devices = Vec::new();
    for device in vmx.0.keys().filter_map(|key| key.strip_suffix(".present")) {
        let kind = device.trim_end_matches(|it: char| it.is_ascii_digit() || it == ':');
        let address = Vec::from_iter(device[kind.len()..].split(':').map(|it| it.parse::<u32>().ok()));
        if vmx.flag(device, "present", false, draft)? {
            devices.push((BUSES.iter().position(|bus| *bus == kind), kind, address, device));
        }
    }
    devices.sort_unstable();
    for device in vmx.0.keys().filter_map(|key| key.strip_suffix(".filename")) {
        if device.contains(':') && vmx.of(device, "present").is_none() {
            draft.omit(&format!("drive {device}, which is not marked as present"));
        }
    }
    for (bus, kind, _, device) in devices {
        match (kind, device.split_once(':')) {
            (_, Some((controller, _))) if bus.is_some() => drive(&vmx, (kind, controller, device), draft)?,
            ("ethernet", None) => nic(&vmx, device, draft)?,
            ("pcipassthru", _) => return Err(PASSTHROUGH),
            ("vtpm", _) => draft.settings.has_tpm = true,
            ("pcibridge" | "vmci" | "hpet" | "svga" | "usb" | "ehci" | "usb_xhci", _) => {}
            _ if bus.is_some() => {}
            _ => draft.omit(&format!("device {device}")),
        }
    }
    if vmx
        .0
        .iter()
        .any(|(key, value)| key.starts_with("usb") && key.contains(".autoconnect.") && !value.is_empty())
    {
        return Err(PASSTHROUGH);
    }
    Ok(())
}

/// Sets the UUID and the serial number as the guest saw them.
fn identity(vmx: &Vmx, draft: &mut Draft) {
    draft.set_uuid(vmx.get("uuid.bios"));
    let Some(digits) = draft.machine.platform.uuid.as_ref().map(|uuid| uuid.replace('-', "")) else { return };
    let mut bytes = Vec::from_iter((0..32).step_by(2).map(|at| &digits[at..at + 2]));
    draft.settings.serial_number = Some(format!("VMware-{}-{}", bytes[..8].join(" "), bytes[8..].join(" ")));
    // Hardware version 13 introduced SMBIOS 2.7, in which guests read the first three fields as little-endian.
    if vmx.get("virtualhw.version").and_then(|it| it.parse::<u32>().ok()) >= Some(13) {
        [0..4, 4..6, 6..8].into_iter().for_each(|field| bytes[field].reverse());
        draft.set_uuid(Some(&bytes.concat()));
    }
}

fn drive(
    vmx: &Vmx,
    (bus, controller, device): (&str, &str, &str),
    draft: &mut Draft,
) -> Result<(), OvfError> {
    let kind = vmx.word(device, "devicetype", "disk");
    if kind.contains("cdrom") {
        draft.omit(&format!("CD in {device}"));
        return Ok(());
    }
    if !vmx.flag(controller, "present", true, draft)? {
        draft.omit(&format!("disk {device} without a controller"));
        return Ok(());
    }
    let is_shared = vmx.word(controller, "sharedbus", "none") != "none"
        || vmx.word(device, "sharing", "") == "multi-writer";
    let is_of_host = kind.contains("passthru") || kind == "rawdisk";
    let disk = Disk {
        file: Some(vmx.of(device, "filename").ok_or_else(|| draft.missing("file for a disk"))?.to_owned()),
        key: device.to_owned(),
        format: Some("vmdk".to_owned()),
        obstacle: is_shared.then_some(SHARED_DISK).or(is_of_host.then_some(HOST_DISK)),
        ..Disk::default()
    };
    if vmx.word(device, "mode", "").contains("nonpersistent") {
        draft.omit(&format!("non-persistent mode of {device}"));
    }
    draft.add_disk(
        disk,
        &if bus == "scsi" { vmx.word(controller, "virtualdev", "buslogic") } else { bus.to_owned() },
    );
    Ok(())
}

fn nic(vmx: &Vmx, device: &str, draft: &mut Draft) -> Result<(), OvfError> {
    if !vmx.flag(device, "startconnected", true, draft)? {
        draft.omit(&format!("disconnected NIC {device}"));
        return Ok(());
    }
    let first = |keys: &[&str]| keys.iter().find_map(|key| vmx.of(device, key));
    let network = first(&["dvs.portgroupid", "opaquenetwork.id", "networkname", "vnet", "connectiontype"]);
    let is_static = vmx.word(device, "addresstype", "static") == "static";
    let address =
        first(if is_static { &["address", "generatedaddress"] } else { &["generatedaddress", "address"] });
    let name = format!("ens{}", vmx.word(device, "pcislotnumber", ""));
    draft.add_nic(network.unwrap_or("bridged"), &vmx.word(device, "virtualdev", "vlance"), address, name)
}
