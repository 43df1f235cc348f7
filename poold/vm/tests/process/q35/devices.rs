//! Changes to the devices of a running guest, and the path of its frames.

use super::migration::Guest;
use super::support::PROBE;
use crate::migration::LONG;
use crate::support::{Host, VmProcess, until};
use nix::sched::{CloneFlags, unshare};
use proto::v1;
use std::io::Read as _;
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::time::Duration;
use tokio::net::UdpSocket;

async fn set(process: &VmProcess, request: &v1::SetDevicesRequest) -> tonic::Result<v1::MachineStatus> {
    process.client.clone().set_devices(request.clone()).await.map(tonic::Response::into_inner)
}

#[tokio::test(flavor = "multi_thread")]
async fn cds_change_and_a_disk_grows_and_is_removed_by_force() {
    let host = Host::new().await;
    let process = host.spawn_q35(1).await;
    let mut config = host.q35_config_with(1, PROBE, |pc| pc.cdrom_paths = vec![String::new()]);
    config.volumes[0].size_bytes = 6 << 20;
    process.boot(config, LONG).await;
    process.wait_output("PROBE disk acked=").await;
    let grown = v1::UpdateVolumesRequest { volumes: vec![host.attachment()] };
    process.client.clone().update_volumes(grown).await.unwrap();
    process.wait_output("PROBE size blocks=2048 errors=0").await;

    let disk = v1::MachineDisk { volume: Some(host.attachment()), place: 3, ..Default::default() };
    let mut request = v1::SetDevicesRequest { disks: vec![disk.clone()], ..Default::default() };
    for name in ["kernel", "firmware", ""] {
        request.cdrom_paths = vec![if name.is_empty() { String::new() } else { host.process_file(1, name) }];
        assert_eq!(set(&process, &request).await.unwrap().cdroms, [name]);
    }

    // The probe guest never releases a device.
    request.disks.clear();
    set(&process, &request).await.unwrap();
    process.wait_output("PROBE ERROR disk status=").await;
    until("the volume to close", || async { process.status().await.volumes.is_empty().then_some(()) }).await;
    host.next_epoch();
    let disk = v1::MachineDisk { volume: Some(host.attachment()), place: 4, ..disk };
    request.disks = vec![v1::MachineDisk { model: "sata".to_owned(), ..disk.clone() }];
    assert!(set(&process, &request).await.unwrap_err().message().contains("sata has no hot-plug"));
    request.disks = vec![disk];
    assert_eq!(set(&process, &request).await.unwrap().volumes[0].state, "active");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hot_plugged_nic_gets_its_address_and_exchanges_frames() {
    skip::require(skip::Need::Root);
    skip::require_tools("ip");
    let host = Host::new().await;
    let process = host.spawn_q35(1).await;
    // Without a lease the guest does not boot yet, so it finds the NIC although it has no hot-plug driver.
    process.boot(host.q35_config(1, "wss=1M rate=40M net=1"), Duration::ZERO).await;
    let network = std::thread::spawn(|| {
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        let tap = guest_io::tap::create("guest").unwrap();
        for arguments in ["address add 10.7.0.1/24 dev guest", "link set guest up"] {
            assert!(std::process::Command::new("ip").args(arguments.split(' ')).status().unwrap().success());
        }
        (tap, std::net::UdpSocket::bind("10.7.0.1:0").unwrap())
    });
    let ((tap, socket), mac) = (network.join().unwrap(), vec![2, 0, 0, 0, 0, 7]);
    let mut inbox = UnixStream::connect(host.process_file(1, "taps.sock")).unwrap();
    qemu::fds::send(&inbox, &mac, &[tap.as_fd()]).unwrap();
    inbox.read_exact(&mut [0]).unwrap();
    let nic = v1::NicConfig {
        mac: mac.clone(),
        ip: "10.7.0.2".into(),
        subnet: "10.7.0.0/24".into(),
        ..Default::default()
    };
    let mut request = v1::SetDevicesRequest {
        disks: vec![v1::MachineDisk { volume: Some(host.attachment()), place: 3, ..Default::default() }],
        nics: vec![v1::MachineNic { nic: Some(nic), place: 7, ..Default::default() }],
        ..Default::default()
    };
    assert_eq!(set(&process, &request).await.unwrap().cards, [mac]);
    process.extend_lease(LONG, false).await;
    process.wait_output("PROBE net ip=10.7.0.2").await;

    socket.set_nonblocking(true).unwrap();
    let socket = UdpSocket::from_std(socket).unwrap();
    until("the guest's echo", || async {
        let (sent, mut echo) = ([0x5a; 16], [0; 16]);
        socket.send_to(&sent, "10.7.0.2:7").await.unwrap();
        socket.try_recv(&mut echo).ok().map(|_| assert_eq!(echo, sent))
    })
    .await;
    request.nics.clear();
    assert!(set(&process, &request).await.unwrap().cards.is_empty());
    let fds = format!("/proc/{}/fd", process.pid());
    until("the tap to close", || async {
        let mut open =
            std::fs::read_dir(&fds).unwrap().flatten().flat_map(|fd| std::fs::read_link(fd.path()));
        open.all(|target| !target.ends_with("tun")).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guest_migrates_after_a_disk_with_unflushed_writes_was_removed_by_force() {
    let host = Host::new().await;
    let process = host.spawn_q35(1).await;
    process.boot(host.q35_config(1, "load=2"), LONG).await;
    process.wait_output("PROBE io done=").await;
    set(&process, &v1::SetDevicesRequest::default()).await.unwrap();
    let configure = |host: &Host, epoch| v1::MachineConfig {
        volumes: Vec::new(),
        pci: Some(v1::PciPlaces::default()),
        ..host.q35_config_with(epoch, "", |pc| pc.disk_models.clear())
    };
    let mut guest = Guest { host, process, epoch: 1, configure };
    guest.migrate(|_| {}).await;
    assert_eq!(guest.process.status().await.state, "running");
}
