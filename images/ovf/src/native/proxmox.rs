//! Reads a VM's configuration file of Proxmox VE, as in qm.conf(5). Snapshots and pending changes are left out.

use super::draft::{Draft, ENTRIES_MAX, HOST_DISK, OTHER_ARCHITECTURE, PASSTHROUGH, SAVED_MEMORY};
use crate::{Disk, OvfError, text::unescaped};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use std::collections::BTreeMap;

/// The buses for disks, in Proxmox's order.
const BUSES: [&str; 4] = ["ide", "scsi", "virtio", "sata"];

/// Settings that are imported, that every VM of a pool has, or that are Proxmox's bookkeeping.
const HANDLED: &str = "agent arch bios boot bootdisk cores description digest lock machine memory meta name ostype parent \
    scsihw smbios1 smp sockets tablet tags vcpus vmgenid";

type Settings<'a> = BTreeMap<&'a str, &'a str>;

/// Splits a list such as `local:vm-1-disk-0,size=8G`. A value without a key gets `main`.
fn properties<'a>(text: &'a str, main: &'a str) -> Settings<'a> {
    let pairs =
        text.split(',').filter(|it| !it.trim().is_empty()).map(|it| it.split_once('=').unwrap_or((main, it)));
    pairs.map(|(key, value)| (key.trim(), value.trim())).collect()
}

fn is_on(value: Option<&&str>) -> bool {
    value.is_some_and(|it| ["1", "on", "yes", "true"].contains(&it.to_lowercase().as_str()))
}

fn current_settings<'a>(text: &'a str, draft: &mut Draft) -> Result<Settings<'a>, OvfError> {
    let (mut settings, mut is_current) = (Settings::new(), true);
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
        if line.starts_with('[') {
            is_current = false;
            if !line.starts_with("[special:") {
                draft.omit(if line.eq_ignore_ascii_case("[pending]") {
                    "pending changes"
                } else {
                    "snapshots"
                });
            }
        } else if !is_current || line.starts_with("#qmdump#") || line.starts_with("#vzdump#") {
            continue;
        } else if let Some(note) = line.strip_prefix('#').or_else(|| line.strip_prefix("description:")) {
            draft.settings.description += &(unescaped(note).unwrap_or_else(|| note.to_owned()) + "\n");
        } else {
            let is_key = |key: &str| {
                key.bytes().all(|it| matches!(it, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'-' | b'.'))
            };
            let pair = line.split_once(':').filter(|(key, _)| is_key(key.trim()));
            let (key, value) = pair.ok_or_else(|| draft.invalid("setting", line))?;
            settings.insert(key.trim(), value.trim());
        }
    }
    if settings.len() > ENTRIES_MAX { Err(OvfError::TooComplex("settings")) } else { Ok(settings) }
}

pub fn read(text: &str, draft: &mut Draft) -> Result<(), OvfError> {
    let settings = current_settings(text, draft)?;
    let get = |key| settings.get(key).copied();
    draft.set_name(get("name"));
    let memory = properties(get("memory").unwrap_or("512"), "current");
    draft.machine.memory_bytes =
        draft.number("memory size", memory.get("current").unwrap_or(&""), 1 << 20)?;
    let sockets = draft.number("number of sockets", get("sockets").or(get("smp")).unwrap_or("1"), 1)?;
    draft.machine.vcpus = match get("vcpus") {
        Some(plugged) => draft.number("number of processors", plugged, 1),
        None => draft.number("number of cores", get("cores").unwrap_or("1"), sockets),
    }?;
    let os = get("ostype").unwrap_or_default();
    (draft.machine.platform.is_windows, draft.settings.is_linux) =
        (os.starts_with('w'), os.starts_with("l2"));
    if let Some(other) = get("bios").filter(|it| !["ovmf", "seabios"].contains(it)) {
        return Err(draft.invalid("firmware", other));
    }
    let has_keys = is_on(properties(get("efidisk0").unwrap_or_default(), "file").get("pre-enrolled-keys"));
    draft.set_firmware(get("bios") == Some("ovmf"), has_keys);
    identity(&properties(get("smbios1").unwrap_or_default(), ""), draft);
    let tags = get("tags").unwrap_or_default().split([';', ',', ' ']);
    draft.settings.tags = tags.filter(|it| !it.is_empty()).map(str::to_owned).collect();
    devices(&settings, draft)?;
    let order =
        properties(get("boot").unwrap_or_default(), "legacy").get("order").copied().or(get("bootdisk"));
    let is_disk = |key: &&str| draft.machine.disks.iter().any(|disk| disk.key == *key);
    draft.boot_disk = order.unwrap_or_default().split(';').take(ENTRIES_MAX).find(is_disk).map(str::to_owned);
    Ok(())
}

/// Returns whether a VM's firewall file, as in pve-firewall(8), switches its firewall on.
pub fn enables_firewall(text: &str) -> bool {
    let lines = text.lines().map(|line| line.split('#').next().unwrap_or_default().trim());
    let options = lines.skip_while(|line| !line.eq_ignore_ascii_case("[options]")).skip(1);
    let mut pairs = options.take_while(|line| !line.starts_with('[')).filter_map(|line| line.split_once(':'));
    pairs.any(|(key, value)| key.trim().eq_ignore_ascii_case("enable") && is_on(Some(&value.trim())))
}

fn identity(smbios: &Settings<'_>, draft: &mut Draft) {
    draft.set_uuid(smbios.get("uuid").copied());
    draft.settings.serial_number = smbios.get("serial").map(|text| {
        let decoded = BASE64_STANDARD.decode(text).ok().filter(|_| is_on(smbios.get("base64")));
        String::from_utf8_lossy(decoded.as_deref().unwrap_or(text.as_bytes())).into_owned()
    });
    if smbios.keys().any(|key| !["uuid", "serial", "base64"].contains(key)) {
        draft.omit("SMBIOS vendor and product");
    }
}

fn devices(settings: &Settings<'_>, draft: &mut Draft) -> Result<(), OvfError> {
    let mut sorted = Vec::from_iter(settings.iter().map(|(key, value)| {
        let kind = key.trim_end_matches(|it: char| it.is_ascii_digit());
        (BUSES.iter().position(|bus| *bus == kind), kind, key[kind.len()..].parse::<u8>().ok(), *key, *value)
    }));
    sorted.sort_unstable();
    let is_q35 = settings.get("machine").is_some_and(|it| it.contains("q35"));
    for (bus, kind, index, key, value) in sorted {
        match (kind, index) {
            ("scsi", Some(_)) => drive(key, value, settings.get("scsihw").unwrap_or(&"lsi"), draft)?,
            (_, Some(_)) if bus.is_some() => drive(key, value, kind, draft)?,
            ("efidisk", Some(0)) if settings.get("bios") == Some(&"ovmf") => drive(key, value, kind, draft)?,
            ("net", Some(index)) => nic(index, value, is_q35, draft)?,
            ("tpmstate", _) => draft.settings.has_tpm = true,
            ("hostpci", _) => return Err(PASSTHROUGH),
            ("usb", _) if properties(value, "host").get("host") != Some(&"spice") => return Err(PASSTHROUGH),
            ("serial" | "parallel", _) if value.starts_with("/dev/") => return Err(PASSTHROUGH),
            _ if settings.contains_key("rootfs") => {
                return Err(OvfError::Unsupported("the settings of an LXC container"));
            }
            ("arch", _) if value != "x86_64" => return Err(OTHER_ARCHITECTURE),
            ("vmstate", _) => return Err(SAVED_MEMORY),
            ("serial" | "rng", Some(0)) => {}
            _ if value == "0" || HANDLED.split(' ').any(|it| it == key) => {}
            _ => draft.omit(&format!("setting {key}")),
        }
    }
    Ok(())
}

fn drive(key: &str, value: &str, controller: &str, draft: &mut Draft) -> Result<(), OvfError> {
    let drive = properties(value, "file");
    let file = *drive.get("file").or(drive.get("volume")).ok_or_else(|| draft.invalid("drive", value))?;
    let (stem, extension) = file.rsplit_once('.').unwrap_or((file, ""));
    if stem.ends_with("cloudinit") {
        draft.omit("cloud-init drive");
        return Ok(());
    }
    if drive.get("media").map_or(extension == "iso", |it| *it == "cdrom") || file == "none" {
        if file != "none" {
            draft.omit(&format!("CD in {key}"));
        }
        return Ok(());
    }
    let size = |text: &&str| {
        let number = text.trim_end_matches(['K', 'M', 'G', 'T']);
        let power = ["", "K", "M", "G", "T"].iter().position(|unit| *unit == &text[number.len()..])?;
        Some((number.parse::<f64>().ok()? * (1_u64 << (10 * power)) as f64) as u64)
    };
    let format = drive.get("format").copied().or(["qcow2", "vmdk"].into_iter().find(|it| *it == extension));
    let disk = Disk {
        file: Some(file.to_owned()),
        capacity_bytes: drive
            .get("size")
            .map(|it| size(it).ok_or_else(|| draft.invalid("disk size", it)))
            .transpose()?,
        key: key.to_owned(),
        device_id: key.to_owned(),
        format: Some(format.unwrap_or("raw").to_owned()),
        obstacle: (is_on(drive.get("scsiblock")) || file.starts_with("/dev/sg")).then_some(HOST_DISK),
        ..Disk::default()
    };
    for option in
        drive.keys().filter(|it| ["serial", "wwn", "ro", "snapshot"].contains(it) || it.contains("ps"))
    {
        draft.omit(&format!("option {option} of {key}"));
    }
    match controller {
        "efidisk" => draft.machine.disks.push(Disk { is_firmware: true, capacity_bytes: None, ..disk }),
        _ => draft.add_disk(disk, controller),
    }
    Ok(())
}

fn nic(index: u8, value: &str, is_q35: bool, draft: &mut Draft) -> Result<(), OvfError> {
    let mut nic = properties(value, "model");
    if is_on(nic.remove("link_down").as_ref()) {
        draft.omit(&format!("disconnected NIC net{index}"));
        return Ok(());
    }
    let bridge = nic.remove("bridge").unwrap_or("user");
    let network = nic.remove("tag").map_or_else(|| bridge.to_owned(), |tag| format!("{bridge}.{tag}"));
    // The usual form is MODEL=MAC.
    let short = nic.extract_if(.., |key, value| *key != "macaddr" && value.contains(':')).next();
    let model = nic.remove("model").or(short.map(|it| it.0)).ok_or_else(|| draft.invalid("NIC", value))?;
    let address = nic.remove("macaddr").or(short.map(|it| it.1));
    for (option, _) in nic.iter().filter(|(_, value)| **value != "0") {
        draft.omit(&format!("option {option} of net{index}"));
    }
    let name = if index < 6 {
        format!("{}{}", if is_q35 { "enp6s" } else { "ens" }, 18 + index)
    } else {
        String::new()
    };
    draft.add_nic(&network, model, address, name)
}
