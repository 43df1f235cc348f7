//! UEFI variables and Secure Boot, with OVMF's shell on the serial console as the guest.

use crate::migration::LONG;
use crate::support::{Host, VmProcess};
use proto::v1;

async fn boot(host: &Host, epoch: u64, change: fn(&mut v1::PcConfig)) -> VmProcess {
    let config = host.q35_config_with(epoch, "", |pc| {
        (pc.firmware, pc.boot) = ("uefi".to_owned(), Vec::new());
        change(pc);
    });
    let process = host.spawn_q35(epoch).await;
    process
        .boot(v1::MachineConfig { kernel_path: String::new(), memory_bytes: 256 << 20, ..config }, LONG)
        .await;
    process
}

async fn run_in_shell(process: &VmProcess, commands: &str) {
    process.wait_output("startup.nsh").await;
    process.type_in(" ").await;
    process.wait_output("Shell>").await;
    process.type_in(commands).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn variables_survive_a_reboot_and_secure_boot_refuses_the_unsigned_shell() {
    const VARIABLE: &str = "setvar Kept -guid 11111111-2222-3333-4444-555555555555";
    let host = Host::new().await;
    let process = boot(&host, 1, |pc| pc.efi_loader = "\\EFI\\absent.efi".to_owned()).await;
    run_in_shell(&process, &format!("{VARIABLE} -nv -bs =C0FFEE\rreset\r")).await;
    assert_eq!(process.wait_state("stopped").await.guest_exit, "reboot");
    host.next_epoch();

    let process = boot(&host, 2, |_| {}).await;
    run_in_shell(&process, &format!("{VARIABLE}\rreset -s\r")).await;
    process.wait_output("C0 FF EE").await;
    assert_eq!(process.wait_state("stopped").await.guest_exit, "poweroff");
    host.next_epoch();

    let windows = |pc: &mut v1::PcConfig| {
        (pc.os, pc.secure_boot, pc.tpm) = ("windows".to_owned(), true, true);
        pc.disk_models = vec!["sata".to_owned()];
    };
    let console = boot(&host, 3, windows).await.wait_output("Security Violation").await;
    assert!(console.contains("Imported system"), "the boot entry is kept: {console}");
}
