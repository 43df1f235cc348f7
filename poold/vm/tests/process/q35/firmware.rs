//! UEFI variables and Secure Boot, with OVMF's shell on the serial console as the guest.

use super::migration::Guest;
use crate::migration::LONG;
use crate::support::{Host, VmProcess, until};
use proto::v1;

fn uefi(host: &Host, epoch: u64, change: fn(&mut v1::PcConfig)) -> v1::MachineConfig {
    let config = host.q35_config_with(epoch, "", |pc| {
        (pc.firmware, pc.boot) = ("uefi".to_owned(), Vec::new());
        change(pc);
    });
    // Secure Boot must also work with a memory size that is not aligned.
    v1::MachineConfig { kernel_path: String::new(), memory_bytes: (256 << 20) + 4096, ..config }
}

/// Returns the machine of a Windows guest.
fn windows(host: &Host, epoch: u64) -> v1::MachineConfig {
    uefi(host, epoch, |pc| {
        (pc.os, pc.secure_boot, pc.tpm) = ("windows".to_owned(), true, true);
        pc.disk_models = vec!["sata".to_owned()];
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
async fn variables_survive_a_reboot_and_secure_boot_refuses_the_unsigned_shell() {
    const VARIABLE: &str = "setvar Kept -guid 11111111-2222-3333-4444-555555555555";
    let host = Host::new().await;
    let process = boot(&host, uefi(&host, 1, |pc| pc.efi_loader = "\\EFI\\absent.efi".to_owned())).await;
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
    let console = guest.process.wait_output("Security Violation").await;
    assert!(console.contains("Imported system"), "the boot entry is kept: {console}");
}
