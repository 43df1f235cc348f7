//! UEFI variables and Secure Boot, with OVMF's shell on the serial console as the guest.

use super::migration::Guest;
use crate::migration::LONG;
use crate::support::{Host, VmProcess, until};
use proto::v1;
use std::fs;
use std::io::{Cursor, Write as _};
use std::path::Path;
use std::process::Command;

const LOADER: &str = "loader.efi";

/// Returns a FAT file system with an unsigned UEFI application that only returns.
fn unsigned_medium() -> Vec<u8> {
    let dir = tempfile::tempdir().unwrap();
    let script = "echo '.globl main; main: ret' | as -o main.o && ld -m i386pep --subsystem 10 -e main -o main.efi main.o";
    assert!(Command::new("sh").args(["-c", script]).current_dir(&dir).status().unwrap().success());
    let program = fs::read(dir.path().join("main.efi")).unwrap();
    let mut image = vec![0; 1 << 20];
    fatfs::format_volume(Cursor::new(&mut image), fatfs::FormatVolumeOptions::new()).unwrap();
    let system = fatfs::FileSystem::new(Cursor::new(&mut image), fatfs::FsOptions::new()).unwrap();
    system.root_dir().create_file(LOADER).unwrap().write_all(&program).unwrap();
    system.unmount().unwrap();
    image
}

fn uefi(host: &Host, epoch: u64, change: impl FnOnce(&mut v1::PcConfig)) -> v1::MachineConfig {
    let config = host.q35_config_with(epoch, "", |pc| {
        (pc.firmware, pc.boot) = ("uefi".to_owned(), Vec::new());
        change(pc);
    });
    // Secure Boot must also work with a memory size that is not aligned.
    v1::MachineConfig { kernel_path: String::new(), memory_bytes: (256 << 20) + 4096, ..config }
}

/// Returns the machine of a Windows guest, with the unsigned loader in its CD drive.
fn windows(host: &Host, epoch: u64) -> v1::MachineConfig {
    let cd = host.process_file(epoch, "cd");
    fs::create_dir_all(Path::new(&cd).parent().unwrap()).unwrap();
    fs::write(&cd, unsigned_medium()).unwrap();
    uefi(host, epoch, |pc| {
        (pc.os, pc.secure_boot, pc.tpm) = ("windows".to_owned(), true, true);
        pc.disk_models = vec!["sata".to_owned()];
        pc.cdrom_paths = vec![cd];
    })
}

async fn boot(host: &Host, config: v1::MachineConfig) -> VmProcess {
    let process = host.spawn_q35(config.epoch).await;
    process.boot(config, LONG).await;
    process
}

async fn run_in_shell(process: &VmProcess, commands: &str) {
    process.wait_output("startup.nsh").await;
    process.type_in(" ").await;
    process.wait_output("Shell>").await;
    process.type_in(commands).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn variables_survive_a_reboot_and_secure_boot_refuses_an_unsigned_loader() {
    const VARIABLE: &str = "setvar Kept -guid 11111111-2222-3333-4444-555555555555";
    let host = Host::new().await;
    let process = boot(&host, uefi(&host, 1, |pc| pc.efi_loader = format!("\\{LOADER}"))).await;
    run_in_shell(&process, &format!("{VARIABLE} -nv -bs =C0FFEE\rreset\r")).await;
    assert_eq!(process.wait_state("stopped").await.guest_exit, "reboot");
    host.next_epoch();

    let process = boot(&host, uefi(&host, 2, |_| {})).await;
    run_in_shell(&process, &format!("{VARIABLE}\rreset -s\r")).await;
    process.wait_output("C0 FF EE").await;
    assert_eq!(process.wait_state("stopped").await.guest_exit, "poweroff");
    host.next_epoch();

    // The guest migrates while its firmware boots and uses the TPM.
    let process = boot(&host, windows(&host, 3)).await;
    until("the TPM's first state", || async {
        (process.status().await.volumes.pop()?.io?.flushes?.operations > 0).then_some(())
    })
    .await;
    let mut guest = Guest { host, process, epoch: 3, configure: windows };
    guest.migrate(|_| {}).await;
    let console = guest.process.wait_output(&format!("{LOADER}: Access Denied")).await;
    assert!(console.contains("Imported system"), "the boot entry is kept: {console}");
}
