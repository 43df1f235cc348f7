//! Tests of booting from the GRUB menu on a guest's disk.

use crate::support::{PATIENCE, RamDisk, Rig, probe};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use vmm::GuestExit;

const MIB: u64 = 1 << 20;

/// GRUB menu whose entries differ in the `turns` argument, so the probe guest's output shows which one booted.
const MENU: &str = r#"load_env
if [ "${next_entry}" ]; then
  set default="${next_entry}"; set next_entry=; save_env next_entry
fi
menuentry usual { linux /boot/probe root=none wss=1M turns=1; }
menuentry once { linux /boot/probe root=none wss=1M turns=2; }
"#;

/// Builds an unpartitioned ext4 disk with a one-time boot entry.
fn disk() -> Arc<RamDisk> {
    let (folder, image) = (tempfile::tempdir().unwrap(), tempfile::NamedTempFile::new().unwrap());
    let grub = folder.path().join("boot/grub");
    std::fs::create_dir_all(&grub).unwrap();
    std::fs::copy(probe(), folder.path().join("boot/probe")).unwrap();
    std::fs::write(grub.join("grub.cfg"), MENU).unwrap();
    let environment = format!("{:#<1024}", "# GRUB Environment Block\nnext_entry=once\n");
    std::fs::write(grub.join("grubenv"), environment).unwrap();
    image.as_file().set_len(32 * MIB).unwrap();
    let mut command = skip::command("mke2fs");
    command.args(["-q", "-F", "-t", "ext4", "-d"]).arg(folder.path()).arg(image.path());
    assert!(command.status().expect("mke2fs is part of every Debian (e2fsprogs)").success());
    RamDisk::of(std::fs::read(image.path()).unwrap())
}

/// Boots the disk, and returns the console output once the guest has powered off.
fn boot(disk: &Arc<RamDisk>) -> String {
    let rig = Rig::new(64 * MIB, vec![disk.clone()]);
    rig.machine.boot_disk(disk.clone(), "").unwrap();
    assert!(!disk.contains("next_entry=once"), "it is used up before the guest runs");
    rig.machine.resume();
    assert_eq!(rig.exits.recv_timeout(PATIENCE).unwrap(), GuestExit::Poweroff, "{}", rig.text());
    rig.text()
}

#[test]
fn an_entry_that_boots_once_is_used_up_before_the_guest_runs() {
    let disk = disk();
    let first = boot(&disk);
    assert!(first.contains("beat=2"), "{first}");
    assert_eq!(disk.flushes.load(Ordering::SeqCst), 1);
    let second = boot(&disk);
    assert!(second.contains("beat=1") && !second.contains("beat=2"), "{second}");
}
