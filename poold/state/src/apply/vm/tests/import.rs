//! Tests of warm imports.

use crate::{
    Outcome,
    command::{CreateVm, ImportedDisk, TransferEnd, VmCommand, VolumeCommand},
    fixture::Pool,
    state::{BackupSource, TransferKey},
};
use types::ByteCount;

#[test]
fn a_pass_that_has_lost_its_session_keeps_the_disk_and_can_not_cut_over() {
    let mut pool = Pool::new(3);
    let (host, key, size) = (pool.hosts()[0], TransferKey(1), ByteCount(1 << 20));
    let import = VolumeCommand::ImportVolume { name: "a".into(), size, replicas: None, host, key };
    let Outcome::Volume(volume) = pool.accept(import.into()) else { panic!("it answers with its volume") };
    let (old, new) = (ImportedDisk { volume, key }, ImportedDisk { volume, key: TransferKey(2) });
    let vm = Box::new(CreateVm { name: "web".into(), spec: pool.spec() });
    let begin = VmCommand::BeginWarmImport { vm, disks: vec![old], import: Box::default() };
    let Outcome::Vm(vm) = pool.accept(begin.into()) else { panic!("it answers with its VM") };
    let open = |disk| VmCommand::OpenImportDisk { vm, disk, host }.into();
    let cut_over = |disk| VmCommand::EndImportPass { vm, disks: vec![disk], is_last: true }.into();
    pool.accept(open(old));
    assert_eq!(pool.reject(open(new)), pool.reject(VmCommand::DeleteVm { vm }.into()));
    let end = TransferEnd::Failed { problem: "the client is gone".into() };
    pool.accept(VolumeCommand::EndTransferSession { volume, key, end }.into());
    pool.accept(open(new));
    assert_eq!(pool.reject(cut_over(old)), "LOAN_ENDED");
    assert_eq!(
        pool.reject(VmCommand::RecordImport { vm, disks: vec![old], import: Box::default() }.into()),
        "LOAN_ENDED"
    );
    assert_eq!(pool.reject(VmCommand::start(vm, None).into()), "VM_IMPORTING");
    assert!(pool.state.user_sources().all(|it| it != BackupSource::Vm(vm)));

    pool.accept(cut_over(new));
    pool.accept(VmCommand::start(vm, None).into());
    assert_eq!(pool.reject(open(old)), "VM_NOT_IMPORTING");
}
