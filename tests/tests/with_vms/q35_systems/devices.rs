//! The devices of the q35 machine, with Debian's drivers and guest agent.

use super::debian::{boot, log_in, pool_with_vm};
use super::support::{OPERATOR, VM, import, migrate, poolctl, restarted_by, upgrade_qemu};
use anyhow::{Context as _, Result};
use std::fs;
use std::process::Command;
use tests::guest::serial::Guest;
use tests::wait::{PATIENCE, wait_for};
use tests::{Pool, alone, output};

/// The models with their Linux drivers.
const DISK_MODELS: [(&str, &str); 5] = [
    ("virtio", "virtio-pci"),
    ("sata", "ahci"),
    ("virtio-scsi", "virtio-pci"),
    ("pvscsi", "vmw_pvscsi"),
    ("lsi-sas", "mptsas"),
];
const NIC_MODELS: [(&str, &str); 4] =
    [("virtio", "virtio_net"), ("e1000e", "e1000e"), ("e1000", "e1000"), ("vmxnet3", "vmxnet3")];

fn mac(index: usize) -> String {
    format!("52:54:00:00:00:0{index}")
}

/// Waits for the disk of this size, and returns its name in the guest.
fn find_disk(guest: &mut Guest<'_>, size_mib: usize) -> Result<String> {
    let find = format!("grep -lx {} /sys/block/*/size", size_mib * 2048);
    guest.wait_for(&find)?;
    guest.run(&format!("{find} | cut -d/ -f4"))
}

/// Writes a random MiB to a disk, and keeps a copy in the guest's memory.
fn write_disk(guest: &mut Guest<'_>, disk: &str, offset_mib: usize) -> Result<()> {
    guest.run(&format!("head -c 1048576 /dev/urandom > /run/{disk}"))?;
    guest.run(&format!("dd if=/run/{disk} of=/dev/{disk} bs=1M seek={offset_mib} conv=fsync")).map(drop)
}

fn check_disk(guest: &mut Guest<'_>, disk: &str, offset_mib: usize) -> Result<()> {
    let read = format!("dd if=/dev/{disk} bs=1M skip={offset_mib} count=1 iflag=direct");
    guest.run(&format!("{read} | cmp - /run/{disk}")).map(drop)
}

/// Checks that a NIC has this driver, gets the pool's address by DHCP and passes full frames. Its link stays up.
fn check_nic(guest: &mut Guest<'_>, mac: &str, driver: &str) -> Result<()> {
    let vm = guest.pool.vm(VM)?;
    let listed = vm["nics"].as_array().into_iter().flatten().find(|nic| nic["mac"] == mac);
    let ip =
        listed.and_then(|nic| nic["ip"].as_str()).with_context(|| format!("{mac} has no address: {vm}"))?;
    let find = format!("grep -l {mac} /sys/class/net/*/address");
    guest.wait_for(&find)?;
    let nic = guest.run(&format!("{find} | cut -d/ -f5"))?;
    assert_eq!(guest.run(&format!("basename $(readlink /sys/class/net/{nic}/device/driver)"))?, driver);
    guest.run(&format!("ip link set {nic} up && udhcpc -nq -t 30 -T 1 -i {nic} -s /etc/dhcp"))?;
    guest
        .run(&format!("ping -c 1 -s 1472 -I {ip} {OPERATOR}"))
        .with_context(|| format!("ping with {driver}"))?;
    // All NICs are in one subnet, so only one may have an address at a time.
    guest.run(&format!("ip -4 address flush dev {nic}")).map(drop)
}

#[test]
#[ignore = "boots Debian twice on an emulated CPU: `cargo xtask test --long`"]
fn every_disk_and_nic_model_works_before_and_after_a_migration() -> Result<()> {
    let _turn = alone();
    let pool = pool_with_vm("--disk-profile modern")?;
    for (index, ((disk, _), (nic, _))) in DISK_MODELS.iter().zip(NIC_MODELS.iter().cycle()).enumerate() {
        let mac = mac(index);
        pool.create_volume(disk, &format!("{}MiB", 16 + index), 3)?;
        poolctl(&pool, &format!("vm set guest --add-disk {disk} --disk-model {disk}={disk}"))?;
        poolctl(&pool, &format!("vm set guest --add-net lan,mac={mac} --nic-model {mac}={nic}"))?;
    }
    let mut guest = boot(&pool, "h1")?;
    let mut disks = Vec::new();
    for (index, (_, driver)) in DISK_MODELS.iter().enumerate() {
        let disk = find_disk(&mut guest, 16 + index)?;
        guest.run(&format!("find /sys/bus/pci/drivers/{driver}/0000*/ -name {disk} | grep ."))?;
        assert_eq!(
            guest.run(&format!("cat /sys/block/{disk}/queue/physical_block_size"))?,
            "4096",
            "{driver}"
        );
        write_disk(&mut guest, &disk, 1)?;
        check_nic(&mut guest, &mac(index), NIC_MODELS[index % NIC_MODELS.len()].1)?;
        disks.push(disk);
    }
    migrate(&pool, "h2")?;
    for (index, disk) in disks.iter().enumerate() {
        check_disk(&mut guest, disk, 1)?;
        check_nic(&mut guest, &mac(index), NIC_MODELS[index % NIC_MODELS.len()].1)?;
    }

    restarted_by(&pool, || guest.type_line("reboot"))?;
    assert_eq!(log_in(&pool)?.run("cat /shutdowns")?, "clean");
    poolctl(&pool, "vm stop guest")?;
    assert_eq!(pool.vm(VM)?["power_was_cut"], false, "the guest ignored the power button");
    Ok(())
}

/// Each disk nearly always has a write that waits for a sync, which the pause interrupts.
#[test]
#[ignore = "boots Debian on an emulated CPU: `cargo xtask test --long`"]
fn interrupted_virtio_and_sata_writes_are_repeated_on_the_target() -> Result<()> {
    let _turn = alone();
    let pool = pool_with_vm("--disk-profile modern")?;
    for (index, (model, _)) in DISK_MODELS[..3].iter().enumerate() {
        pool.create_volume(model, &format!("{}MiB", 16 + index), 3)?;
        poolctl(&pool, &format!("vm set guest --add-disk {model} --disk-model {model}={model}"))?;
    }
    let mut guest = boot(&pool, "h1")?;
    let disks = [find_disk(&mut guest, 16)?, find_disk(&mut guest, 17)?, find_disk(&mut guest, 18)?];
    let inject = |fault| pool.hosts().iter().try_for_each(|host| host.inject(fault).map(drop));
    guest.run("sync")?;
    inject("disk sync-delay 700")?;
    for disk in &disks {
        guest.run(&format!("head -c 1048576 /dev/urandom > /run/{disk}"))?;
        let block =
            format!("dd if=/run/{disk} of=/dev/{disk} bs=4k count=1 skip=$i seek=$i oflag=direct conv=fsync");
        guest.run(&format!(
            "( (for i in $(seq 0 255); do {block} 2>/dev/null; done; touch /run/{disk}.done) & )"
        ))?;
    }
    for host in ["h2", "h3", "h1"] {
        let record = poolctl(&pool, &format!("vm migrate guest --to {host} --policy must-finish"))?;
        eprintln!("downtime: {}", record["blackout_parts"]);
        assert_eq!(record["handed_over"], true, "{record}");
    }
    guest.run("! ls /run/*.done")?;
    inject("disk clear")?;
    for disk in &disks {
        guest.wait_for(&format!("[ -e /run/{disk}.done ]"))?;
        check_disk(&mut guest, disk, 0)?;
    }
    guest.run("! dmesg | grep -E 'I/O error|exception Emask'").map(drop)
}

/// Imports a CD with one file, which has the image's name.
fn import_cd(pool: &Pool, name: &str) -> Result<()> {
    let (file, iso) = (pool.dir().join(name), pool.dir().join(format!("{name}.iso")));
    fs::write(&file, name)?;
    output::run(Command::new("xorrisofs").arg("-o").arg(&iso).arg(file), PATIENCE)?.ok()?;
    import(pool, "image", name, &iso)
}

fn wait_for_cd(guest: &mut Guest<'_>, name: &str) -> Result<()> {
    guest.wait_for(&format!("[ \"$(mount -rt iso9660 /dev/sr0 /mnt; cat /mnt/*; umount /mnt)\" = {name} ]"))
}

fn wait_for_memory(guest: &mut Guest<'_>, kib: u64) -> Result<()> {
    guest.wait_for(&format!("grep 'MemTotal: *{kib} ' /proc/meminfo"))
}

#[test]
#[ignore = "boots Debian on an emulated CPU: `cargo xtask test --long`"]
fn hot_plugged_devices_migrate_and_can_be_unplugged() -> Result<()> {
    let _turn = alone();
    let pool = pool_with_vm("--os linux --disk-model virtio --nic-model virtio --memory-max 1GiB")?;
    poolctl(&pool, "vm set guest --vcpus 2")?;
    import_cd(&pool, "first")?;
    import_cd(&pool, "second")?;
    pool.create_volume("data", "16MiB", 3)?;
    let mut guest = boot(&pool, "h1")?;
    let boot_kib: u64 = guest.run("awk '/MemTotal/ { print $2 }' /proc/meminfo")?.parse()?;

    poolctl(&pool, "vm set guest --add-disk data --memory 768MiB --cdrom first")?;
    let disk = find_disk(&mut guest, 16)?;
    assert_eq!(guest.run(&format!("ls /sys/block/{disk}/mq | wc -l"))?, "2", "a queue for each vCPU");
    wait_for_memory(&mut guest, boot_kib + (256 << 10))?;
    wait_for_cd(&mut guest, "first")?;
    for (index, (model, driver)) in NIC_MODELS.iter().enumerate() {
        let mac = mac(index);
        poolctl(&pool, &format!("vm set guest --add-net lan,mac={mac} --nic-model {mac}={model}"))?;
        check_nic(&mut guest, &mac, driver)?;
    }
    poolctl(&pool, "volume resize data 32MiB")?;
    assert_eq!(find_disk(&mut guest, 32)?, disk);
    write_disk(&mut guest, &disk, 31)?;
    poolctl(&pool, "vm set guest --eject first --cdrom second")?;
    wait_for_cd(&mut guest, "second")?;

    migrate(&pool, "h2")?;
    check_disk(&mut guest, &disk, 31)?;
    wait_for_cd(&mut guest, "second")?;
    for (index, (_, driver)) in NIC_MODELS.iter().enumerate() {
        check_nic(&mut guest, &mac(index), driver)?;
        poolctl(&pool, &format!("vm set guest --remove-net {}", mac(index)))?;
    }
    poolctl(&pool, "vm set guest --remove-disk data --memory 512MiB --eject second")?;
    guest.wait_for(&format!("[ ! -e /dev/{disk} ] && [ \"$(ls /sys/class/net)\" = lo ]"))?;
    wait_for_memory(&mut guest, boot_kib)?;

    migrate(&pool, "h3")?;
    poolctl(&pool, "vm set guest --add-disk data")?;
    assert_eq!(find_disk(&mut guest, 32)?, disk);
    check_disk(&mut guest, &disk, 31)?;
    wait_for(PATIENCE, "the agent answers", || Ok(pool.vm(VM)?["guest"]["agent"] == "connected"))?;
    assert_eq!(poolctl(&pool, "vm snapshot guest moved")?["frozen"], true);
    guest.run("touch /thawed && sync && ! dmesg | grep -E 'WARNING:|BUG:|nobody cared'").map(drop)
}

#[test]
#[ignore = "boots Debian on an emulated CPU: `cargo xtask test --long`"]
fn a_new_vm_gets_a_newer_machine_type_once_all_hosts_have_it() -> Result<()> {
    let _turn = alone();
    let pool = pool_with_vm("")?;
    for (host, expected) in [("h1", "pc-q35-7.2"), ("h2", "pc-q35-7.2"), ("h3", "pc-q35-10.0")] {
        upgrade_qemu(&pool, host)?;
        assert_eq!(pool.vm(VM)?["pc"]["machine_type"], "pc-q35-7.2");
        poolctl(&pool, "vm delete guest")?;
        let vm = poolctl(
            &pool,
            "vm create guest --vcpus 1 --memory 512MiB --disk root --secure-boot --tpm --disk-model virtio-scsi --nic-model virtio",
        )?;
        assert_eq!(vm["pc"]["machine_type"], expected);
    }
    let mut guest = boot(&pool, "h1")?;
    poolctl(&pool, &format!("vm set guest --add-net lan,mac={}", mac(0)))?;
    check_nic(&mut guest, &mac(0), "virtio_net")?;
    migrate(&pool, "h2")?;
    check_nic(&mut guest, &mac(0), "virtio_net")?;
    restarted_by(&pool, || guest.type_line("date -s 2035-06-01; hwclock -uw; reboot"))?;
    log_in(&pool)?.run("grep ^2035 /sys/class/rtc/rtc0/date").map(drop)
}
