//! Tests of disk hot-plug and hot-unplug.

use crate::migration::{LONG, MIGRATION, prepare, wait_phase};
use crate::support::{Host, VOLUME, VmProcess, until};
use proto::v1;

/// Returns the states of the process's volumes, after extending its lease as the daemon would.
async fn volumes(process: &VmProcess) -> Vec<(u64, String)> {
    process.extend_lease(LONG, false).await;
    let volumes = process.status().await.volumes.into_iter();
    volumes.map(|volume| (volume.volume_id, volume.state)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_is_plugged_stays_while_the_guest_has_it_and_is_closed_when_it_is_pulled() {
    let host = Host::new().await;
    let process = host.spawn("vm-7-e1").await;
    let bare = v1::MachineConfig {
        volumes: Vec::new(),
        pci: Some(v1::PciPlaces::default()),
        ..host.config(1, "wss=4M rate=0 disk=0")
    };
    process.boot(bare, LONG).await;
    process.wait_beats(1).await;
    let set = |disks: Vec<v1::MachineDisk>| {
        let mut client = process.client.clone();
        async move { client.set_devices(v1::SetDevicesRequest { disks, ..Default::default() }).await }
    };
    let disk = v1::MachineDisk { volume: Some(host.attachment()), place: 2, ..Default::default() };
    let active = vec![(VOLUME.0, "active".to_owned())];
    // Send the request twice, as a daemon that missed the reply would.
    for _ in 0..2 {
        set(vec![disk.clone()]).await.unwrap();
        assert_eq!(volumes(&process).await, active);
    }
    let outside = v1::MachineDisk { place: 16, ..disk.clone() };
    assert_eq!(set(vec![outside]).await.unwrap_err().code(), tonic::Code::InvalidArgument);
    // The probe guest does not support hot-unplug, so it never releases the disk.
    set(vec![v1::MachineDisk { leaving: true, ..disk }]).await.unwrap();
    assert_eq!(volumes(&process).await, active);
    set(Vec::new()).await.unwrap();
    until("the volume to be let go", || async { volumes(&process).await.is_empty().then_some(()) }).await;
    process.wait_beats(1).await;
    assert!(!process.console().await.contains("PROBE ERROR"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guest_works_with_its_disk_on_the_bus() {
    let host = Host::new().await;
    let process = host.spawn("vm-7-e1").await;
    let pci = Some(v1::PciPlaces { disks: vec![5], nics: Vec::new() });
    process.boot(v1::MachineConfig { pci, ..host.config(1, "wss=4M rate=0 disk=1") }, LONG).await;
    process.wait_beats(3).await;
    let console = process.console().await;
    assert!(console.contains("PROBE disk acked=") && !console.contains("PROBE ERROR"), "{console}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guest_whose_disk_was_just_pulled_moves_without_it() {
    let host = Host::new().await;
    let (source, target) = (host.spawn("vm-7-e1").await, host.spawn("vm-7-e2").await);
    let pci = Some(v1::PciPlaces { disks: vec![5], nics: Vec::new() });
    source.boot(v1::MachineConfig { pci, ..host.config(1, "wss=4M rate=0 disk=1") }, LONG).await;
    source.wait_beats(1).await;
    let bare = v1::MachineConfig {
        kernel_path: String::new(),
        volumes: Vec::new(),
        pci: Some(v1::PciPlaces::default()),
        ..host.config(2, "")
    };
    let outgoing = prepare(&source, &target, bare).await;
    let (mut here, mut there) = (source.client.clone(), target.client.clone());
    here.set_devices(v1::SetDevicesRequest::default()).await.unwrap();
    // Start the migration while the removed disk's volume is still being closed.
    here.start_outgoing(outgoing).await.unwrap();
    let paused = wait_phase(&source, "paused").await;
    assert!(paused.migration.unwrap().last_sequences.is_empty(), "the disk stays behind");
    here.commit_proposed(v1::MigrationStepRequest { migration_id: MIGRATION }).await.unwrap();
    host.next_epoch();
    let outcome = v1::MigrationOutcomeRequest {
        migration_id: MIGRATION,
        committed: true,
        volumes: Vec::new(),
        epoch: 2,
        paused: false,
        ..Default::default()
    };
    here.migration_outcome(outcome.clone()).await.unwrap();
    there.migration_outcome(outcome).await.unwrap();
    target.wait_beats(2).await;
}
