//! Checks the cloud-init seed disk as an unmodified kernel sees it.

use crate::guest::Guest;
use anyhow::{Context as _, Result, ensure};
use seed::Seed;
use vmm::virtio::SeedState;

/// Builds a seed disk for a guest with this name.
pub fn disk(name: &str) -> vmm::Seed {
    let (instance_id, host_name) = (name.to_owned(), name.to_owned());
    let seed = Seed { instance_id, host_name, ..Seed::default() };
    let image = seed.image();
    let parts = image.extents.into_iter().map(|part| (part.offset, part.data));
    let disk = SeedState::new(image.bytes, image.settings_offset, parts);
    vmm::Seed { disk, base: None, uuid: seed.machine_uuid() }
}

/// Reads the cloud-init seed disk in the guest as a booting system would, and checks how often the VMM counted the
/// settings on it as read.
pub fn check(guest: &mut Guest, device: &str, name: &str) -> Result<()> {
    let serial = guest.command("cat /sys/class/dmi/id/product_serial")?;
    ensure!(serial == vmm::boot::SMBIOS_SERIAL, "the firmware's serial number is {serial:?}");
    let uuid = guest.command("cat /sys/class/dmi/id/product_uuid")?.replace('-', "");
    let wanted: String = disk(name).uuid.iter().map(|byte| format!("{byte:02x}")).collect();
    ensure!(uuid == wanted, "the machine's UUID is {uuid} instead of {wanted}");
    // Read the start and end of the disk with read-ahead, as file system probing does at every boot.
    guest.command(&format!(
        "dd if=/dev/{device} of=/tmp/start bs=4k count=64 && dd if=/dev/{device} of=/tmp/end bs=64k skip=24"
    ))?;
    let label = guest.command("dd if=/tmp/start bs=1 skip=32808 count=32 2> /tmp/dd")?;
    ensure!(label == "CIDATA", "the seed disk has the label {label:?}");
    let reads = |guest: &Guest| guest.machine.seed_reads().context("there is no seed disk");
    ensure!(reads(guest)? == 0, "probing for file systems counts as a read of the settings");
    let files = guest.command(&format!(
        "mkdir /tmp/seed; mount -t iso9660 -o ro /dev/{device} /tmp/seed; ls /tmp/seed | cat"
    ))?;
    let files: Vec<&str> = files.split_whitespace().collect();
    ensure!(files == ["meta-data", "network-config", "user-data", "vendor-data"], "it has {files:?}");
    ensure!(reads(guest)? == 0, "a mount counts as a reader of the settings");
    guest.command(&format!("grep '\"instance-id\": \"{name}\"' /tmp/seed/meta-data"))?;
    ensure!(reads(guest)? == 1, "reading the settings once counts as {}", reads(guest)?);
    let read_only = guest.command(&format!("cat /sys/block/{device}/ro; umount /tmp/seed"))?;
    ensure!(read_only == "1", "the seed disk can be written");
    Ok(())
}
