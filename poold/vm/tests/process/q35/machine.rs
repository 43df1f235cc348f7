//! Boot, confinement, fencing, and the failure of each process.

use super::migration::Guest;
use super::support::{PROBE, QEMU_UID, status_field};
use crate::migration::LONG;
use crate::support::{FIRMWARE, Host, VOLUME, VmProcess, until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, Uid};
use proto::v1;
use qemu::firmware::FirmwareImage;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

/// Waits until a process is in one of `states`, where X means that it is gone.
async fn wait_process(pid: Pid, states: &[char]) {
    let state = || status_field(pid, "State").unwrap_or_else(|| "X".to_owned());
    until("the state of a process", || async { state().starts_with(states).then_some(()) }).await;
}

fn last_number(console: &str, key: &str) -> u64 {
    console
        .lines()
        .filter_map(|line| line.split_once(key)?.1.split_once(' ')?.0.parse().ok())
        .next_back()
        .unwrap()
}

fn assert_confined(qemu: Pid) {
    assert_eq!(status_field(qemu, "Seccomp").unwrap(), "2");
    for fd in std::fs::read_dir(format!("/proc/{qemu}/fd")).unwrap() {
        let target = std::fs::read_link(fd.unwrap().path()).unwrap().display().to_string();
        // `/#` begins the name of a nameless file, which holds the guest's memory.
        let allowed = ["socket:", "anon_inode:", "/memfd:", "/#", "/dev/null"];
        assert!(allowed.iter().any(|kind| target.starts_with(kind)), "QEMU has {target}");
    }
    if Uid::effective().is_root() {
        assert!(status_field(qemu, "Uid").unwrap().starts_with(&QEMU_UID.to_string()));
        assert_eq!(status_field(qemu, "CapBnd").unwrap(), "0000000000000000");
        for kind in ["net", "pid", "mnt"] {
            let namespace = |pid| std::fs::read_link(format!("/proc/{pid}/ns/{kind}")).unwrap();
            assert_ne!(namespace(qemu), namespace(Pid::this()));
        }
        assert!(!std::fs::exists(format!("/proc/{qemu}/root/var")).unwrap());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_confined_guest_uses_its_disk_console_and_agent() {
    let host = Host::new().await;
    let mut process = host.spawn_q35(1).await;
    process.boot(host.q35_config_with(1, &format!("{PROBE} agent=1"), |pc| pc.tpm = true), LONG).await;
    process.wait_output("PROBE disk acked=").await;
    assert_confined(process.process("qemu"));
    // At the host's shutdown, systemd signals every process of the VM.
    for name in ["qemu", "swtpm", "poold-keeper"] {
        kill(process.process(name), Signal::SIGTERM).unwrap();
    }
    let mut client = process.client.clone();
    process.type_in("x").await;
    process.wait_output("PROBE typed").await;

    until("the agent", || async { process.status().await.agent.filter(|it| it.state == "connected") }).await;
    let snapshot = |volume_id| v1::DiskSnapshot { volume_id, snapshot_id: volume_id, at: None };
    let mut request = v1::SnapshotDisksRequest { disks: vec![snapshot(VOLUME.0)], freeze: true };
    assert!(client.snapshot_disks(request.clone()).await.is_err(), "a snapshot must include the TPM");
    request.disks.push(snapshot(FIRMWARE.0));
    let taken = client.snapshot_disks(request).await.unwrap().into_inner();
    assert!(taken.was_frozen && taken.disks.len() == 2, "{taken:?}");

    assert_eq!(client.pause(v1::MachineChangeRequest {}).await.unwrap().into_inner().state, "paused");
    let stats = client.stats(v1::MachineStatsRequest {}).await.unwrap().into_inner();
    assert!(stats.vcpus[0].cpu_us > 0 && stats.memory_resident_bytes > 0, "{stats:?}");
    client.resume(v1::MachineChangeRequest {}).await.unwrap();
    process.wait_beats(2).await;
    assert!(!process.console().await.contains("PROBE ERROR"));
    client.stop(v1::MachineStopRequest { power_button: true, ..Default::default() }).await.unwrap();
    assert!(process.wait_exit().await.success());
    assert!(process.log().contains("exit=Poweroff"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guest_gets_no_answer_from_a_tpm_that_has_died() {
    let host = Host::new().await;
    let process = host.spawn_q35(1).await;
    process.boot(host.q35_config_with(1, &format!("{PROBE} tpm=1"), |pc| pc.tpm = true), LONG).await;
    process.wait_output("PROBE beat=2").await;
    kill(process.process("swtpm"), Signal::SIGSTOP).unwrap();
    assert_tpm_death_is_hidden(&process).await;
}

/// QEMU sets the locality through swtpm's control socket before the first command after a migration.
#[tokio::test(flavor = "multi_thread")]
async fn a_guest_gets_no_answer_from_a_tpm_that_dies_after_a_migration() {
    let mut guest = Guest::boot(&format!("{PROBE} tpm=1"), LONG).await;
    guest.process.client.pause(v1::MachineChangeRequest {}).await.unwrap();
    guest.migrate(|_| {}).await;
    guest.process.wait_state("paused").await;
    kill(guest.process.process("swtpm"), Signal::SIGSTOP).unwrap();
    guest.process.client.resume(v1::MachineChangeRequest {}).await.unwrap();
    assert_tpm_death_is_hidden(&guest.process).await;
}

/// Kills the stopped swtpm while the guest waits for it.
async fn assert_tpm_death_is_hidden(process: &VmProcess) {
    until("the guest waits for its TPM", || async {
        // The guest uses its TPM after its disk, and before its heartbeat.
        process.console().await.lines().last()?.starts_with("PROBE disk").then_some(())
    })
    .await;
    kill(process.process("swtpm"), Signal::SIGKILL).unwrap();
    let (status, console) = (process.wait_state("stopped").await, process.console().await);
    assert!(status.guest_exit == "crash" && !console.contains("ERROR"), "{console}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_firmware_volume_does_not_make_the_firmware_disable_the_tpm() {
    let host = Host::new().await;
    // A new TPM is stored before the guest runs, so only the second boot is limited. Its first write waits about 3 s,
    // for the share of the last MiB that was read.
    for (epoch, limit) in [(1, 0), (2, 300 << 10)] {
        let process = host.spawn_q35(epoch).await;
        let mut config = host.q35_config_with(epoch, &format!("{PROBE} tpm=1"), |pc| pc.tpm = true);
        config.volumes[1].bytes_per_s_max = limit;
        process.boot(config, LONG).await;
        let console = process.wait_output("PROBE beat=1").await;
        assert!(console.contains("code=0"), "{console}");
        drop(process);
        host.next_epoch();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_death_of_any_process_ends_the_others_and_loses_no_write() {
    let (host, mut acked, mut counted) = (Host::new().await, 0, 0);
    let victims = [
        ("poold-vm", ""),
        ("qemu", "QEMU has exited"),
        ("swtpm", "swtpm has exited"),
        ("poold-keeper", "keeper"),
    ];
    for (epoch, (victim, cause)) in (1..).zip(victims) {
        let process = host.spawn_q35(epoch).await;
        process.boot(host.q35_config_with(epoch, &format!("{PROBE} tpm=1"), |pc| pc.tpm = true), LONG).await;
        let console = process.wait_output("PROBE beat=3").await;
        assert!(last_number(&console, "disk_counter=") >= acked && !console.contains("ERROR"), "{console}");
        let (first_turn, _) = console.split_once("PROBE beat=1").unwrap();
        assert!(
            last_number(first_turn, "tpm counter=") > counted && first_turn.contains("code=0"),
            "{console}"
        );
        (acked, counted) = (last_number(&console, "acked="), last_number(&console, "tpm counter="));
        assert!(acked > 0);
        let programs = ["qemu", "swtpm"].map(|name| process.process(name));
        kill(process.process(victim), Signal::SIGKILL).unwrap();
        for pid in programs {
            wait_process(pid, &['Z', 'X']).await;
        }
        if victim != "poold-vm" {
            let status = process.wait_state("stopped").await;
            assert!(status.guest_exit == "crash" && status.error.contains(cause), "{status:?}");
        }
        host.next_epoch();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_keeper_and_its_qemu_end_with_the_vm_process() {
    let host = Host::new().await;
    let process = host.spawn_q35(1).await;
    process.boot(host.q35_config(1, PROBE), LONG).await;
    let [own, keeper, qemu] = ["poold-vm", "poold-keeper", "qemu"].map(|name| process.process(name));
    kill(own, Signal::SIGSTOP).unwrap();
    wait_process(own, &['T']).await;
    // A last request may continue the keeper.
    until("the keeper is stopped", || async {
        kill(keeper, Signal::SIGSTOP).unwrap();
        status_field(keeper, "State")?.starts_with('T').then_some(())
    })
    .await;
    kill(own, Signal::SIGKILL).unwrap();
    for pid in [qemu, keeper] {
        wait_process(pid, &['Z', 'X']).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_keeper_continues_while_the_vm_runs() {
    let host = Host::new().await;
    let process = host.spawn_q35(1).await;
    process.boot(host.q35_config(1, PROBE), LONG).await;
    let keeper = process.process("poold-keeper");
    kill(keeper, Signal::SIGSTOP).unwrap();
    process.wait_beats(3).await;
    wait_process(keeper, &['S']).await;
    assert_eq!(process.status().await.state, "running");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_keeper_stops_qemu_when_the_lease_of_a_frozen_vm_process_ends() {
    let host = Host::new().await;
    let process = host.spawn_q35(1).await;
    process.boot(host.q35_config(1, PROBE), Duration::from_secs(2)).await;
    until("the guest's writes", || async {
        process.extend_lease(Duration::from_secs(2), true).await;
        (process.beats().await > 0).then_some(())
    })
    .await;
    let (own, qemu) = (process.process("poold-vm"), process.process("qemu"));
    kill(own, Signal::SIGSTOP).unwrap();
    wait_process(qemu, &['T']).await;
    kill(own, Signal::SIGCONT).unwrap();
    process.wait_state("fenced").await;
    process.extend_lease(LONG, false).await;
    assert!(status_field(qemu, "State").unwrap().starts_with('T'));
    process.extend_lease(LONG, true).await;
    process.wait_beats(3).await;
    assert!(!process.console().await.contains("PROBE ERROR"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "waits for the timeout of 30 s: `cargo xtask test --long`"]
async fn a_hung_qemu_counts_as_a_crash() {
    let host = Host::new().await;
    let process = host.spawn_q35(1).await;
    process.boot(host.q35_config(1, PROBE), LONG).await;
    kill(process.process("qemu"), Signal::SIGSTOP).unwrap();
    let status = process.wait_state("stopped").await;
    assert!(status.guest_exit == "crash" && status.error.contains("does not answer"), "{status:?}");
}

async fn assert_start_fails(process: VmProcess, config: v1::MachineConfig, cause: &str) {
    let mut client = process.client.clone();
    let started = async {
        client.configure(config).await?;
        client.start(v1::MachineStartRequest {}).await
    };
    let error = started.await.unwrap_err();
    assert!(error.message().contains(cause), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_that_fails_names_the_cause() {
    let host = Host::new().await;
    type Change = fn(&mut v1::PcConfig);
    let changes: [(Change, &str); 6] = [
        (|pc| pc.machine_type = "pc-q35-99.0".to_owned(), "unsupported machine type"),
        (|pc| pc.machine_type += ",dumpdtb=x", "is not a q35 type"),
        (|pc| pc.timezone = "Mars/Olympus".to_owned(), "does not know the time zone"),
        (|pc| pc.cdrom_paths = vec![pc.firmware_path.clone() + "-absent"], "can't open a CD image"),
        (|pc| std::fs::write(&pc.firmware_path, "text").unwrap(), "is not a firmware image"),
        (
            |pc| std::fs::write(&pc.firmware_path, FirmwareImage::default().encode()).unwrap(),
            "package seabios",
        ),
    ];
    for (epoch, (change, cause)) in (1..).zip(changes) {
        assert_start_fails(host.spawn_q35(epoch).await, host.q35_config_with(epoch, PROBE, change), cause)
            .await;
        host.next_epoch();
    }
    let liar = host.path("fake/qemu");
    std::fs::create_dir(host.path("fake")).unwrap();
    let script = r#"#!/bin/bash
        [[ $* =~ id=qmp,fd=([0-9]+) ]] && echo '{"id": 9}' >&"${BASH_REMATCH[1]}"
        exec /bin/sleep 60"#;
    std::fs::write(&liar, script).unwrap();
    std::fs::set_permissions(&liar, std::fs::Permissions::from_mode(0o755)).unwrap();
    for (epoch, program, cause) in
        [(7, liar.to_str().unwrap(), "invalid message"), (8, "/usr/bin/absent", "can't run")]
    {
        let (command, directory) = host.q35_command(epoch, program);
        assert_start_fails(VmProcess::begin(command, &directory).await, host.q35_config(epoch, PROBE), cause)
            .await;
        host.next_epoch();
    }
}
